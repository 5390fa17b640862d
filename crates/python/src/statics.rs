//! Keeps a fork from interrupting the initialisation of a static.
//!
//! PyO3 initialises its statics on first use, and releases the GIL while one is marked as in
//! progress. If another thread forks at that moment, the child waits for ever when it needs that
//! static. This crate therefore has its own [`intern!`], and [`initialise`] takes care of the
//! statics in PyO3 and in derived conversions.
//!
//! `test_import_initialises_the_statics_of_pyo3` fails if an upgrade or a new call brings in another.

use pyo3::{panic::PanicException, prelude::*, types::PySequence};

use crate::{guard::Grant, nesting::Enclosing, options::Options, package, settings::Settings};

/// Returns a cached Python string. Unlike `pyo3::intern!`, this never releases the GIL.
macro_rules! intern {
    ($py:expr, $text:literal) => {{
        use pyo3::{Py, types::PyString};

        static STRING: std::sync::OnceLock<Py<PyString>> = std::sync::OnceLock::new();
        STRING.get_or_init(|| PyString::intern($py, $text).unbind()).bind($py)
    }};
}

pub(crate) use intern;

/// Initialises, during the import, the statics that a later call could need.
///
/// Extracting the arguments has already initialised the names of their fields.
#[pyfunction(name = "initialise_statics")]
pub(crate) fn initialise(py: Python<'_>, _settings: Settings, _options: Options) -> PyResult<()> {
    // The module creates only the classes that it exports.
    py.get_type::<Enclosing>();
    let class = py.get_type::<Grant>();

    // Every exception from Python is compared with this class.
    py.get_type::<PanicException>();

    // These describe a value of the wrong type.
    class.module()?;
    class.name()?;
    class.qualname()?;
    py.get_type::<PySequence>();

    // This recognises an exception group.
    class.mro();

    // This call fails on purpose, because the error for a wrong argument has statics too.
    let takes_a_dict = wrap_pyfunction!(package::share_errors, py)?;
    let _wrong_argument = takes_a_dict.call1((py.None(),));

    Ok(())
}
