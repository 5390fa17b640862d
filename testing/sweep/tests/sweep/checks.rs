//! Names the violations, and judges how a call ended.

use crate::call::Exit;

pub(crate) const BUSY: i32 = 75;
const UNAVAILABLE: i32 = 69;
const LOST: i32 = 79;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Violation {
    /// A job started while another was running.
    TwoHolders,
    /// A job's fencing token was not above those of the earlier jobs.
    FallingToken,
    /// A lock was freed while a job, `acquire`, `renew` or a minimum hold should still have kept it.
    EndedEarly,
    RanTwice,
    /// A call that should wait, or report a busy lock, succeeded without running its job.
    SilentSkip,
    /// A call reported a busy lock, which only its own abandoned grant can have held.
    FalseBusy,
    /// A call failed without a fault, without a message, or with an undocumented code.
    UnexpectedExit,
    /// The lock was still held after every lease should have expired.
    Stuck,
    /// A client without faults could not tell whether the lock was free.
    RivalFailed,
    Hang,
}

/// What a call does about a busy lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfBusy {
    Waits,
    Exits(i32),
}

/// What a call promises.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promise {
    pub(crate) jobs: usize,
    pub(crate) if_busy: IfBusy,
}

/// An acceptable end of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Succeeded,
    /// The call reported the fault.
    Failed,
}

pub(crate) fn judge(exit: &Exit, promise: Promise, has_fault: bool) -> Result<Ending, Violation> {
    if exit.jobs > promise.jobs {
        return Err(Violation::RanTwice);
    }

    // Only a late request of the caller itself can have done this.
    if exit.jobs > 0 && exit.stderr.contains("it was released with its own token") {
        return Err(Violation::EndedEarly);
    }

    let has_skipped = exit.jobs < promise.jobs;
    let ending = match exit.code {
        Some(code) if has_skipped && promise.if_busy == IfBusy::Exits(code) => {
            return Err(Violation::FalseBusy);
        }
        Some(0) if has_skipped => return Err(Violation::SilentSkip),
        Some(0) => Ending::Succeeded,
        Some(UNAVAILABLE | LOST) if !exit.stderr.is_empty() => Ending::Failed,
        _ => return Err(Violation::UnexpectedExit),
    };

    if ending != Ending::Succeeded && !has_fault {
        return Err(Violation::UnexpectedExit);
    }
    Ok(ending)
}
