//! Filters system calls, as a service manager's sandbox does.

use std::thread;

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// Runs `start` under a filter that kills a process for calling `fchown`, as systemd's
/// `SystemCallFilter=~@privileged` does. The processes that it starts directly inherit the filter.
pub fn forbidding_chown<T: Send>(start: impl FnOnce() -> T + Send) -> T {
    let rules = [libc::SYS_fchown, libc::SYS_fchownat].map(|call| (call, Vec::new()));
    let architecture = std::env::consts::ARCH.try_into().expect("seccompiler knows this processor");
    let filter = SeccompFilter::new(
        rules.into(),
        SeccompAction::Allow,
        SeccompAction::KillProcess,
        architecture,
    );
    let program: BpfProgram = filter.and_then(TryInto::try_into).expect("the filter is valid");

    // A filter cannot be removed, so it gets a thread of its own.
    thread::scope(|scope| {
        let filtered = scope.spawn(|| {
            seccompiler::apply_filter(&program).expect("the kernel supports seccomp");
            start()
        });
        filtered.join().expect("the filtered thread does not panic")
    })
}
