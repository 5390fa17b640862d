//! Checks that the paths and method names of earlier versions still compile, without warnings.
//!
//! Many are hidden from the documentation, and `testing/api-check` cannot follow the re-exports of
//! one crate into another. Never remove a name from this file or switch it to a newer spelling.
#![cfg(unix)] // No release with these paths built for Windows.
#![deny(deprecated)]
#![allow(unused_imports, clippy::unwrap_used)]

mod root {
    use fencelock::{
        AcrossGuard, AcrossHeld, AcrossSlots, Attempt, Barrier, BarrierPass, Binding, BusyView,
        Capabilities, ChosenToken, ChosenTokenError, Client, ClientBuilder, Clock, Composite,
        CompositeGuard, CompositeHeld, Conditional, Connect, ConnectQuorum, Credentials,
        CredentialsProvider, Danger, Drift, Election, Error, ErrorKind, FencingToken,
        FencingTokenError, ForeignKind, Guard, Held, HeldPart, HolderView, IfUsed, Initialised,
        Inspection, Jitter, Kind, Latch, Leader, Leadership, Leading, LeaseState, LimitChange,
        LockName, LossReason, ManualClock, MemoryStore, Moment, Mutex, Names, NamesError,
        Observation, Observed, Owner, OwnerError, ParseNameError, ParseTokenError, Part, Permit,
        PermitHeld, Position, ProcessId, Queued, QuorumBuilder, ReadGuard, ReadHeld, Reentrant,
        ReentrantGuard, Registry, RegistryGuard, RegistryLock, RegistryProperties,
        RegistrySettings, Released, Renew, RestartGuard, RetryAdvice, RetryStrategy, Revoked,
        RunError, RwLock, Scan, Semaphore, SharedToken, SharingView, Store, Ticket, Token,
        TokenLease, Ttl, TtlError, Wait, WriteGuard, blocking, connect, connect_quorum,
        describe_metrics, dialects, display_safe, doctor, fenced, store, tower,
        url_from_connection_info,
    };
}

mod blocking {
    use fencelock::blocking::{
        AcrossGuard, AcrossHeld, AcrossSlots, Attempt, Barrier, Client, Composite, CompositeGuard,
        CompositeHeld, Danger, Election, Guard, Held, Latch, Leadership, Leading, Mutex,
        Observation, Permit, PermitHeld, Queued, ReadGuard, ReadHeld, Reentrant, ReentrantGuard,
        RwLock, Semaphore, TokenLease, WriteGuard, connect, connect_quorum,
    };
}

mod doctor {
    use fencelock::doctor::{Check, Options, Report, Status};
}

mod tower {
    use fencelock::tower::{Carry, LockError, LockFuture, LockLayer, LockService};
}

mod fenced {
    use fencelock::fenced::{
        Checked, check, check_read, digits, file, from_digits, http, object, redis, sql,
    };
}

mod fenced_file {
    use fencelock::fenced::file::{FencedFile, FileError};
}

mod fenced_http {
    use fencelock::fenced::http::{HEADER, HeaderError, STALE, stale, token, value};
}

mod fenced_object {
    use fencelock::fenced::object::{OpenError, Opened, Put, open, put, seal};
}

mod fenced_redis {
    use fencelock::fenced::redis::{
        FIELD, Field, Keep, NOTHING, READ, READ_SHARED, REMOVE, ReplyError, WRITE, arguments,
        checked, fields, shared_arguments, shared_fields,
    };
}

mod fenced_sql {
    use fencelock::fenced::sql::{
        CREATE, HIGHEST, MAY_READ, RAISE, RAISE_ONCE, from_number, number, shared_number,
    };
}

mod store {
    use fencelock::store::{
        Action, BoxFuture, Capabilities, Clock, Conditional, ConditionalRequest, Failovers, Fault,
        FaultyStore, Hints, ManualClock, MemoryStore, Modes, Outcome, Reply, RestartState, Store,
        StoreError, StoreErrorKind, StoreResult, Subscription, Verb, WakeupSink, core, doctor, rt,
    };
}

mod store_doctor {
    use fencelock::store::doctor::{Check, DiagnoseRequest, Diagnosis, Status};
}

mod store_rt {
    use fencelock::store::rt::{
        Driver, RuntimeId, block_on, blocking, boottime_now, chance, datagram, first,
        fresh_listener, fresh_token, keep_alive, monotonic_now, net, once, pin, process_id,
        runtime_id, select, sleep, spawn_thread, sync, task_local, timeout, try_spawn,
        try_spawn_blocking, wall_age, wall_now, watched, yield_now,
    };
}

mod store_core {
    use fencelock::store::core::{
        AcquireRequest, Acquired, Backoff, Binding, Busy, ChosenToken, ChosenTokenError, ClockStep,
        Crowd, Cursor, DowngradeRequest, Downgraded, Drift, ExchangeRequest, Exchanged, Fence,
        FenceLimit, FencingToken, FencingTokenError, ForceReleaseRequest, Forced, Foreign,
        ForeignKind, Grant, HandOff, HealRequest, Healed, Holder, Incarnation, InspectRequest,
        Inspection, Jitter, Kind, Lease, LeaseState, LimitSet, Lines, ListRequest, ListenerId,
        LockName, LockTable, LossReason, Metadata, MetadataError, Mode, Moment, Names, NamesError,
        NotHeld, Novelty, Owner, OwnerError, Page, ParseNameError, ParseTokenError, Place,
        PlaceRequest, ProcessId, Proof, Queued, RaiseFenceRequest, Raised, Record, RecordState,
        Refusal, ReleaseRequest, Released, RenewRequest, RenewalSchedule, Renewed, Retain,
        RetryStrategy, RevokeRequest, Revoked, Rules, SetLimitRequest, Share, Sharing,
        ShortenRequest, Shortened, StoreNow, StoreOffset, StoreTime, Token, Told, Ttl, TtlError,
        Wakeup, min_validity,
    };
}

