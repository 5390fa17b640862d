//! Helpers that the tests share.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use fencelock_store::core::{LockName, Names};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn name(text: &str) -> LockName {
    LockName::new(text).expect("a name")
}

pub(crate) fn names(list: &[&str]) -> Names {
    Names::new(list.iter().map(|text| name(text))).expect("a set")
}

/// Polls a future once, and returns its output if it is ready.
pub(crate) fn poll<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    match Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}
