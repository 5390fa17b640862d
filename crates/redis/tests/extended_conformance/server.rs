//! Runs the conformance suite on a single server, in the less common dialects and modes.

use fencelock_redis::Dialect;

use crate::harness::Server;

/// The strict restart guard has no effect on an initialised server.
mod strict {
    use super::*;

    fencelock_store::conformance_suite!(Server::strict(), lacks: []);
}

mod python_redis_lock {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::PythonRedisLock), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redisson_fenced {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedissonFenced), lacks: [
        writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional, shared,
        downgrade, permits, latch, barrier, all_modes,
    ]);
}

mod redislock_fenced {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedislockFenced), lacks: [
        writes_fences, remembers_tokens, store_time, queue, revoke, conditional, wakeups, sets,
        shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod symfony {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Symfony), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        wakeups, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redisson_fair {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedissonFair), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        sets, shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redisson_rw {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedissonRw), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        owned, permits, latch, barrier, all_modes,
    ]);
}