mod methods {
    use std::{sync::Arc, time::Duration};

    use fencelock::{
        Capabilities, Client, Clock, Error, FencingToken, Guard, ManualClock, MemoryStore, Moment,
        Mutex, RwLock, Semaphore, blocking,
        store::{
            Fault, FaultyStore, Modes, Reply, StoreError, StoreErrorKind, Verb,
            core::{Lease, LockTable, Mode, Place, Proof, RenewalSchedule, StoreOffset},
        },
        tower::LockLayer,
    };

    macro_rules! each_has {
        (on_trouble: $($lock:ty),+) => {
            $(let _ = |lock: $lock| lock.on_trouble(|_: Option<&Error>| {});)+
        };
        (hold_times: $($guard:ty),+) => {
            $(let _: [fn(&$guard) -> Option<Moment>; 2] = [<$guard>::hold_limit, <$guard>::kept_until];)+
        };
    }

    const _: fn() = || {
        each_has!(on_trouble: Mutex, RwLock, Semaphore);
        each_has!(on_trouble: fencelock::Reentrant, fencelock::Latch, fencelock::Barrier);
        each_has!(on_trouble: blocking::Mutex, blocking::RwLock, blocking::Semaphore);
        each_has!(on_trouble: blocking::Reentrant, blocking::Latch, blocking::Barrier);
        each_has!(hold_times: Guard, blocking::Guard, fencelock::ReentrantGuard);
        each_has!(hold_times: fencelock::ReadGuard, fencelock::WriteGuard, fencelock::Permit);
        let _ = |layer: LockLayer<()>| layer.recipe(|mutex| mutex);
        let _ = (fencelock::Observation::every, blocking::Observation::every);
        let _ = (RwLock::of_mutex, Error::loss, MemoryStore::another_client, Reply::<()>::of);
        let _ = (FaultyStore::<MemoryStore>::let_go, FaultyStore::<MemoryStore>::plan_for_all);
        let _ = |clock: Clock| drop(clock.until(Moment::NEVER, async {}));
        let _ = (Proof::of_value, Lease::handed, Mode::is_possible, Place::is_lapsed);
        let _ = (StoreOffset::handle_answer, RenewalSchedule::timeout_of);
        let _ = (LockTable::line, LockTable::take_mail, LockTable::plant_foreign);
    };

    #[test]
    fn store_aliases_keep_their_meaning() {
        let down = || StoreError::unavailable("down");
        assert!(down().is_passing() && !StoreError::unsupported("no").is_passing());
        assert!(!down().is_answered() && down().answered().is_answered());
        assert!(!down().answered().is_of_a_part() && down().of_a_part().is_of_a_part());
        assert!(!Modes::EXCLUSIVE.has(&Mode::Shared) && Modes::ALL.are_shared());
        assert!(!Capabilities::bare("plain").fencing);
        assert_eq!(FencingToken::try_from(1).unwrap().plus(2), FencingToken::new(3).ok());
    }

    #[tokio::test]
    async fn client_aliases_keep_their_meaning() {
        let store = FaultyStore::new(MemoryStore::manual(ManualClock::new()));
        let locks = Client::with_store(Arc::new(store.clone()));
        let (min, max) = (Duration::from_secs(5), Duration::from_secs(20));
        let guard = locks.mutex("job").min_hold(min).max_hold(max).lock().await.unwrap();
        assert!(guard.kept_until().unwrap() < guard.hold_limit().unwrap());

        let pool = |limit| Semaphore::of_mutex(locks.mutex("pool"), limit);
        let _permit = pool(2).acquire().await.unwrap();
        assert_eq!(pool(3).acquire().await.unwrap_err().kept_limit(), Some(2));

        store.plan(Verb::Inspect, Fault::Fail(StoreErrorKind::Denied));
        assert_eq!(locks.inspect("job").await.unwrap_err().kind(), fencelock::ErrorKind::Denied);
    }
}

/// These types moved to `fencelock-store`, where the API comparison cannot follow them.
#[test]
fn redis_credentials_keep_their_interface() {
    use std::{fmt::Debug, io, panic, time::Duration};

    use fencelock_redis::{Credentials, CredentialsProvider};

    fn shareable<T: Clone + Debug + Send + Sync + panic::UnwindSafe + panic::RefUnwindSafe>(
        value: T,
    ) -> T {
        value
    }
    let credentials = shareable(Credentials::new("secret").user("app").expires_in(Duration::MAX));
    let fetch = move || std::future::ready(Ok::<_, io::Error>(credentials.clone()));
    let provider = shareable(CredentialsProvider::new(fetch));
    assert_eq!(provider, provider.clone());
}
