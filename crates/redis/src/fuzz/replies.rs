//! Runs each dialect's operations against arbitrary replies.

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, ExchangeRequest, FencingToken, ForceReleaseRequest,
    HealRequest, InspectRequest, Inspection, ListRequest, LockName, Mode, Moment,
    RaiseFenceRequest, ReleaseRequest, RenewRequest, RevokeRequest, SetLimitRequest,
    ShortenRequest, Token, Ttl,
};
use fencelock_store::{Action, ConditionalRequest, Outcome, Store, StoreErrorKind, StoreResult};
use futures_util::FutureExt;
use redis::Value;

use crate::{dialects::Dialect, store::RedisStore, topology::scripted};

/// Checks that each operation turns a stream of replies into a result for its own request or into
/// an error, and that an unreadable reply leaves the outcome unknown.
pub fn script_reply(stream: &[u8]) {
    let mut replies = super::values(stream);
    // An operation sends only a few requests.
    replies.truncate(4);
    if replies.is_empty() {
        return;
    }

    for dialect in Dialect::ALL {
        operations(&store(*dialect), &replies);
    }
}

/// Returns the description of a foreign value for which the sampling script returns `sample`.
pub(super) fn description(sample: Value) -> String {
    let foreign = ["1700000000000000", "ftzset"].map(|part| Value::BulkString(part.into()));
    let store = store(Dialect::Native);
    let request = InspectRequest::new(name());

    match run(&[Value::Array(foreign.into()), sample], store.inspect(&request, Moment::NEVER)) {
        Some(Inspection::Foreign(kind)) => kind.to_string(),
        other => panic!("a foreign value became {other:?}"),
    }
}

fn store(dialect: Dialect) -> RedisStore {
    // Nothing can listen on port 0.
    let url = "redis://127.0.0.1:0".parse().expect("a URL");
    RedisStore::builder(url).dialect(dialect).prefix("app").build().expect("a store")
}

fn name() -> LockName {
    LockName::new("job").expect("a name")
}

fn run<A>(replies: &[Value], call: impl Future<Output = StoreResult<A>>) -> Option<A> {
    let result = scripted::with_replies(replies.to_vec(), || call.now_or_never());
    match result.expect("every reply is ready") {
        Ok(reply) => Some(reply.answer),
        Err(error) => {
            let unreadable = error.kind() == StoreErrorKind::Protocol;
            assert!(!unreadable || error.outcome() == Outcome::Unknown, "{error:?}");
            None
        }
    }
}

fn operations(store: &RedisStore, replies: &[Value]) {
    let by = Moment::NEVER;
    let token = Token::from_bytes([1; Token::BYTES]);
    let next = Token::from_bytes([2; Token::BYTES]);
    let ttl = Ttl::from_millis(1_000).expect("a TTL");

    for mode in [
        Mode::Exclusive,
        Mode::Shared,
        Mode::Permits { permits: 1, limit: 2 },
        Mode::CountDown { count: 2 },
        Mode::Opening { count: 2 },
    ] {
        let mut request = AcquireRequest::new(name(), token, ttl);
        request.mode = mode;
        match run(replies, store.acquire(&request, by)) {
            Some(Acquired::Busy(busy)) => assert_eq!(busy.name, name()),
            Some(Acquired::Foreign(foreign)) => assert_eq!(foreign.name, name()),
            Some(Acquired::Granted(_)) => {
                let only_errors =
                    replies.iter().all(|reply| matches!(reply, Value::ServerError(_)));
                assert!(!only_errors);
            }
            _ => {}
        }
    }

    let batch = [token, next].map(|token| RenewRequest::new(name(), token, ttl));
    if let Some(results) = run(replies, store.renew(&batch, by)) {
        assert_eq!(results.len(), batch.len());
    }

    run(replies, store.release(&ReleaseRequest::new(name(), token), by));
    run(replies, store.shorten(&ShortenRequest::new(name(), token, ttl), by));
    run(replies, store.exchange_token(&ExchangeRequest::new(name(), token, next, ttl), by));
    run(replies, store.downgrade(&DowngradeRequest::new(name(), token), by));
    run(replies, store.heal(&HealRequest::new(name(), token, ttl), by));
    run(replies, store.set_limit(&SetLimitRequest::new(name(), 2), by));
    run(replies, store.force_release(&ForceReleaseRequest::new(name()), by));
    run(replies, store.revoke(&RevokeRequest::new(name()), by));
    let raise = RaiseFenceRequest::new(name(), token, FencingToken::MAX);
    run(replies, store.raise_fence(&raise, by));
    let conditional = ConditionalRequest::new(name(), token.into(), Action::Revoke);
    run(replies, store.if_held(&conditional, by));
    run(replies, store.inspect(&InspectRequest::new(name()), by));
    run(replies, store.details(&InspectRequest::new(name()), by));
    run(replies, store.list(&ListRequest::new(""), by));
}
