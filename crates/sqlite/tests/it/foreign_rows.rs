//! Tests rows that the store must not modify.

use std::time::Duration;

use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, ForceReleaseRequest, Forced, ForeignKind,
    Inspection, ListRequest, Moment, Names, NotHeld, ReleaseRequest, Released, RenewRequest,
    Renewed, ShortenRequest, Shortened,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{ManualClock, Store, rt};

use crate::support::{acquire, is_free, manual, name, open_raw, take, ttl};

#[tokio::test]
async fn unknown_kind_is_foreign_until_it_expires() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let clock = ManualClock::new();
    let store = manual(&path, &clock);
    let (token, _) = take(&store, "s", 10_000).await;
    open_raw(&path).execute("UPDATE lock SET kind = 'turnstile'", []).unwrap();
    let kind = ForeignKind::Kind("turnstile".into());
    let by = Moment::NEVER;
    let names = || Names::new([name("a"), name("s")]).unwrap();
    let request = AcquireRequest::new(names(), token, ttl(1_000));
    match acquire(&store, &request).await.unwrap() {
        Acquired::Foreign(foreign) => {
            assert_eq!((foreign.name, foreign.kind), (name("s"), kind.clone()));
        }
        other => panic!("{other:?}"),
    }
    let why = || NotHeld::Foreign(kind.clone());
    let batch = [RenewRequest::new(name("s"), token, ttl(1_000))];
    assert_eq!(store.renew(&batch, by).await.unwrap().answer, [Renewed::NotHeld(why())]);
    let request = ShortenRequest::new(name("s"), token, ttl(1_000));
    assert_eq!(store.shorten(&request, by).await.unwrap().answer, Shortened::NotHeld(why()));
    let request = ExchangeRequest::new(name("s"), token, rt::fresh_token(), ttl(1_000));
    assert_eq!(store.exchange_token(&request, by).await.unwrap().answer, Exchanged::NotHeld(why()));
    let request = ForceReleaseRequest::new(name("s"));
    assert_eq!(
        store.force_release(&request, by).await.unwrap().answer,
        Forced::Foreign(kind.clone())
    );
    // The release still frees the other name in the set.
    let (other, _) = take(&store, "a", 10_000).await;
    let request = ReleaseRequest::new(names(), other);
    assert_eq!(store.release(&request, by).await.unwrap().answer, Released::Taken);
    assert!(is_free(&store, "a").await);
    let page = store.list(&ListRequest::new("s"), by).await.unwrap().answer;
    assert_eq!(page.locks, [(name("s"), Inspection::Foreign(kind))]);
    clock.advance(Duration::from_secs(10));
    assert!(is_free(&store, "s").await, "the foreign lease expired");
}

#[tokio::test]
async fn unreadable_row_is_foreign() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::open(&path).unwrap();
    let _ = take(&store, "u", 10).await;
    open_raw(&path).execute("UPDATE lock SET token = x'01'", []).unwrap();
    let request = AcquireRequest::new(name("u"), rt::fresh_token(), ttl(1_000));
    match acquire(&store, &request).await.unwrap() {
        Acquired::Foreign(foreign) => assert_eq!(foreign.kind, ForeignKind::Unreadable),
        other => panic!("{other:?}"),
    }
}
