//! The native half of `fencelock.testing.TestStore`.

use fencelock::admin::Revoked;
use pyo3::{IntoPyObjectExt as _, prelude::*};

use crate::{
    client::{Client, parse_name},
    error,
    operation::Operation,
    process::{Local, Process},
};

#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct TestStore(Local<fencelock::testing::TestStore>);

impl TestStore {
    fn store(&self, py: Python<'_>) -> PyResult<&fencelock::testing::TestStore> {
        let message = "the test store belongs to the parent of this forked process";
        self.0.get().ok_or_else(|| error::new(py, "Closed", message))
    }
}

#[pymethods]
impl TestStore {
    #[new]
    fn new(py: Python<'_>) -> Self {
        Self(Local::new(Process::current(py), fencelock::testing::TestStore::new()))
    }

    /// Makes `client` use this store until its `_restore`, and returns its connection.
    fn attach(&self, py: Python<'_>, client: &Client) -> PyResult<Connection> {
        let store = self.store(py)?.clone();
        let replica = store.client();
        client.redirect(py, replica.clone());
        Ok(Connection(Local::new(Process::current(py), (store, replica))))
    }

    fn lose(&self, py: Python<'_>, name: &Bound<'_, PyAny>) -> PyResult<bool> {
        let store = self.store(py)?;
        let name = parse_name(name)?;
        Ok(store.lose(name))
    }

    /// Returns an operation whose result is `True` if the name was held.
    fn start_revoke(&self, py: Python<'_>, name: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let name = parse_name(name)?;
        let operator = self.store(py)?.client();

        let revoke = async move { operator.revoke(name).await };
        Operation::new(py, revoke, |py, revoked| {
            let revoked = revoked.map_err(|failure| error::convert(py, &failure))?;
            let was_held = revoked != Revoked::WasFree;
            was_held.into_py_any(py)
        })
    }
}

/// One client's use of a test store.
#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct Connection(Local<(fencelock::testing::TestStore, fencelock::Client)>);

#[pymethods]
impl Connection {
    fn set_reachable(&self, is_reachable: bool) {
        let Some((store, replica)) = self.0.get() else { return };
        if is_reachable {
            store.reconnect(replica);
        } else {
            store.disconnect(replica);
        }
    }
}
