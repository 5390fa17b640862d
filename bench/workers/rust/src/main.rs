//! The benchmark worker for Fencelock, rslock and the baselines: `worker KIND URL...`.

mod baselines;
mod libraries;
mod protocol;

use std::time::Duration;

use fencelock::Client;

use crate::{
    baselines::{BareCommits, MinimalFenced, MinimalQueue, RawClient, TokioMutex},
    libraries::{Mutex, Permit, Reader, Rslock, Yielding},
    protocol::serve,
};

/// Fencelock's default TTL, for the locks that have no default.
const TTL: Duration = Duration::from_secs(30);

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A lock implementation, shared by all tasks of the process.
trait Lock: Send + Sync + 'static {
    type Guard: Send;

    fn acquire(&self, name: &str) -> impl Future<Output = Result<Self::Guard>> + Send;

    fn release(&self, name: &str, guard: Self::Guard) -> impl Future<Output = Result> + Send;
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let Some((kind, urls @ [url, ..])) = arguments.split_first() else {
        return Err("usage: worker KIND URL...".into());
    };
    let client = || match urls {
        [url] => Client::builder(url).build(),
        _ => Client::quorum_builder(urls).build(),
    };
    let plain = || match urls {
        [url] => Client::builder(url).dialect("plain").build(),
        _ => Client::quorum_builder(urls).dialect("plain").build(),
    };
    match kind.as_str() {
        "mutex" => serve(Mutex::Default(client()?)).await,
        "strict" => serve(Mutex::StrictFifo(client()?)).await,
        "barging" => serve(Mutex::Barging(client()?)).await,
        "plain" => serve(Mutex::Default(plain()?)).await,
        "reader" => serve(Reader(client()?)).await,
        "permit" => serve(Permit(client()?)).await,
        "rslock" => serve(Rslock::new(urls)).await,
        "raw" => serve(RawClient::connect(url).await?).await,
        "minimal-fenced" => serve(MinimalFenced::connect(url).await?).await,
        "minimal-queue" => serve(MinimalQueue::connect(url).await?).await,
        "commits" => serve(BareCommits::open(url)?).await,
        "yielding-mutex" => serve(Yielding(Mutex::Default(client()?))).await,
        "yielding-tokio" => serve(Yielding(TokioMutex::default())).await,
        _ => Err(format!("unknown kind of lock: {kind}").into()),
    }
}
