//! Describes where Python code called this module, without running bytecode.

use pyo3::{exceptions::PyValueError, intern, prelude::*, types::PyString};

use crate::package::Package;

/// `CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR`.
const CAN_SUSPEND: u32 = 0x20 | 0x80 | 0x200;
/// The bytes of bytecode over which one call can spread. Python 3.11 calls in `PRECALL` or `CALL`.
const CALL_LENGTH: u32 = 4;

/// Returns the caller's frame, or the one `depth` levels above it.
fn frame(py: Python<'_>, depth: usize) -> PyResult<Option<Bound<'_, PyAny>>> {
    match Package::get()?.get_frame.bind(py).call1((depth,)) {
        // The stack is not that deep.
        Err(error) if error.is_instance_of::<PyValueError>(py) => Ok(None),
        frame => frame.map(Some),
    }
}

/// Returns `file:line` for the caller, or for the frame `depth` levels above it.
pub(crate) fn line(py: Python<'_>, depth: usize) -> PyResult<String> {
    let Some(frame) = frame(py, depth)? else { return Ok("an unknown line".to_owned()) };
    let file = frame.getattr(intern!(py, "f_code"))?.getattr(intern!(py, "co_filename"))?;
    // Formatting the object instead would run signal handlers and swallow their exceptions.
    let line = frame.getattr(intern!(py, "f_lineno"))?.extract::<Option<u32>>()?.unwrap_or(0);
    Ok(format!("{}:{line}", file.cast::<PyString>()?.to_string_lossy()))
}

/// The callers of `__enter__` or `__exit__`, up to the first that is not such a method itself.
///
/// A `with` statement calls both from one frame, whichever thread or task runs that frame.
pub(crate) struct Site(Vec<Caller>);

/// A frame, or an `ExitStack`.
struct Caller {
    /// The addresses of the object and, for a frame, of its code.
    id: (usize, usize),
    /// The frame's offset in its bytecode.
    offset: Option<i32>,
    /// Keeps the address from being reused.
    object: Option<Py<PyAny>>,
}

impl Site {
    pub(crate) fn current(py: Python<'_>) -> PyResult<Self> {
        let (mut callers, mut next) = (Vec::new(), frame(py, 0)?);
        while let Some(frame) = next.take().filter(|frame| !frame.is_none()) {
            let code = frame.getattr(intern!(py, "f_code"))?;
            let name = code.getattr(intern!(py, "co_name"))?;
            let name = name.cast::<PyString>()?.to_string_lossy();
            if let Some(stack) = exit_stack(&frame, &name)? {
                let id = (stack.as_ptr().addr(), 0);
                callers.push(Caller { id, offset: None, object: Some(stack.unbind()) });
                break;
            }
            callers.push(Caller::of_frame(&frame, &code)?);
            if matches!(&*name, "__enter__" | "__exit__" | "__aenter__" | "__aexit__") {
                next = Some(frame.getattr(intern!(py, "f_back"))?);
            }
        }
        Ok(Self(callers))
    }

    /// Returns `true` if a call at `exit` ends the block that started here.
    pub(crate) fn is_ended_by(&self, exit: &Self) -> bool {
        self.0.iter().any(|enter| exit.0.iter().any(|exit| enter.is_ended_by(exit)))
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Py<PyAny>> {
        self.0.iter().filter_map(|caller| caller.object.as_ref())
    }
}

impl Caller {
    fn of_frame(frame: &Bound<'_, PyAny>, code: &Bound<'_, PyAny>) -> PyResult<Self> {
        let py = frame.py();
        // In Python 3.10, a frame owns its variables, and would keep an abandoned task alive.
        let may_keep = py.version_info() >= (3, 11)
            || code.getattr(intern!(py, "co_flags"))?.extract::<u32>()? & CAN_SUSPEND == 0;
        Ok(Self {
            id: (frame.as_ptr().addr(), code.as_ptr().addr()),
            offset: Some(frame.getattr(intern!(py, "f_lasti"))?.extract()?),
            object: may_keep.then(|| frame.clone().unbind()),
        })
    }

    fn is_ended_by(&self, exit: &Self) -> bool {
        // A thread pool's loop makes both calls from one place, on behalf of unrelated blocks.
        let offsets = self.offset.zip(exit.offset);
        self.id == exit.id && offsets.is_none_or(|(one, other)| one.abs_diff(other) > CALL_LENGTH)
    }
}

/// Returns the `ExitStack` or `AsyncExitStack` whose method `name` runs in `frame`.
fn exit_stack<'py>(frame: &Bound<'py, PyAny>, name: &str) -> PyResult<Option<Bound<'py, PyAny>>> {
    let py = frame.py();
    if !matches!(name, "enter_context" | "enter_async_context" | "__exit__" | "__aexit__") {
        return Ok(None);
    }
    let module = frame.getattr(intern!(py, "f_globals"))?.get_item(intern!(py, "__name__"));
    if !module.and_then(|module| module.eq(intern!(py, "contextlib"))).unwrap_or(false) {
        return Ok(None);
    }
    Ok(frame.getattr(intern!(py, "f_locals"))?.get_item(intern!(py, "self")).ok())
}
