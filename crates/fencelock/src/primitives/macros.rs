//! Macros that generate the methods common to all primitives, guards and scoped views.
//!
//! Each primitive wraps a [`Mutex`](crate::Mutex) with a different mode (`base`), and each guard
//! wraps a [`Guard`](crate::Guard) (`guard`). Macros are used because `Deref` to `Guard` would
//! expose the fencing token of a shared lock, and a trait would need an import in every caller.

/// Generates the listed groups of builder options.
macro_rules! options {
    ($lock:ident: $($group:ident),+) => {
        impl $lock {
            $(crate::primitives::macros::options!(@$group);)+
        }
    };
    (@common) => {
        /// Sets how long each lease lasts without renewal. See [`Mutex::ttl`](crate::Mutex::ttl).
        pub fn ttl(mut self, ttl: std::time::Duration) -> Self {
            self.base = self.base.ttl(ttl);
            self
        }

        /// Attaches a key-value pair that describes the holder. See
        /// [`Mutex::metadata`](crate::Mutex::metadata).
        pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
            self.base = self.base.metadata(key, value);
            self
        }

        /// Sets a human-readable name for the holder. See [`Mutex::label`](crate::Mutex::label).
        pub fn label(mut self, label: impl Into<String>) -> Self {
            self.base = self.base.label(label);
            self
        }

        /// Sets the `class` label for metrics. See [`Mutex::class`](crate::Mutex::class).
        pub fn class(mut self, class: &'static str) -> Self {
            self.base = self.base.class(class);
            self
        }

        /// Sets a callback that runs when the caller has to wait. See
        /// [`Mutex::on_busy`](crate::Mutex::on_busy).
        pub fn on_busy(
            mut self,
            on_busy: impl Fn(&crate::types::BusyView) + Send + Sync + 'static,
        ) -> Self {
            self.base = self.base.on_busy(on_busy);
            self
        }

        /// Sets a callback for store errors while waiting. See
        /// [`Mutex::on_store_error`](crate::Mutex::on_store_error).
        pub fn on_store_error(
            mut self,
            on_store_error: impl Fn(Option<&crate::types::Error>) + Send + Sync + 'static,
        ) -> Self {
            self.base = self.base.on_store_error(on_store_error);
            self
        }
    };
    (@waiting) => {
        /// Sets the total time that an operation may wait. See [`Mutex::wait`](crate::Mutex::wait).
        pub fn wait(mut self, wait: impl Into<crate::types::Wait>) -> Self {
            self.base = self.base.wait(wait);
            self
        }
    };
    (@wait_limit) => {
        /// Sets the total time that `wait` may take. The default is no limit. See
        /// [`Mutex::wait`](crate::Mutex::wait).
        pub fn wait_limit(mut self, wait: impl Into<crate::types::Wait>) -> Self {
            self.base = self.base.wait(wait);
            self
        }
    };
    (@holding) => {
        /// Polls with the given strategy instead of queueing. See
        /// [`Mutex::retry`](crate::Mutex::retry).
        pub fn retry(mut self, retry: fencelock_core::RetryStrategy) -> Self {
            self.base = self.base.retry(retry);
            self
        }

        /// Bypasses the wait queue. Writers and large requests can starve. See
        /// [`Mutex::barging`](crate::Mutex::barging).
        pub fn barging(mut self) -> Self {
            self.base = self.base.barging();
            self
        }

        /// Sets the initial lease after a wait. See [`Mutex::claim`](crate::Mutex::claim).
        pub fn claim(mut self, claim: std::time::Duration) -> Self {
            self.base = self.base.claim(claim);
            self
        }

        /// Selects automatic or manual renewal. See [`Mutex::renewal`](crate::Mutex::renewal).
        pub fn renewal(mut self, renewal: crate::types::Renew) -> Self {
            self.base = self.base.renewal(renewal);
            self
        }

        /// Sets the minimum hold time. See [`Mutex::min_hold`](crate::Mutex::min_hold).
        pub fn min_hold(mut self, min_hold: std::time::Duration) -> Self {
            self.base = self.base.min_hold(min_hold);
            self
        }

        /// Sets how long the lock stays held after its work is cancelled. See
        /// [`Mutex::hold_after_cancel`](crate::Mutex::hold_after_cancel).
        pub fn hold_after_cancel(mut self, span: std::time::Duration) -> Self {
            self.base = self.base.hold_after_cancel(span);
            self
        }

        /// Sets the maximum hold time. See [`Mutex::max_hold`](crate::Mutex::max_hold).
        pub fn max_hold(mut self, max_hold: std::time::Duration) -> Self {
            self.base = self.base.max_hold(max_hold);
            self
        }

        /// Renews only while the holder reports progress. See
        /// [`Mutex::progress_within`](crate::Mutex::progress_within).
        pub fn progress_within(mut self, span: std::time::Duration) -> Self {
            self.base = self.base.progress_within(span);
            self
        }

        /// Disables automatic renewal and marks the lease as unattended. See
        /// [`Mutex::unattended`](crate::Mutex::unattended).
        pub fn unattended(mut self) -> Self {
            self.base = self.base.unattended();
            self
        }

        /// Binds the lease to the lifetime of processes. See [`Mutex::bind`](crate::Mutex::bind).
        pub fn bind(mut self, binding: fencelock_core::Binding) -> Self {
            self.base = self.base.bind(binding);
            self
        }
    };
    (@fencing) => {
        /// Sets the highest fencing token that the resource has seen. See
        /// [`Mutex::floor`](crate::Mutex::floor).
        pub fn floor(mut self, floor: fencelock_core::FencingToken) -> Self {
            self.base = self.base.floor(floor);
            self
        }

        /// Makes acquisition fail if the dialect has no fencing tokens. See
        /// [`Mutex::require_fencing`](crate::Mutex::require_fencing).
        pub fn require_fencing(mut self) -> Self {
            self.base = self.base.require_fencing();
            self
        }
    };
}

