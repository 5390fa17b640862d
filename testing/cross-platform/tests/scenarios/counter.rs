//! Windows and Linux clients increment one counter. The driver's `counter` module explains why a
//! lock that fails to exclude them loses an update in every round.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
};

use fencelock_testkit::{Authority, Postgres, Process, RedisCluster, RedisServer, Replicated};

use crate::{
    listener::Listener,
    programs::{
        LIMIT, built, linux_driver, start_fencelock, succeed, windows_driver, wine, with_store,
    },
};

const ROUNDS: usize = 25;

/// A program, and the number of workers in it.
struct Client {
    command: Command,
    workers: usize,
}

fn rust(mut driver: Command) -> Client {
    driver.arg("count");
    Client { command: driver, workers: 1 }
}

fn python(store: &str, style: &str) -> Client {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/counter.py");
    let mut command = with_store(wine(built("WINDOWS_PYTHON")), store);
    command.args([script, style]).env("PYTHONPATH", built("WINDOWS_PACKAGE"));
    Client { command, workers: 2 }
}

/// Returns two Rust clients for each system.
fn rust_clients(store: &str) -> Vec<Client> {
    let drivers = [windows_driver, windows_driver, linux_driver, linux_driver];
    drivers.map(|driver| rust(driver(store))).into()
}

fn python_beside_rust(store: &str) -> Vec<Client> {
    vec![
        python(store, "threads"),
        python(store, "asyncio"),
        rust(windows_driver(store)),
        rust(linux_driver(store)),
    ]
}

/// Returns a Linux client, and a Windows one for each spelling of the path at the end of the URL.
fn clients_that_trust(url: &str, authority: &Path) -> Vec<Client> {
    let path = authority.to_str().unwrap();
    vec![
        rust(linux_driver(&format!("{url}{path}"))),
        rust(windows_driver(&format!("{url}Z:{path}"))),
        rust(windows_driver(&format!("{url}Z:{}", path.replace('/', r"\")))),
    ]
}

/// Runs the clients, and returns how many of their updates the counter lacks.
fn lost_updates(clients: Vec<Client>) -> usize {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("counter");
    fs::write(&file, "0").unwrap();

    let listener = Listener::new();
    let workers: usize = clients.iter().map(|client| client.workers).sum();
    let mut processes = Vec::new();
    for Client { mut command, .. } in clients {
        command.arg(&file).arg(listener.address()).arg(ROUNDS.to_string());
        processes.push(Process::spawn(command));
    }

    // If a worker fails, closing the connections ends the others, and their output says why.
    let connections: Vec<_> = (0..workers).map_while(|_| listener.accept(&mut processes)).collect();
    let has_met =
        connections.len() == workers && (0..2 * ROUNDS).all(|_| meet(&connections).is_ok());
    drop((connections, listener));

    let endings: Vec<_> = processes.iter_mut().map(|process| process.wait_within(LIMIT)).collect();
    assert!(endings.iter().all(|ending| ending.status.success()), "{endings:#?}");
    assert!(has_met, "{endings:#?}");

    let count: usize = fs::read_to_string(&file).unwrap().parse().unwrap();
    workers * ROUNDS - count
}

/// Waits for a byte from every worker, and then lets them all continue.
fn meet(workers: &[TcpStream]) -> io::Result<()> {
    for mut worker in workers {
        worker.read_exact(&mut [0])?;
    }
    for mut worker in workers {
        worker.write_all(b".")?;
    }
    Ok(())
}

/// `memory:` is private to each client, so nothing excludes the others.
#[test]
#[ignore = "needs Wine"]
fn control_without_a_shared_lock_loses_updates() {
    let lost = lost_updates(rust_clients("memory:"));

    println!("the control lost {lost} of {} updates", 4 * ROUNDS);
    assert_eq!(lost, 3 * ROUNDS);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_on_redis() {
    let server = RedisServer::start();

    assert_eq!(lost_updates(rust_clients(&server.url())), 0);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_on_sentinel() {
    // With short timers, a busy machine could cause a failover.
    let service = Replicated::start_with(1, 3, false, |server| server);

    assert_eq!(lost_updates(rust_clients(&service.url())), 0);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_on_a_cluster() {
    let cluster = RedisCluster::start();

    assert_eq!(lost_updates(rust_clients(&cluster.url())), 0);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_on_a_quorum() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let store = servers.each_ref().map(RedisServer::url).join(" ");
    succeed(&mut start_fencelock(&store, "init"));

    assert_eq!(lost_updates(rust_clients(&store)), 0);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_on_postgres() {
    let server = Postgres::start();

    assert_eq!(lost_updates(rust_clients(&server.url())), 0);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_in_the_dialect_of_redis_py() {
    // This user can reach only the dialect's key, and not the native one.
    let server = RedisServer::builder().acl_user("app", "on >secret ~counter +@all").start();
    let mut clients = rust_clients(&server.url_as("app", "secret"));
    for client in &mut clients {
        client.command.env("FENCELOCK_DIALECT", "redis-py");
    }

    assert_eq!(lost_updates(clients), 0);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_on_redis_with_tls() {
    let authority = Authority::new();
    let server = RedisServer::builder().tls(&authority.issue(), None).start();
    let url = format!("{}?ca=", server.tls_url());

    assert_eq!(lost_updates(clients_that_trust(&url, &authority.file())), 0);
}

#[test]
#[ignore = "needs Wine"]
fn no_update_is_lost_on_postgres_with_tls() {
    let authority = Authority::new();
    let server = Postgres::builder().tls(&authority.issue()).start();
    let url = format!("{}?sslmode=verify-full&sslrootcert=", server.url());

    assert_eq!(lost_updates(clients_that_trust(&url, &authority.file())), 0);
}

#[test]
#[ignore = "needs Wine"]
fn python_loses_no_update_on_redis() {
    let server = RedisServer::start();

    assert_eq!(lost_updates(python_beside_rust(&server.url())), 0);
}

#[test]
#[ignore = "needs Wine"]
fn python_loses_no_update_on_postgres() {
    let server = Postgres::start();

    assert_eq!(lost_updates(python_beside_rust(&server.url())), 0);
}
