//! Tests that readers never overlap a writer, and that holders never exceed the permit limit.
//!
//! Readers and writers take a non-blocking flock(2), shared or exclusive. Semaphore holders lock
//! one file per permit, which fails only if the limit is exceeded. A separate flock serialises
//! their search for free files.

use std::fs;

use fencelock_testkit::process::{Signal, group_members};
use fencelock_testkit::{Process, RedisServer};

use crate::support::exclusion::{group, is_soak, serial};
use crate::support::{Fixture, LIMIT, finish, finish_within, wait_for_stderr};

/// `sh slots.sh LIMIT PERMITS COMMAND...` runs the command with `PERMITS` of `LIMIT` slots, or
/// exits with 99 if too few are free. The command's children inherit the slots.
const SLOTS: &str = r#"
limit=$1 permits=$2 taken=0 slot=0
shift 2
exec 9>>guard
flock 9
while [ $slot -lt $limit ] && [ $taken -lt $permits ]; do
    slot=$((slot + 1))
    case $taken in
    0) exec 6>>slot$slot; flock -n 6 && taken=1 ;;
    1) exec 7>>slot$slot; flock -n 7 && taken=2 ;;
    2) exec 8>>slot$slot; flock -n 8 && taken=3 ;;
    esac
done
exec 9>&-
if [ $taken -lt $permits ]; then
    echo "$taken of $permits slots were free" >>OVER
    exit 99
fi
"$@"
"#;

/// `sh rw.sh s|x COMMAND...`: runs the command with the flock, and exits with 99 where it is not free.
const READ_OR_WRITE: &str = r#"
mode=$1
shift
exec 9>>rw
if ! flock -n -$mode 9; then
    echo "not free for $mode" >>OVER
    exit 99
fi
"$@"
"#;

/// Returns a Redis server, and a fixture for each store that supports shared locks.
fn fixtures() -> (RedisServer, Vec<Fixture>) {
    let server = RedisServer::start();
    let fixtures = vec![Fixture::new(), Fixture::on(&server)];
    for fixture in &fixtures {
        fs::write(fixture.path("slots.sh"), SLOTS).unwrap();
        fs::write(fixture.path("rw.sh"), READ_OR_WRITE).unwrap();
    }
    (server, fixtures)
}

/// Starts a shell that repeats `fencelock run FLAGS -- WITNESS...` sequentially, `runs` times.
fn run_repeatedly(fixture: &Fixture, runs: usize, flags: &str, witness: &str) -> Process {
    fixture.shell(&format!(
        "i=0; while [ $i -lt {runs} ]; do fencelock run job -q {flags} -- {witness} \
         || exit $?; i=$((i+1)); done"
    ))
}

fn assert_all_succeed(shells: Vec<Process>) {
    for mut shell in shells {
        let ended = finish_within(5 * LIMIT, &mut shell);
        assert_eq!((ended.code, ended.stderr.as_str()), (0, ""), "{ended:?}");
    }
}

/// Holds permits or a share until its group is killed.
const STAY: &str = "sh -c 'echo inside $PPID; while :; do sleep 0.5; done'";

fn stay(fixture: &Fixture, flags: &str, witness: &str) -> Process {
    let mut shell = fixture.shell(&format!("exec fencelock run job {flags} -- {witness} {STAY}"));
    shell.wait_for_stdout(LIMIT, "inside ");
    shell
}

#[test]
fn readers_and_writers_never_overlap() {
    let _serial = serial();
    let runs = if is_soak() { 200 } else { 12 };
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let readers =
            (0..8).map(|_| run_repeatedly(&fixture, runs, "--shared", "sh rw.sh s sleep 0.01"));
        let writers = (0..3).map(|_| run_repeatedly(&fixture, runs, "", "sh rw.sh x sleep 0.01"));
        assert_all_succeed(readers.chain(writers).collect());
        assert_eq!(fixture.read("OVER"), "");
    }
}