/// Generates the methods common to all guards.
macro_rules! guard_methods {
    ($guard:ident) => {
        impl $guard {
            #[cfg(feature = "blocking")]
            pub(crate) fn as_guard(&self) -> &crate::guard::Guard {
                &self.guard
            }

            #[cfg(feature = "blocking")]
            pub(crate) fn into_guard(self) -> crate::guard::Guard {
                self.guard
            }

            /// Returns the lock name.
            #[must_use]
            pub fn name(&self) -> &fencelock_core::LockName {
                self.guard.name()
            }

            /// Returns a hash that identifies the grant. See
            /// [`Guard::token_hash`](crate::Guard::token_hash).
            #[must_use]
            pub fn token_hash(&self) -> String {
                self.guard.token_hash()
            }

            /// Returns how long the lease remains valid without renewal, or zero if it is lost.
            #[must_use]
            pub fn validity_left(&self) -> std::time::Duration {
                self.guard.validity_left()
            }

            /// Returns `true` if the lease is still valid. See
            /// [`Guard::is_valid`](crate::Guard::is_valid).
            #[must_use]
            pub fn is_valid(&self) -> bool {
                self.guard.is_valid()
            }

            /// Returns the state of the lease.
            #[must_use]
            pub fn state(&self) -> fencelock_core::LeaseState {
                self.guard.state()
            }

            /// Returns when validity ends. See [`Guard::deadline`](crate::Guard::deadline).
            #[must_use]
            pub fn deadline(&self) -> fencelock_core::Moment {
                self.guard.deadline()
            }

            /// Waits until the deadline differs from `seen`. See
            /// [`Guard::deadline_changed`](crate::Guard::deadline_changed).
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn deadline_changed(
                &self,
                seen: fencelock_core::Moment,
            ) -> fencelock_core::Moment {
                self.guard.deadline_changed(seen).await
            }

            /// Waits until the lease is lost. See [`Guard::lost`](crate::Guard::lost).
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn lost(&self) -> fencelock_core::LossReason {
                self.guard.lost().await
            }

            /// Returns when the maximum hold time ends. See
            /// [`Guard::max_hold_end`](crate::Guard::max_hold_end).
            #[must_use]
            pub fn max_hold_end(&self) -> Option<fencelock_core::Moment> {
                self.guard.max_hold_end()
            }

            /// Returns when the minimum hold time ends. See
            /// [`Guard::min_hold_end`](crate::Guard::min_hold_end).
            #[must_use]
            pub fn min_hold_end(&self) -> Option<fencelock_core::Moment> {
                self.guard.min_hold_end()
            }

            /// Reports that the work is progressing. See
            /// [`Guard::report_progress`](crate::Guard::report_progress).
            pub fn report_progress(&self) {
                self.guard.report_progress();
            }

            /// Returns `true` if a client has requested a release. See
            /// [`Guard::is_revoked`](crate::Guard::is_revoked).
            #[must_use]
            pub fn is_revoked(&self) -> bool {
                self.guard.is_revoked()
            }

            /// Waits until a client requests a release. See
            /// [`Guard::revoked`](crate::Guard::revoked).
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn revoked(&self) {
                self.guard.revoked().await;
            }

            /// Extends the lease to at least `ttl` from now.
            ///
            /// # Errors
            ///
            /// Same as [`Guard::renew`](crate::Guard::renew).
            ///
            /// # Cancel safety
            ///
            /// Same as [`Guard::renew`](crate::Guard::renew).
            pub async fn renew(&self, ttl: std::time::Duration) -> Result<(), crate::types::Error> {
                self.guard.renew(ttl).await
            }

            /// Works like [`renew`](Self::renew) before the work has begun.
            #[doc(hidden)] // For the command line.
            pub async fn extend_claim(
                &self,
                ttl: std::time::Duration,
            ) -> Result<(), crate::types::Error> {
                self.guard.extend_claim(ttl).await
            }

            /// Releases the lease. See [`Guard::release`](crate::Guard::release).
            ///
            /// # Cancel safety
            ///
            /// If the future is dropped, the keeper completes the release.
            pub async fn release(self) -> crate::guard::Released {
                self.guard.release().await
            }

            /// Releases the lease, and reports why if that fails.
            ///
            /// # Errors
            ///
            /// Same as [`Guard::try_release`](crate::Guard::try_release).
            ///
            /// # Cancel safety
            ///
            /// Same as `release`.
            pub async fn try_release(self) -> Result<crate::guard::Released, crate::types::Error> {
                self.guard.try_release().await
            }

            /// Returns why the last renewal failed. See
            /// [`Guard::renewal_error`](crate::Guard::renewal_error).
            #[must_use]
            pub fn renewal_error(&self) -> Option<crate::types::Error> {
                self.guard.renewal_error()
            }

            /// Releases the lease, ignoring `min_hold`. See
            /// [`Guard::release_now`](crate::Guard::release_now).
            ///
            /// # Cancel safety
            ///
            /// Same as `release`.
            pub async fn release_now(self) -> crate::guard::Released {
                self.guard.release_now().await
            }
        }
    };
}

