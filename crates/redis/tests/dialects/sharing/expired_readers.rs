//! Tests the replies to an expired reader in the dialects that do not remember tokens.

use std::time::Duration;

use fencelock_core::{
    Acquired, ExchangeRequest, Exchanged, NotHeld, ShortenRequest, Shortened, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::RedisServer;

use crate::support::{acquire_shared, name, soon, store_at, take, token, ttl};

const DIALECTS: [Dialect; 2] = [Dialect::RedissonRw, Dialect::Symfony];

async fn shorten(store: &RedisStore, token: Token, millis: u64) -> Shortened {
    let request = ShortenRequest::new(name("n"), token, ttl(millis));
    store.shorten(&request, soon(store)).await.expect("a reply").answer
}

async fn adopt(store: &RedisStore, from: Token) -> Exchanged {
    let request = ExchangeRequest::new(name("n"), from, token(), ttl(60_000));
    store.exchange_token(&request, soon(store)).await.expect("a reply").answer
}

#[tokio::test]
async fn other_readers_have_not_taken_an_expired_readers_lock() {
    for dialect in DIALECTS {
        let server = RedisServer::builder().clock().start();
        let store = store_at(&server.url(), dialect);
        let (expired, staying) = (token(), token());
        for reader in [expired, staying] {
            let _ = acquire_shared(&store, "n", reader).await;
        }

        let _ = shorten(&store, expired, 1_000).await;
        server.clock().advance(Duration::from_secs(2));
        // This removes what is left of the expired reader.
        let _ = shorten(&store, staying, 20_000).await;

        let shortened = shorten(&store, expired, 1_000).await;

        assert_eq!(shortened, Shortened::NotHeld(NotHeld::Absent), "{dialect:?}");
    }
}

/// Only a writer can detach its lock, so every adoption is a writer's.
#[tokio::test]
async fn readers_have_taken_the_lock_of_an_expired_ticket() {
    for dialect in DIALECTS {
        let server = RedisServer::builder().clock().start();
        let store = store_at(&server.url(), dialect);
        let expired = token();
        let _ = take(&store, "n", expired).await;

        server.clock().advance(Duration::from_secs(3_600));
        let reader = acquire_shared(&store, "n", token()).await;
        assert!(matches!(reader, Acquired::Granted(_)), "{reader:?}");

        let adopted = adopt(&store, expired).await;
        let shortened = shorten(&store, expired, 1_000).await;

        assert_eq!(adopted, Exchanged::NotHeld(NotHeld::Taken), "{dialect:?}");
        // This request does not say how the token held the lock, so it may have been a reader.
        assert_eq!(shortened, Shortened::NotHeld(NotHeld::Absent), "{dialect:?}");
    }
}

#[tokio::test]
async fn writer_has_taken_an_expired_readers_lock() {
    for dialect in DIALECTS {
        let server = RedisServer::builder().clock().start();
        let store = store_at(&server.url(), dialect);
        let expired = token();
        let _ = acquire_shared(&store, "n", expired).await;

        server.clock().advance(Duration::from_secs(3_600));
        let _ = take(&store, "n", token()).await;

        let shortened = shorten(&store, expired, 1_000).await;
        let adopted = adopt(&store, expired).await;

        assert_eq!(shortened, Shortened::NotHeld(NotHeld::Taken), "{dialect:?}");
        assert_eq!(adopted, Exchanged::NotHeld(NotHeld::Taken), "{dialect:?}");
    }
}