#[test]
fn readers_run_concurrently() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        // Each reader waits for all the others, so they finish only if they run concurrently.
        let script = "sh rw.sh s sh -c 'touch here.$$; \
                      while [ $(ls here.* | wc -l) -lt 5 ]; do sleep 0.01; done'";
        assert_all_succeed(
            (0..5).map(|_| run_repeatedly(&fixture, 1, "--shared", script)).collect(),
        );
        assert_eq!(fixture.read("OVER"), "");
    }
}

#[test]
fn holders_never_exceed_the_limit() {
    let _serial = serial();
    let runs = if is_soak() { 100 } else { 6 };
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let shells = (0..20).map(|number| {
            // Requests for several permits must not be starved by smaller ones.
            let permits = if number % 5 == 0 { 3 } else { 1 };
            let flags = format!("--limit 4 --permits {permits}");
            run_repeatedly(&fixture, runs, &flags, &format!("sh slots.sh 4 {permits} sleep 0.01"))
        });
        assert_all_succeed(shells.collect());
        assert_eq!(fixture.read("OVER"), "");
    }
}

#[test]
fn holders_can_reach_the_limit() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let script = "sh slots.sh 4 1 sh -c 'touch here.$$; \
                      while [ $(ls here.* | wc -l) -lt 4 ]; do sleep 0.01; done'";
        assert_all_succeed(
            (0..4).map(|_| run_repeatedly(&fixture, 1, "--limit 4", script)).collect(),
        );
        assert_eq!(fixture.read("OVER"), "");
    }
}

#[test]
fn killed_holder_frees_its_permit_after_its_command_dies() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let flags = "--limit 2 --ttl 5s";
        let mut killed = stay(&fixture, flags, "sh slots.sh 2 1");
        let mut stays = stay(&fixture, flags, "sh slots.sh 2 1");
        let (gone, left) = (group(&killed).unwrap(), group(&stays).unwrap());
        let mut next = fixture
            .shell("exec fencelock run job --limit 2 --ttl 5s -- sh slots.sh 2 1 echo entered");
        wait_for_stderr(&mut next, "waiting for lock `job`");
        killed.signal(Signal::KILL);
        // The killed holder's slot is free only once its whole group has exited.
        let ended = finish(&mut next);
        assert_eq!((ended.code, ended.stdout.as_str()), (0, "entered\n"), "{ended:?}");
        assert_eq!(group_members(gone), Vec::<u32>::new());
        assert_eq!(fixture.read("OVER"), "");
        assert_ne!(group_members(left), Vec::<u32>::new(), "the other holder is unaffected");
        stays.signal(Signal::TERM);
        assert_eq!(finish(&mut stays).code, 143);
    }
}

#[test]
fn writer_follows_a_killed_reader_after_its_command_dies() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let mut killed = stay(&fixture, "--shared --ttl 5s", "sh rw.sh s");
        let gone = group(&killed).unwrap();
        let mut writer =
            fixture.shell("exec fencelock run job --ttl 5s -- sh rw.sh x echo entered");
        wait_for_stderr(&mut writer, "waiting for lock `job`");
        killed.signal(Signal::KILL);
        let ended = finish(&mut writer);
        assert_eq!((ended.code, ended.stdout.as_str()), (0, "entered\n"), "{ended:?}");
        assert_eq!(group_members(gone), Vec::<u32>::new());
        assert_eq!(fixture.read("OVER"), "");
    }
}

#[test]
fn witnesses_detect_violations() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        for (first, second) in [
            ("sh slots.sh 2 2", "sh slots.sh 2 1"),
            ("sh rw.sh s", "sh rw.sh x"),
            ("sh rw.sh x", "sh rw.sh s"),
        ] {
            let script = format!("exec {first} sh -c '{second} true; echo $?'");
            let ended = finish(&mut fixture.shell(&script));
            // The inner script inherits the outer one's descriptors and opens its own.
            assert_eq!(ended.stdout, "99\n", "{first}, {second}: {ended:?}");
        }
    }
}
