//! Tests servers that lack commands, as managed services and proxies do.
//!
//! Most tests restrict a real server with an ACL or `rename-command`. A scripted stand-in covers
//! newer commands and a server that never caches scripts, but shows only what the client sends.
//! `.ci/run` also runs this module on the newer servers from `testing/servers`.

use std::{process::Command, time::Duration};

use crate::support::{
    DIALECTS, Subscriber, acquire, inspect, queued_request, release, renew, soon, store_at, take,
    token,
};
use fencelock_core::{Acquired, Released};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{FakeServer, Process, RedisServer, Reply, eventually, port::ReservedPort};
use redis::Value;

/// Acquires, renews, inspects and releases a lock, with a waiter if the store has queues.
async fn run_lifecycle(store: &RedisStore) {
    let holder = token();
    let _ = take(store, "k", holder).await;
    assert!(renew(store, "k", holder).await.expect("it answers").remaining().is_some());
    assert!(matches!(
        acquire(store, "k", token()).await.expect("it answers").answer,
        Acquired::Busy(_)
    ));
    assert!(matches!(inspect(store, "k").await, fencelock_core::Inspection::Held(_)));
    let by = soon(store);
    let listed = store.list(&fencelock_core::ListRequest::new(""), by).await.expect("it answers");
    assert_eq!(listed.answer.locks.len(), 1);
    if !store.capabilities().queue {
        assert_eq!(release(store, "k", holder).await.expect("it answers"), Released::Held);
        return;
    }
    let (subscriber, subscription) = Subscriber::listen(store).await;
    let waiter = queued_request("k", Some(subscription.listener));
    let _ = store.acquire(&waiter, soon(store)).await.expect("it answers");
    assert_eq!(release(store, "k", holder).await.expect("it answers"), Released::Held);
    assert!(subscriber.received().iter().any(|wakeup| wakeup.token() == waiter.token));
    assert_eq!(release(store, "k", waiter.token).await.expect("it answers"), Released::Held);
}

/// Returns the server's compare-and-delete command, if it has one.
fn compare_and_delete_command(server: &RedisServer) -> Option<&'static str> {
    let knows = |name| {
        let info = server.cli(&["COMMAND", "INFO", name]);
        !matches!(&info, Value::Array(found) if found.first() == Some(&Value::Nil))
    };
    ["DELEX", "DELIFEQ"].into_iter().find(|name| knows(name))
}

/// Commands that managed services rename or disable.
const RENAMED: &[&str] = &[
    "SELECT", "CONFIG", "WAIT", "CLIENT", "SCRIPT", "FUNCTION", "FCALL", "MULTI", "DEBUG", "KEYS",
    "MONITOR", "SLOWLOG", "ACL", "SAVE", "SHUTDOWN", "ROLE", "OBJECT",
];

#[tokio::test]
async fn what_rented_servers_leave_out_is_not_needed() {
    let builder = RENAMED.iter().fold(RedisServer::builder(), |builder, command| {
        builder.config("rename-command", &format!("{command} \"\""))
    });
    // INFO can't be renamed, or this bench would not know that its server has started.
    let server = builder.acl_user("app", "on >p ~* &* +@all -info").start();
    assert!(server.try_cli(&["CONFIG", "GET", "save"]).is_err(), "it is not renamed");
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        run_lifecycle(&store_at(&server.url_as("app", "p"), dialect)).await;
        server.cli(&["FLUSHALL"]);
        run_lifecycle(&store_at(&server.unix_url(), dialect)).await;
    }
    // Only another database than the first has to be asked for.
    let store = store_at(&server.url_with_db(1), Dialect::Native);
    let error = acquire(&store, "k", token()).await.expect_err("there is one database");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
    assert!(error.to_string().contains("database"), "{error}");
}

#[tokio::test]
async fn nothing_that_may_be_missing_is_sent() {
    for dialect in DIALECTS {
        let server = RedisServer::start();
        let monitor = server.monitor();
        run_lifecycle(&store_at(&server.url(), dialect)).await;
        let names: Vec<_> = monitor.take().iter().map(fencelock_testkit::Seen::name).collect();
        assert!(names.iter().any(|name| name == "EVAL"), "{names:?}");
        for renamed in RENAMED.iter().filter(|name| **name != "CLIENT") {
            assert!(!names.iter().any(|name| name == renamed), "{dialect}: {renamed}");
        }
        // Nobody asks a server that does not say that it has it.
        let has = compare_and_delete_command(&server);
        let sent = names.iter().find(|name| name.starts_with("DEL") && *name != "DEL");
        let expected = has.filter(|_| dialect == Dialect::Plain);
        assert_eq!(sent.map(String::as_str), expected, "{names:?}");
    }
}

