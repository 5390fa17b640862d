//! Tests that traces and logs contain no secrets at any level.

use fencelock::{Client, Released, store::core::Names, token::Ticket};
use fencelock_testkit::RedisServer;

use crate::{
    capture::{install, text},
    support::{SHORT_TTL, failure_of, secs, until},
};

const PASSWORD: &str = "o9f2-not-to-be-seen-4411";

/// Runs every operation on a real server, with contention, a loss, tickets, a wrong password and an
/// outage. Then searches all output down to TRACE, including that of dependencies, for the secrets
/// and for anything as long as a token.
#[tokio::test]
async fn output_contains_no_password_or_token() {
    install();
    let server = RedisServer::builder().password(PASSWORD).start();
    let locks = Client::builder(server.url()).build().unwrap();
    let mut tokens = Vec::new();

    let guard = locks.mutex("secret:job").ttl(secs(10)).lock().await.unwrap();
    tokens.push(guard.token());
    assert!(locks.mutex("secret:job").try_lock().await.unwrap_err().is_busy());
    let others = locks.mutex("secret:job").wait(secs(60));
    let waiter = tokio::spawn(async move { others.lock().await });
    guard.renew(secs(20)).await.unwrap();
    locks.inspect("secret:job").await.unwrap();
    assert_eq!(guard.release().await, Released::Held);
    let guard = waiter.await.unwrap().unwrap();
    tokens.push(guard.token());
    let ticket: Ticket = guard.detach().await.unwrap();
    tokens.push(ticket.token());
    let old = ticket.token();
    let guard = locks.adopt(ticket).await.unwrap();
    tokens.push(guard.token());
    let names = Names::one("secret:job".try_into().unwrap());
    locks.lease(names, old).renew(secs(5)).await.unwrap_err();
    drop(guard);

    let guard = locks.mutex("secret:lost").ttl(SHORT_TTL).lock().await.unwrap();
    tokens.push(guard.token());
    locks.danger().force_release("secret:lost").await.unwrap();
    guard.lost().await;

    let wrong = server.url().replace(PASSWORD, "Wrong-but-also-secret-5150");
    let stranger = Client::builder(wrong).build().unwrap();
    failure_of(stranger.mutex("secret:job").try_lock().await);
    let guard = locks.mutex("secret:gone").ttl(SHORT_TTL).lock().await.unwrap();
    tokens.push(guard.token());
    server.kill();
    guard.lost().await;
    drop(guard);
    locks.close().await;

    until("the losses are logged", || text().contains("secret:gone")).await;
    let text = text();
    assert!(text.contains("a lock was lost"), "the output was captured");
    for secret in [PASSWORD, "Wrong-but-also-secret-5150"] {
        assert!(!text.contains(secret), "{secret} was traced");
    }
    for token in tokens {
        let bytes = token.as_bytes();
        assert!(!text.contains(&token.reveal()), "a token was traced");
        assert!(
            !text.contains(&format!("{bytes:?}").replace(['[', ']'], "")),
            "a token's bytes were traced"
        );
    }
    // A token that this test does not know would appear as 32 hexadecimal digits.
    let longest = text.split(|c: char| !c.is_ascii_hexdigit()).map(str::len).max();
    assert!(longest.unwrap_or(0) < 32, "something as long as a token was traced");
}
