//! An object store with `If-Match` rejects a holder that was paused between its read and its write.
//!
//! Run `cargo run --example fenced_object`. Locks use `REDIS_URL` if set, or a local file.
//!
//! The in-memory bucket stands in for S3. It has the same two preconditions, and its `ETag` is also
//! a digest of the content only.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, Ordering},
};

use fencelock::{
    FencingToken,
    fenced::{
        Checked, check_equal,
        object::{self, Put, raise_once},
    },
};
use sha2::{Digest as _, Sha256};

mod paused;

#[tokio::main]
async fn main() -> paused::Outcome {
    example(&paused::store()).await
}

/// Runs with the locks in `store` and the protected object in memory.
pub(crate) async fn example(store: &str) -> paused::Outcome {
    let locks = fencelock::connect(store).await?;
    let bucket = Bucket::default();

    let first = paused::about_to_be_paused(&locks).await?;
    let old = first.fencing_token().ok_or("a native lock has fencing tokens")?;
    assert_eq!(write(&bucket, raise_once, old, |_| b"drafted".to_vec())?, Checked::Accepted(()));

    // Pause at the worst moment: after the token check and just before the PUT.
    let before = bucket.get().ok_or("the object is missing")?;
    let stored_token = object::open(&before.bytes)?.token;
    assert_eq!(later(Some(stored_token), old), Put::IfMatch);
    println!("holder {old} reads, checks its guard and is paused");

    let second = paused::next_holder(&locks).await?;
    let new = second.fencing_token().ok_or("a native lock has fencing tokens")?;
    // The new holder starts by rewriting the existing content with its own token.
    assert!(write(&bucket, later, new, |_| b"too early".to_vec())?.is_stale());
    assert_eq!(write(&bucket, raise_once, new, <[u8]>::to_vec)?, Checked::Accepted(()));
    println!("holder {new} acquires the lock and raises the token");

    let late = bucket.put(Some(&before.etag), object::seal(old, b"paid"));
    assert_eq!(late, Err(PreconditionFailed));
    assert_eq!(write(&bucket, later, old, |_| b"paid".to_vec())?, Checked::Stale { highest: new });
    println!("the first holder resumes, gets 412, and finds on retry that its token is stale");

    assert_eq!(write(&bucket, raise_once, new, <[u8]>::to_vec)?, Checked::Stale { highest: new });
    println!("a third holder that a failover gave the same token is rejected too");

    bucket.loses_reply.store(true, Ordering::Relaxed);
    let append = |content: &[u8]| [content, b", sent"].concat();
    assert_eq!(write(&bucket, later, new, append)?, Checked::Accepted(()));
    let after = bucket.get().ok_or("the object is missing")?;
    assert_eq!(object::open(&after.bytes)?.content, b"drafted, sent");
    println!("the second holder's write is applied once, although its reply was lost");

    // A first write cannot tell its own token from that of a second holder.
    let other = Bucket { loses_reply: AtomicBool::new(true), ..Bucket::default() };
    assert!(write(&other, raise_once, new, append).is_err());

    second.release().await;
    drop(first);
    locks.close().await;
    Ok(())
}

/// Decides how to send a later write, which must find the holder's own token.
fn later(seen: Option<FencingToken>, token: FencingToken) -> Put {
    if check_equal(seen, token) {
        Put::IfMatch
    } else {
        Put::Stale { highest: seen.unwrap_or(token) }
    }
}

/// The maximum number of attempts. Conflicts come only from current or former holders.
const TRIES: u32 = 10;

/// Reads the object, checks the token, and writes if the object is unchanged.
///
/// `decide` is `raise_once` for a holder's first write, and `later` for its later ones.
fn write(
    bucket: &Bucket,
    decide: fn(Option<FencingToken>, FencingToken) -> Put,
    token: FencingToken,
    change: impl Fn(&[u8]) -> Vec<u8>,
) -> Result<Checked, Box<dyn std::error::Error>> {
    let mut sent = None;
    for _ in 0..TRIES {
        let found = bucket.get();
        let seen = match &found {
            Some(found) => Some(object::open(&found.bytes)?),
            None => None,
        };
        let old_content = seen.map(|seen| seen.content).unwrap_or_default();

        // A client that resends a write reports the copy's conflict, although the write succeeded.
        let decision = decide(seen.map(|seen| seen.token), token);
        let is_refused = matches!(decision, Put::Stale { .. });
        if is_refused && sent.is_some() {
            return Err("the write may have been applied; acquire the lock again and check".into());
        }

        // Only this holder stores its token, so the conflict was with a copy of its own write.
        // Calling `change` again would apply it twice.
        let is_own = seen.is_some_and(|seen| seen.token == token);
        let content = match sent.take() {
            Some(content) if is_own => content,
            _ => change(old_content),
        };

        let etag = match decision {
            Put::Stale { highest } => return Ok(Checked::Stale { highest }),
            Put::IfMatch => found.as_ref().map(|found| found.etag.as_str()),
            _ => None,
        };

        let written = bucket.put(etag, object::seal(token, &content));
        if written.is_ok() {
            return Ok(Checked::Accepted(()));
        }
        sent = Some(content);
    }

    Err("too many concurrent writes".into())
}

/// A bucket with a single object.
#[derive(Default)]
struct Bucket {
    object: Mutex<Option<Vec<u8>>>,
    /// Whether the next write loses its reply, so that its client resends it and reports 412.
    loses_reply: AtomicBool,
}

struct Found {
    bytes: Vec<u8>,
    etag: String,
}

/// HTTP status 412.
#[derive(Debug, PartialEq, Eq)]
struct PreconditionFailed;

impl Bucket {
    fn get(&self) -> Option<Found> {
        let bytes = self.object.lock().ok()?.clone()?;
        Some(Found { etag: etag(&bytes), bytes })
    }

    /// Writes with `If-Match` if an `ETag` is given, and with `If-None-Match: *` otherwise.
    fn put(&self, expected: Option<&str>, bytes: Vec<u8>) -> Result<(), PreconditionFailed> {
        let mut object = self.object.lock().map_err(|_| PreconditionFailed)?;
        let current = object.as_deref().map(etag);
        if current.as_deref() != expected {
            return Err(PreconditionFailed);
        }

        *object = Some(bytes);
        if self.loses_reply.swap(false, Ordering::Relaxed) {
            return Err(PreconditionFailed);
        }
        Ok(())
    }
}

fn etag(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}
