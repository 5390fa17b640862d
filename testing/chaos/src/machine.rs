//! Measures how busy the machine is.

use std::{
    fs::{self, File},
    io::Write,
    thread::{scope, sleep},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};

use crate::{
    clients::Context,
    history::Event,
    time::{ms, now},
};

/// Returns how many scenarios fit into the CPU time that this process can get, at two per core and
/// eight at most.
///
/// A scenario needs about 0.4 of a core. With too many, each request waits for the CPU for a tenth
/// of a second or more, and the steady load exceeds what its locks can serve even without a fault.
pub(crate) fn capacity() -> usize {
    let end = now() + ms(500);
    let spin = || {
        while now() < end {}
        Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
    };
    let used: Duration = scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(spin));
        threads.into_iter().filter_map(|thread| thread.join().ok()).sum()
    });
    ((used.as_millis() + 125) / 250).clamp(1, 8) as usize
}

/// Returns `true` if this process's threads have had less than a tenth of the CPU time that they
/// asked for. The probes below miss that, because the scheduler favours threads that mostly sleep.
pub(crate) fn is_starved() -> bool {
    let (mut ran, mut waited) = (0_u64, 0_u64);
    for thread in fs::read_dir("/proc/self/task").expect("/proc is mounted").flatten() {
        let text = fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
        let mut nanos = text.split(' ').map(|field| field.parse().unwrap_or(0));
        ran += nanos.next().unwrap_or(0);
        waited += nanos.next().unwrap_or(0);
    }
    waited > 9 * ran
}

/// Records when the scheduler or the disk is slow, until `done`.
pub(crate) fn record_stalls(context: &Context<'_>, done: impl Fn() -> bool + Sync) {
    let probe = |limit: Duration, step: &dyn Fn()| {
        let mut from = now();
        while !done() {
            step();
            let to = now();
            if to > from + limit {
                context.recorder.record(&Event::Stalled { from, to });
            }
            from = to;
        }
    };
    let file = File::create(context.target.directory.join("probe")).expect("a file");
    scope(|scope| {
        scope.spawn(|| probe(ms(40), &|| sleep(ms(20))));
        probe(ms(400), &|| {
            (&file).write_all(b".").and_then(|()| file.sync_data()).expect("the disk works");
            sleep(ms(200));
        });
    });
}