#[tokio::test]
async fn a_server_that_does_not_know_the_greeting_is_refused_with_a_sentence() {
    // What twemproxy and envoy do not pass on, a server can be made not to know.
    let server =
        RedisServer::builder().config("rename-command", "HELLO \"\"").password("hunter2").start();
    for dialect in DIALECTS {
        let store = store_at(&server.url(), dialect);
        let error = acquire(&store, "k", token()).await.expect_err("it has no RESP3");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
        assert!(error.to_string().contains("rather than through a proxy"), "{error}");
        assert!(!crate::support::error_chain(&error).contains("hunter2"), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "needs twemproxy"]
async fn a_twemproxy_in_front_is_refused_with_a_sentence_needs_twemproxy() {
    let path = format!("{}:/usr/sbin", std::env::var("PATH").expect("there is one"));
    let program = std::env::split_paths(&path)
        .map(|folder| folder.join("nutcracker"))
        .find(|program| program.exists())
        .expect("twemproxy must be installed");
    let server = RedisServer::start();
    let folder = tempfile::tempdir().expect("a folder");
    let (settings, socket) = (folder.path().join("settings"), folder.path().join("socket"));
    let (listen, to) = (socket.display(), server.addr());
    let pool = format!("pool:\n  listen: {listen}\n  redis: true\n  servers:\n    - {to}:1\n");
    std::fs::write(&settings, pool).expect("a file");
    let statistics = ReservedPort::draw();
    let mut command = Command::new(program);
    command.args(["-s", &statistics.port().to_string(), "-c"]).arg(settings);
    // Only root can write the default log and pid files.
    command.current_dir(folder.path()).args(["-a", "127.0.0.1", "-o", "log", "-p", "pid"]);
    let _proxy = Process::spawn(command);
    eventually(Duration::from_secs(10), "twemproxy listens", || {
        std::os::unix::net::UnixStream::connect(&socket).is_ok()
    });
    for dialect in DIALECTS {
        let store = store_at(&format!("redis+unix://{listen}"), dialect);
        let error = acquire(&store, "k", token()).await.expect_err("it has no RESP3");
        assert_eq!(error.outcome(), Outcome::NotDone);
        assert!(error.to_string().contains("connect directly to the server"), "{error}");
    }
}

#[tokio::test]
async fn what_was_found_out_of_a_server_is_found_out_anew_after_a_reconnect() {
    let server = RedisServer::builder().acl_user("app", "on >p ~* &* +@all -evalsha").start();
    let store = store_at(&server.url_as("app", "p"), Dialect::Native);
    let sent = |monitor: &fencelock_testkit::Monitor| {
        let seen = monitor.take();
        let top =
            seen.iter().filter(|seen| !seen.is_from_script() && seen.name().starts_with("EVAL"));
        top.map(fencelock_testkit::Seen::name).collect::<Vec<_>>()
    };
    for _ in 0..3 {
        let _ = inspect(&store, "k").await;
    }
    let monitor = server.monitor();
    let _ = inspect(&store, "k").await;
    assert_eq!(sent(&monitor), ["EVAL"], "EVALSHA is not tried again and again");
    server.cli(&["ACL", "SETUSER", "app", "+evalsha"]);
    server.cli(&["CLIENT", "KILL", "USER", "app"]);
    for _ in 0..2 {
        let _ = inspect(&store, "k").await;
    }
    assert_eq!(sent(&monitor), ["EVALSHA"; 2], "a new connection is another chance");
    // The other way round: what a server knew may be lost where EVAL is allowed again.
    server.cli(&["ACL", "SETUSER", "app", "-eval"]);
    server.cli(&["CLIENT", "KILL", "USER", "app"]);
    let _ = inspect(&store, "k").await;
    server.cli(&["ACL", "SETUSER", "app", "+eval"]);
    server.cli(&["SCRIPT", "FLUSH"]);
    server.cli(&["CLIENT", "KILL", "USER", "app"]);
    let _ = inspect(&store, "k").await;
}

/// Starts a stand-in that identifies as the given server and reports every release as held.
fn fake_server(
    info: &'static str,
    other: impl Fn(&[Vec<u8>]) -> Reply + Send + Sync + 'static,
) -> FakeServer {
    FakeServer::start(move |args| match args[0].as_slice() {
        b"INFO" => Reply::bulk(info),
        b"EVAL" | b"EVALSHA" => match other(args) {
            Reply::Usual => Reply::bulk("h"),
            reply => reply,
        },
        _ => other(args),
    })
}

/// What was sent besides the set-up of connections, by name.
fn sent(server: &FakeServer) -> Vec<String> {
    let requests = server.take_requests().into_iter();
    let names = requests.map(|args| String::from_utf8_lossy(&args[0]).into_owned());
    names.filter(|name| !["HELLO", "CLIENT", "INFO"].contains(&name.as_str())).collect()
}

#[tokio::test]
async fn a_server_that_forgets_each_script_is_given_the_text_each_time() {
    let server = fake_server("redis_version:7.2.0\r\n", |args| match args[0].as_slice() {
        b"EVALSHA" => Reply::error("NOSCRIPT No matching script. Please use EVAL."),
        _ => Reply::Usual,
    });
    let store = store_at(&server.url(), Dialect::Plain);
    for _ in 0..4 {
        assert_eq!(release(&store, "k", token()).await.expect("it answers"), Released::Held);
        assert!(sent(&server).len() <= 2);
    }
}

#[tokio::test]
async fn a_server_that_compares_and_deletes_by_itself_is_asked_to() {
    for (info, command) in [
        ("redis_version:8.4.0\r\n", "DELEX"),
        ("redis_version:7.2.4\r\nvalkey_version:9.0.1\r\n", "DELIFEQ"),
    ] {
        let held = token();
        let secret = String::from_utf8(held.to_hex().to_vec()).expect("digits");
        let server = fake_server(info, move |args| {
            let words: Vec<_> = args.iter().map(|word| String::from_utf8_lossy(word)).collect();
            match (&*words[0], &words[1..]) {
                ("DELEX", [_, condition, value]) if condition == "IFEQ" => {
                    Reply::Int(i64::from(*value == secret))
                }
                ("DELIFEQ", [_, value]) => Reply::Int(i64::from(*value == secret)),
                // The script looks at what is there now.
                ("EVAL" | "EVALSHA", _) => Reply::bulk("t"),
                _ => Reply::Usual,
            }
        });
        let store = store_at(&server.url(), Dialect::Plain);
        store.connect(soon(&store)).await.map(drop).expect_err("an odd answer, after the greeting");
        let _ = sent(&server);
        assert_eq!(release(&store, "k", held).await.expect("it answers"), Released::Held);
        assert_eq!(sent(&server), [command]);
        // What is not deleted is looked at by the script, which tells gone from taken.
        assert_eq!(release(&store, "k", token()).await.expect("it answers"), Released::Taken);
        let after = sent(&server);
        assert_eq!((after.len(), &after[0][..]), (2, command), "{after:?}");
    }
}

#[tokio::test]
async fn a_server_that_refuses_the_command_it_should_have_is_not_asked_again() {
    for refusal in [
        "ERR unknown command 'DELEX', with args beginning with: 'k' 'IFEQ' ",
        "NOPERM User app has no permissions to run the 'delex' command",
    ] {
        let server = fake_server("redis_version:8.4.0\r\n", move |args| match args[0].as_slice() {
            b"DELEX" => Reply::error(refusal),
            _ => Reply::Usual,
        });
        let store = store_at(&server.url(), Dialect::Plain);
        store.connect(soon(&store)).await.map(drop).expect_err("an odd answer, after the greeting");
        let _ = sent(&server);
        for first in ["DELEX", "EVAL"] {
            assert_eq!(release(&store, "k", token()).await.expect("it answers"), Released::Held);
            let names = sent(&server);
            assert!(names[0].starts_with(first), "{names:?}");
        }
    }
    // Another type at the key: only the script can say which.
    let server = fake_server("redis_version:8.4.0\r\n", |args| match args[0].as_slice() {
        b"DELEX" => {
            Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value")
        }
        b"EVAL" | b"EVALSHA" => Reply::bulk("t"),
        _ => Reply::Usual,
    });
    let store = store_at(&server.url(), Dialect::Plain);
    store.connect(soon(&store)).await.map(drop).expect_err("an odd answer, after the greeting");
    for _ in 0..2 {
        let _ = sent(&server);
        assert_eq!(release(&store, "k", token()).await.expect("it answers"), Released::Taken);
        assert_eq!(sent(&server)[0], "DELEX");
    }
}
