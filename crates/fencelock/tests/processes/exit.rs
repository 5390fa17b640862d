//! Tests which locks a process frees when it exits. Each test runs itself again as the holder.

use std::{
    env,
    process::{self, Command},
    sync::OnceLock,
    thread,
    time::Duration,
};

use fencelock::{admin::IfUsed, blocking};
use fencelock_testkit::{Process, Proxy, RedisServer};

const STORE: &str = "FENCELOCK_TEST_EXIT_STORE";
/// No lease expires during a test.
const TTL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(60);

fn connect(urls: &str) -> blocking::Client {
    if !urls.contains(' ') {
        return fencelock::Client::builder(urls).request_timeout(TIMEOUT).build_blocking().unwrap();
    }
    let quorum = fencelock::Client::quorum_builder(urls.split(' ')).max_ttl(TTL);
    let quorum = quorum.node_timeout(TIMEOUT).request_timeout(TIMEOUT);
    blocking::Client::new(quorum.build().unwrap()).unwrap()
}

/// Returns a client that is never dropped if this process is the holder.
fn holder() -> Option<&'static blocking::Client> {
    static LOCKS: OnceLock<blocking::Client> = OnceLock::new();
    env::var(STORE).ok().map(|urls| LOCKS.get_or_init(|| connect(&urls)))
}

/// Runs the calling test as the holder, until its process has exited.
fn run_holder(urls: &str) {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap()]).env(STORE, urls);
    let finished = Process::spawn(command).wait_within(TIMEOUT);
    assert!(finished.status.success(), "{finished:?}");
}

fn held(urls: &str) -> Vec<String> {
    connect(urls).list("").unwrap().iter().map(|(name, _)| name.to_string()).collect()
}

/// Starts a proxy with a round trip of 150 ms, so that no release wins a race with the exit.
fn distant(server: &RedisServer) -> Proxy {
    let proxy = Proxy::start(server);
    proxy.delay_requests(Duration::from_millis(150));
    proxy
}

#[test]
fn dropped_guards_of_every_primitive_are_released() {
    if let Some(locks) = holder() {
        let _mutex = locks.mutex("mutex").ttl(TTL).lock().unwrap();
        let _reader = locks.rwlock("rwlock").ttl(TTL).read().unwrap();
        let _permit = locks.semaphore("semaphore", 2).ttl(TTL).acquire().unwrap();
        let _hold = locks.reentrant("reentrant", "me").ttl(TTL).lock().unwrap();
        let _leader = locks.election("election").ttl(TTL).campaign("").unwrap();
        std::mem::forget(locks.mutex("kept").ttl(TTL).lock().unwrap());
        return;
    }
    let server = RedisServer::start();
    run_holder(&distant(&server).url());
    assert_eq!(held(&server.url()), ["kept"]);
}

#[test]
fn guards_of_a_temporary_client_and_a_stopped_runtime_are_released() {
    if let Ok(url) = env::var(STORE) {
        let _guard = connect(&url).mutex("temporary").ttl(TTL).lock().unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let job = connect(&url).as_async().mutex("task").ttl(TTL);
        let guard = runtime.block_on(job.lock()).unwrap();
        runtime.spawn(async move { guard.lost().await });
        return;
    }
    let server = RedisServer::start();
    run_holder(&distant(&server).url());
    assert_eq!(held(&server.url()), [""; 0]);
}

#[test]
fn process_exit_releases_only_dropped_guards() {
    if let Some(locks) = holder() {
        let _guard = locks.mutex("guard").ttl(TTL).lock().unwrap();
        let _never = locks.mutex("work").ttl(TTL).run(|_| {
            drop(locks.mutex("dropped").ttl(TTL).lock().unwrap());
            process::exit(0)
        });
    }
    let server = RedisServer::start();
    run_holder(&distant(&server).url());
    assert_eq!(held(&server.url()), ["guard", "work"]);
}

#[test]
fn work_that_ends_after_close_is_released() {
    if let Some(locks) = holder() {
        let ended = locks.mutex("job").ttl(TTL).run(|_| locks.clone().close());
        return assert!(ended.unwrap_err().is_lost());
    }
    let server = RedisServer::start();
    run_holder(&distant(&server).url());
    assert_eq!(held(&server.url()), [""; 0]);
}

#[test]
fn thousands_of_dropped_guards_are_released() {
    if let Some(locks) = holder() {
        let lock = |number| locks.mutex(format!("job:{number}")).ttl(TTL).lock().unwrap();
        return drop((0..2_000).map(lock).collect::<Vec<_>>());
    }
    let server = RedisServer::start();
    run_holder(&server.url());
    assert_eq!(held(&server.url()), [""; 0]);
}

#[test]
fn dropped_guard_is_released_on_a_quorum() {
    if let Some(locks) = holder() {
        return drop(locks.mutex("job").ttl(TTL).lock().unwrap());
    }
    let servers = [(); 3].map(|()| RedisServer::start());
    for server in &servers {
        let initialise = fencelock::Client::builder(server.url()).initialise(TTL, IfUsed::Accept);
        fencelock::store::rt::block_on(initialise).unwrap();
    }
    let proxies = servers.each_ref().map(distant);
    run_holder(&proxies.each_ref().map(Proxy::url).join(" "));
    assert_eq!(held(&servers.each_ref().map(RedisServer::url).join(" ")), [""; 0]);
}

#[test]
fn silent_store_does_not_prevent_the_exit() {
    if let Ok(address) = env::var(STORE) {
        // The proxy's threads run until the process has exited.
        let proxy = Box::leak(Box::new(Proxy::start_for_addr(&address)));
        let guard = connect(&proxy.url()).mutex("job").ttl(TTL).lock().unwrap();
        proxy.blackhole();
        return drop(guard);
    }
    let server = RedisServer::start();
    run_holder(&server.addr());
    assert_eq!(held(&server.url()), ["job"]);
}
