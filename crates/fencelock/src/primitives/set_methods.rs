//! Macros that generate the methods common to the guards and views of several leases.
//!
//! A cross-slot set and a composite lock both consist of parts, each with its own lease. Their
//! guards have a [`GuardSet`](crate::guard::GuardSet) (`taken`), and their views have one
//! [`Held`](crate::Held) for each part (`parts`).

/// Generates the methods of a guard with several leases.
macro_rules! set_guard_methods {
    ($guard:ident) => {
        impl $guard {
            fn guards(&self) -> &[crate::guard::Guard] {
                self.taken.guards()
            }

            pub(crate) fn begin_work(&self) -> Vec<crate::guard::ScopedLock> {
                self.guards().iter().map(crate::guard::Guard::begin_work).collect()
            }

            /// Returns `true` if every lease is still valid.
            #[must_use]
            pub fn is_valid(&self) -> bool {
                self.guards().iter().all(crate::guard::Guard::is_valid)
            }

            /// Returns how long all leases remain valid without renewal, or zero if any is lost.
            #[must_use]
            pub fn validity_left(&self) -> std::time::Duration {
                let each = self.guards().iter().map(crate::guard::Guard::validity_left);
                each.min().unwrap_or_default()
            }

            /// Waits until any lease is lost and returns the reason.
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn lost(&self) -> fencelock_core::LossReason {
                crate::guard::first(self.guards().iter().map(crate::guard::Guard::lost)).await
            }

            /// Extends all leases to at least `ttl` from now.
            ///
            /// # Errors
            ///
            /// Returns the first error from [`Guard::renew`](crate::Guard::renew).
            ///
            /// # Cancel safety
            ///
            /// Same as [`Guard::renew`](crate::Guard::renew).
            pub async fn renew(&self, ttl: std::time::Duration) -> Result<(), crate::types::Error> {
                for guard in self.guards() {
                    guard.renew(ttl).await?;
                }
                Ok(())
            }

            /// Reports progress for all leases. See
            /// [`Guard::report_progress`](crate::Guard::report_progress).
            pub fn report_progress(&self) {
                self.taken.report_progress();
            }

            /// Returns `true` if a client has [requested the release](crate::Client::revoke) of any
            /// name.
            #[must_use]
            pub fn is_revoked(&self) -> bool {
                self.guards().iter().any(crate::guard::Guard::is_revoked)
            }

            /// Waits until a client [requests the release](crate::Client::revoke) of any name.
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn revoked(&self) {
                crate::guard::first(self.guards().iter().map(crate::guard::Guard::revoked)).await;
            }

            /// Releases all leases concurrently, starting with the last acquired, and returns the
            /// worst result.
            ///
            /// If a store does not reply, this retries for up to two seconds.
            ///
            /// # Cancel safety
            ///
            /// If the future is dropped, the keeper completes the release.
            pub async fn release(self) -> crate::guard::Released {
                self.taken.release().await
            }

            /// Releases all leases like [`release`](Self::release), and reports why if that fails.
            ///
            /// # Errors
            ///
            /// Same as [`Guard::try_release`](crate::Guard::try_release). If a lease was lost, that
            /// result is returned instead.
            ///
            /// # Cancel safety
            ///
            /// Same as [`release`](Self::release).
            pub async fn try_release(self) -> Result<crate::guard::Released, crate::types::Error> {
                self.taken.try_release().await
            }

            /// Releases all leases like [`release`](Self::release), ignoring `min_hold`. See
            /// [`Guard::release_now`](crate::Guard::release_now).
            ///
            /// # Cancel safety
            ///
            /// Same as [`release`](Self::release).
            pub async fn release_now(self) -> crate::guard::Released {
                self.taken.waive_min_hold();
                self.taken.release().await
            }
        }
    };
}

/// Generates the methods of a scoped view of several leases.
macro_rules! set_held_methods {
    ($held:ident) => {
        impl crate::primitives::stream::Loss for $held {
            fn is_lost(&self) -> bool {
                self.loss().is_some()
            }
        }

        impl $held {
            pub(super) fn loss(&self) -> Option<fencelock_core::LossReason> {
                self.parts.iter().find_map(crate::guard::Held::loss)
            }

            /// Returns `true` if every lease is still valid. See
            /// [`Held::is_valid`](crate::Held::is_valid).
            #[must_use]
            pub fn is_valid(&self) -> bool {
                self.parts.iter().all(crate::guard::Held::is_valid)
            }

            /// Returns how long all leases remain valid without renewal.
            #[must_use]
            pub fn validity_left(&self) -> std::time::Duration {
                let each = self.parts.iter().map(crate::guard::Held::validity_left);
                each.min().unwrap_or_default()
            }

            /// Waits until any lease is lost. Never completes if all are released first.
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn lost(&self) -> fencelock_core::LossReason {
                crate::guard::first(self.parts.iter().map(crate::guard::Held::lost)).await
            }

            /// Reports progress for all leases. See
            /// [`Held::report_progress`](crate::Held::report_progress).
            pub fn report_progress(&self) {
                for part in self.parts.iter() {
                    part.report_progress();
                }
            }

            /// Returns `true` if a client has [requested the release](crate::Client::revoke) of any
            /// name. The lock stays held until the work ends.
            #[must_use]
            pub fn is_revoked(&self) -> bool {
                self.parts.iter().any(crate::guard::Held::is_revoked)
            }

            /// Waits until a client [requests the release](crate::Client::revoke) of any name. Work
            /// that can stop early should select on this.
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe.
            pub async fn revoked(&self) {
                crate::guard::first(self.parts.iter().map(crate::guard::Held::revoked)).await;
            }
        }
    };
}

pub(super) use {set_guard_methods, set_held_methods};