/// Generates `leak` for shared guards. It returns no ticket, because adopting a ticket yields an
/// exclusive guard.
macro_rules! shared_leak {
    ($guard:ident) => {
        impl $guard {
            /// Stops renewing the lease and leaves it held for its TTL, even if this process exits.
            ///
            /// The returned handle identifies the lease by its token.
            ///
            /// # Errors
            ///
            /// Same as [`Guard::leak`](crate::Guard::leak).
            ///
            /// # Cancel safety
            ///
            /// Dropping the future releases the lease.
            pub async fn leak(self) -> Result<crate::guard::TokenLease, crate::types::Error> {
                let context = std::sync::Arc::clone(self.guard.context());
                let ticket = self.guard.leak().await?;
                Ok(crate::guard::TokenLease::new(context, ticket.names().clone(), ticket.token()))
            }
        }
    };
}

/// Generates the methods common to the views passed to scoped work.
macro_rules! held_methods {
    ($held:ident) => {
        impl crate::primitives::stream::Loss for $held {
            fn is_lost(&self) -> bool {
                crate::primitives::stream::Loss::is_lost(&self.held)
            }
        }

        impl $held {
            /// Returns the lock name.
            #[must_use]
            pub fn name(&self) -> &fencelock_core::LockName {
                self.held.names().first()
            }

            /// Returns `true` if the lease is still valid. See
            /// [`Held::is_valid`](crate::Held::is_valid).
            #[must_use]
            pub fn is_valid(&self) -> bool {
                self.held.is_valid()
            }

            /// Returns how long the lease remains valid without renewal.
            #[must_use]
            pub fn validity_left(&self) -> std::time::Duration {
                self.held.validity_left()
            }

            /// Returns when validity ends, or [`Moment::START`](crate::sync::Moment::START) if it has
            /// ended.
            #[must_use]
            pub fn deadline(&self) -> fencelock_core::Moment {
                self.held.deadline()
            }

            /// Returns the state of the lease.
            #[must_use]
            pub fn state(&self) -> fencelock_core::LeaseState {
                self.held.state()
            }

            /// Reports that the work is progressing. See
            /// [`Held::report_progress`](crate::Held::report_progress).
            pub fn report_progress(&self) {
                self.held.report_progress();
            }

            /// Returns `true` if a client has requested a release.
            #[must_use]
            pub fn is_revoked(&self) -> bool {
                self.held.is_revoked()
            }

            /// Waits until a client requests a release. See
            /// [`Held::revoked`](crate::Held::revoked).
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn revoked(&self) {
                self.held.revoked().await;
            }

            /// Waits until the lease is lost. Never completes if it is released first.
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn lost(&self) -> fencelock_core::LossReason {
                self.held.lost().await
            }
        }
    };
}

pub(crate) use {guard_methods, held_methods, options, shared_leak};
