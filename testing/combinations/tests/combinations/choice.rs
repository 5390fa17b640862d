//! Everything that a caller can choose.

/// Defines an enum for each kind of choice, and [`Choice`], so that no list can omit a variant.
macro_rules! choices {
    ($($(#[$doc:meta])* $kind:ident { $($(#[$variant_doc:meta])* $variant:ident,)+ })+) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
            pub(crate) enum $kind {
                $($(#[$variant_doc])* $variant,)+
            }

            impl $kind {
                pub(crate) const ALL: &[Self] = &[$(Self::$variant),+];
            }

            impl From<$kind> for Choice {
                fn from(choice: $kind) -> Self {
                    Self::$kind(choice)
                }
            }
        )+

        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Choice {
            $($kind($kind),)+
        }

        impl Choice {
            pub(crate) const ALL: &[Self] = &[$($(Self::$kind($kind::$variant),)+)+];
        }
    };
}

choices! {
    /// What is locked. Latches and barriers are never held, so `rendezvous.rs` tests them.
    Primitive {
        Mutex,
        /// Two names of one slot.
        Set,
        AcrossSlots,
        AllOf,
        Read,
        Write,
        Semaphore,
        Reentrant,
        Election,
        Registry,
    }

    /// The method that acquires the lock.
    Method {
        Lock,
        TryLock,
        Enqueue,
        Run,
        TryRun,
        RunRecoverable,
        RunStream,
        GuardRun,
    }

    Order {
        Default,
        StrictFifo,
        Barging,
    }

    /// An option of the lock.
    Setting {
        /// A TTL that differs from the other callers'.
        Ttl,
        ShortWait,
        ZeroWait,
        Claim,
        Retry,
        Metadata,
        RawMetadata,
        ChosenToken,
        /// A label, a class and both callbacks.
        Reporting,
        ManualRenewal,
        Unattended,
        MinHold,
        /// A minimum above the TTL, and above the simulated quorum's maximum TTL.
        LongMinHold,
        /// A `hold_after_cancel` of zero.
        ReleaseOnCancel,
        MaxHold,
        ProgressWithin,
        Unbound,
        Floor,
        RequireFencing,
    }

    /// An attempt that the caller gives up before it calls again.
    FalseStart {
        CancelCall,
        DropQueueEntry,
    }

    /// Something that a holder does.
    Action {
        Renew,
        RenewLong,
        RenewLongThenShort,
        Shorten,
        AskStore,
        /// Exposes the lease token, with which another client renews the lease.
        RenewByToken,
        Revoke,
        SetLimit,
        Downgrade,
        /// Detaches the lease, which another client adopts.
        Adopt,
        /// Leaks the lease, and locks again with the same chosen token.
        Retake,
        Reenter,
        /// Works for longer than the TTL, and reports progress.
        Outlast,
        /// Does the same without reporting progress.
        Stall,
    }

    /// How the holder gives the lock up.
    Ending {
        /// Releases the guard, or returns from scoped work.
        Release,
        TryRelease,
        ReleaseNow,
        Drop,
        CancelRelease,
        /// Drops the whole call, possibly in the middle of an action.
        Cancel,
        Leak,
        /// Leaks the lease, which another client releases.
        ReleaseByToken,
    }
}

/// Two choices, of which the lesser is first.
pub(crate) type Pair = [Choice; 2];

/// Returns every pair of the sorted `choices`.
pub(crate) fn pairs_of(choices: &[Choice]) -> Vec<Pair> {
    let mut pairs = Vec::new();
    for (index, &first) in choices.iter().enumerate() {
        for &second in &choices[index + 1..] {
            pairs.push([first, second]);
        }
    }
    pairs
}

impl Method {
    /// Returns `true` if the caller gets a view of the lock instead of a guard.
    pub(crate) fn is_scoped(self) -> bool {
        !matches!(self, Self::Lock | Self::TryLock | Self::Enqueue)
    }
}

impl Action {
    pub(crate) fn is_slow(self) -> bool {
        matches!(self, Self::Outlast | Self::Stall)
    }

    /// Returns `true` if the holder has no guard after the action fails or is cancelled.
    pub(crate) fn consumes_guard(self) -> bool {
        matches!(self, Self::Downgrade | Self::Adopt | Self::Retake)
    }
}
