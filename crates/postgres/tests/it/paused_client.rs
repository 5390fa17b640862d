//! Tests a client that stops between the two round trips of a transaction.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::Duration,
};

use fencelock_core::{Inspection, Released};
use fencelock_store::{Store, rt};
use fencelock_testkit::{PgBouncer, Postgres, Proxy};

use crate::support::{PATIENCE, inspect, release, request, soon, store, take, warm_up};

/// Forwards one connection to `port`, and holds its first write of rows until `resume` is dropped.
///
/// To the server, this is a client that was paused after it had locked its rows.
fn pausing_proxy(port: u16, paused: mpsc::Sender<()>, resume: mpsc::Receiver<()>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own_port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        let mut server = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let (mut replies, mut to_client) =
            (server.try_clone().unwrap(), client.try_clone().unwrap());
        let mut buffer = [0; 16_384];
        let forward = thread::spawn(move || {
            let _ = std::io::copy(&mut replies, &mut to_client);
            let _ = to_client.shutdown(Shutdown::Both);
        });
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            if String::from_utf8_lossy(&buffer[..length]).contains("excluded.holder") {
                let _ = paused.send(());
                let _ = resume.recv();
            }
            let _ = server.write_all(&buffer[..length]);
        }
        let _ = server.shutdown(Shutdown::Both);
        forward.join().unwrap();
    });
    own_port
}

async fn assert_overtaken(server: &Postgres, port: u16) {
    let other = store(&server.url());
    assert_eq!(release(&other, "job", take(&other, "job").await.0).await, Released::Held);
    let ((paused, is_paused), (resume, resumed)) = (mpsc::channel(), mpsc::channel());
    let port = pausing_proxy(port, paused, resumed);
    let slow = store(&format!("postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable"));
    let request = request("job");
    let mut call = slow.acquire(&request, soon(&slow));
    assert!(rt::once(std::pin::Pin::new(&mut call)).await.is_none());
    is_paused.recv_timeout(PATIENCE).unwrap();

    let (_, grant) = take(&other, "job").await;
    assert!(server.log().contains("idle-in-transaction timeout"));
    drop(resume);
    assert!(call.await.unwrap_err().is_transient());
    let Inspection::Held(holder) = inspect(&other, "job").await else { panic!("the lock is free") };
    assert_eq!(holder.fencing_token, grant.fence.token());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn its_rows_are_freed_and_its_write_is_lost_needs_postgres() {
    let server = Postgres::start();
    assert_overtaken(&server, server.port()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slow_start_does_not_prolong_the_idle_timeout_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let _ = take(&store(&server.url()), "first").await;
    let proxy = Proxy::before_stream(server.port());
    proxy.delay_replies(Duration::from_millis(200));
    let query = "sslmode=disable&connect_timeout=60";
    let store = store(&format!("postgres://postgres@{}/postgres?{query}", proxy.addr()));
    let _ = inspect(&store, "job").await;
    proxy.heal();
    warm_up(&store).await;
    let log = server.log();
    let (_, last) = log.rsplit_once("idle_in_transaction_session_timeout = ").unwrap();
    assert_eq!(last.split([';', '\n']).next(), Some("500"));
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn its_rows_are_freed_and_its_write_is_lost_needs_pgbouncer() {
    let server = Postgres::start();
    assert_overtaken(&server, PgBouncer::start(&server).port()).await;
}
