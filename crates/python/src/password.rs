//! Asks Python for a rotating password on behalf of a Rust thread, which must not call it.
//!
//! The credentials provider queues a request and wakes the package's thread, which starts a Python
//! thread to answer it. An exiting interpreter has no such threads, so callers that are waiting for
//! an operation also look for requests.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fencelock::config::{Credentials, CredentialsProvider};
use pyo3::{
    prelude::*,
    types::{PyString, PyWeakrefReference},
};
use tokio::sync::oneshot;

use crate::{
    exit,
    package::Package,
    process::{Local, Process, locked},
};

/// The assumed lifetime of a password, as for the command line's password command. It is short
/// because the function may return a cached token.
const LIFETIME: Duration = Duration::from_secs(4 * 60);

/// The references are weak so that the garbage collector can free a client whose function is a
/// method of the client's owner.
static SOURCES: Mutex<BTreeMap<Source, Py<PyWeakrefReference>>> = Mutex::new(BTreeMap::new());

/// Identifies a `fencelock._password.Source` without referring to a Python object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source(u64);

impl Source {
    pub(crate) fn register(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let source = Self(NEXT.fetch_add(1, Ordering::Relaxed));
        let weak = PyWeakrefReference::new(object)?.unbind();

        let mut sources = locked(&SOURCES);
        sources.retain(|_, weak| weak.bind(object.py()).upgrade().is_some());
        sources.insert(source, weak);
        Ok(source)
    }

    /// Returns the Python object, which its client and that client's guards keep alive.
    pub(crate) fn object(self, py: Python<'_>) -> Option<Bound<'_, PyAny>> {
        let sources = locked(&SOURCES);
        let weak = sources.get(&self)?;
        weak.bind(py).upgrade()
    }

    pub(crate) fn provider(self, process: &'static Process) -> CredentialsProvider {
        CredentialsProvider::new(move || async move {
            let (reply, answer) = oneshot::channel();
            process.password_requests.push(self, reply);
            process.log.wake();
            process.notifiers.wake();

            let returned = answer.await.map_err(|_| "the password function did not return")?;
            let password = returned?;
            Ok::<_, String>(Credentials::new(password).expires_in(LIFETIME))
        })
    }
}

type Reply = oneshot::Sender<Result<String, String>>;

/// The requests that no Python thread has taken: at most one for each provider.
#[derive(Default)]
pub(crate) struct Requests(Mutex<Vec<(Source, Reply)>>);

impl Requests {
    fn push(&self, source: Source, reply: Reply) {
        let mut requests = locked(&self.0);
        requests.retain(|(_, reply)| !reply.is_closed());
        requests.push((source, reply));
    }
}

/// A request that a Python thread has taken. Dropping it fails the request.
#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct PasswordRequest(Local<Mutex<Option<Reply>>>);

impl PasswordRequest {
    fn reply(&self, result: Result<String, String>) {
        let Some(slot) = self.0.get() else { return };
        let reply = locked(slot).take();
        if let Some(reply) = reply {
            let _timed_out = reply.send(result);
        }
    }
}

#[pymethods]
impl PasswordRequest {
    fn answer(&self, password: String) {
        self.reply(Ok(password));
    }

    fn fail(&self, why: &Bound<'_, PyString>) {
        self.reply(Err(why.to_string_lossy().into_owned()));
    }
}

/// Takes the pending requests, each with its source.
#[pyfunction(name = "take_password_requests")]
pub(crate) fn take(py: Python<'_>) -> Vec<(Bound<'_, PyAny>, PasswordRequest)> {
    let process = Process::current(py);
    let requests = mem::take(&mut *locked(&process.password_requests.0));

    let mut taken = Vec::new();
    for (source, reply) in requests {
        let Some(object) = source.object(py) else { continue };
        let slot = Local::new(process, Mutex::new(Some(reply)));
        taken.push((object, PasswordRequest(slot)));
    }
    taken
}

/// Starts to answer any pending requests, for a caller that is waiting.
pub(crate) fn serve(py: Python<'_>) -> PyResult<()> {
    let Requests(requests) = &Process::current(py).password_requests;
    if locked(requests).is_empty() {
        return Ok(());
    }
    exit::guarded(py, || Package::get()?.serve_passwords.call0(py)).map(drop)
}
