//! Tests what a program's `log` logger receives.
//!
//! The logger and the subscriber are global, so each test runs itself again as that program.

use std::{env, process::Command, sync::Mutex, thread};

use fencelock::Guard;
use fencelock_testkit::Process;
use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::support::{TIMEOUT, loss_log, millis, until};

const IS_PROGRAM: &str = "FENCELOCK_TEST_LOGGING";

static RECORDS: Mutex<Vec<(Level, String)>> = Mutex::new(Vec::new());

struct Logger;

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        RECORDS.lock().unwrap().push((record.level(), record.args().to_string()));
    }

    fn flush(&self) {}
}

fn records() -> Vec<(Level, String)> {
    RECORDS.lock().unwrap().clone()
}

/// Runs `program` in a process of its own, with a logger at level `info`.
fn run_with_logger(program: impl Future<Output = ()>) {
    if env::var_os(IS_PROGRAM).is_some() {
        log::set_logger(&Logger).unwrap();
        log::set_max_level(LevelFilter::Info);
        tokio::runtime::Runtime::new().unwrap().block_on(program);
        return;
    }

    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap()]).env(IS_PROGRAM, "1");
    let finished = Process::spawn(command).wait_within(TIMEOUT);
    assert!(finished.status.success(), "{finished:?}");
}

/// Holds the lock `job` until it is lost.
async fn lose_lock() -> Guard {
    let locks = fencelock::connect("memory:").await.unwrap();
    let guard = locks.mutex("job").ttl(millis(1_000)).lock().await.unwrap();

    locks.danger().force_release("job").await.unwrap();
    guard.lost().await;
    guard
}

#[test]
fn logger_is_warned_of_a_lost_lock() {
    run_with_logger(async {
        let _guard = lose_lock().await;

        until("the loss is logged", || !records().is_empty()).await;

        let (level, text) = &records()[0];
        assert_eq!(*level, Level::Warn);
        assert!(text.contains("a lock was lost"), "{text}");
        assert!(text.contains("lock=job"), "{text}");
    });
}

#[test]
fn logger_hears_nothing_of_ordinary_calls() {
    run_with_logger(async {
        let locks = fencelock::connect("memory:").await.unwrap();
        let job = locks.mutex("job");

        job.run(|_held| async {}).await.unwrap();
        let guard = job.lock().await.unwrap();
        assert!(job.try_lock().await.unwrap_err().is_busy());
        guard.release().await;

        assert_eq!(records(), []);
    });
}

#[test]
fn loss_goes_only_to_the_subscriber_if_there_is_one() {
    run_with_logger(async {
        loss_log::install();

        let _guard = lose_lock().await;

        until("the loss is traced", || loss_log::losses("job") == 1).await;
        assert_eq!(records(), []);
    });
}
