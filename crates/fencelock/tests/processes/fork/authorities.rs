//! Tests when the system's certificate authorities are read, and that a child inherits them.
//!
//! `SSL_CERT_FILE` stands in for the system. A test removes that file to make any later read fail.

use std::{env, fs, io::Write, path::PathBuf, process::Command, thread};

use fencelock::{Client, Released};
use fencelock_testkit::{Authority, Postgres, RedisServer, eventually, in_own_process};
use tempfile::TempDir;

use super::child::fork;
use crate::support::{LONG_TIMEOUT, runtime, secs};

#[derive(Clone, Copy)]
enum Platform {
    Linux,
    Portable,
}

/// A system whose file of authorities does not exist yet.
struct System {
    file: PathBuf,
    /// The issuer of the servers' certificates.
    authority: Authority,
}

impl System {
    fn trust(&self, authority: &Authority) {
        fs::copy(authority.file(), &self.file).unwrap();
    }

    fn fail_reads(&self) {
        fs::remove_file(&self.file).unwrap();
    }

    fn redis(&self) -> RedisServer {
        RedisServer::builder().tls(&self.authority.issue(), None).start()
    }

    fn postgres(&self) -> Postgres {
        Postgres::builder().tls(&self.authority.issue()).start()
    }
}

fn on(platform: Platform, test: impl FnOnce(&System)) {
    in_own_process(|| {
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("system.pem");

        // SAFETY: this process runs only one test, which has not started a thread yet.
        unsafe {
            env::set_var("SSL_CERT_FILE", &file);
            env::remove_var("SSL_CERT_DIR");
            match platform {
                Platform::Linux => env::remove_var("TEST_FENCELOCK_PORTABLE"),
                Platform::Portable => env::set_var("TEST_FENCELOCK_PORTABLE", "1"),
            }
        }
        test(&System { file, authority: Authority::new() });
    });
}

fn postgres_url(server: &Postgres, query: &str) -> String {
    format!("postgres://postgres@localhost:{}/postgres?{query}", server.port())
}

fn build(url: &str) -> Client {
    Client::builder(url).request_timeout(secs(10)).connect_timeout(LONG_TIMEOUT).build().unwrap()
}

/// Takes a lock, and waits for it as well, which opens the connection for wake-ups.
fn assert_works(client: &Client) {
    runtime().block_on(async {
        let guard = client.mutex("job").lock().await.unwrap();
        let release = async {
            tokio::time::sleep(secs(1) / 4).await;
            guard.release().await
        };
        let wait = async { client.mutex("job").lock().await.unwrap().release().await };
        assert_eq!(tokio::join!(release, wait), (Released::Held, Released::Held));
    });
}

fn assert_untrusted(url: &str) {
    let error = runtime().block_on(build(url).mutex("job").try_lock()).unwrap_err();
    assert!(format!("{error:?}").contains("cert"), "{error:?}");
}

/// The parent builds a client but never connects, like the master of a preforking server.
fn assert_inherited(system: &System, url: &str) {
    system.trust(&system.authority);
    let client = build(url);
    system.fail_reads();

    fork(|| assert_works(&build(url))).join();
    assert_works(&client);
}

fn assert_reread(system: &System, url: &str) {
    system.trust(&Authority::new());
    let client = build(url);
    assert_untrusted(url);

    system.trust(&system.authority);
    assert_works(&client);
}

#[test]
fn child_inherits_them() {
    on(Platform::Portable, |system| assert_inherited(system, &system.redis().tls_url()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn child_and_other_stores_inherit_them_needs_extended_needs_postgres() {
    on(Platform::Portable, |system| {
        assert_inherited(system, &postgres_url(&system.postgres(), "sslrootcert=system"));
        assert_works(&build(&system.redis().tls_url()));
    });
}

#[test]
#[ignore = "slow"]
fn child_inherits_them_with_sentinel_needs_extended() {
    on(Platform::Portable, |system| {
        let certificate = system.authority.issue();
        let tls = || {
            RedisServer::builder()
                .tls(&certificate, Some(&system.authority))
                .config("tls-replication", "yes")
        };
        let primary = tls().start();
        let watch = format!("monitor main 127.0.0.1 {} 1", primary.tls_port());
        let sentinel = tls().sentinel().config("sentinel", &watch).start();
        eventually(secs(60), "the Sentinel reaches the primary", || {
            let state = format!("{:?}", sentinel.cli(&["SENTINEL", "MASTER", "main"]));
            !state.contains("disconnected") && !state.contains("s_down")
        });

        let (cert, key) = (certificate.certificate.display(), certificate.key.display());
        let at = format!("rediss+sentinel://localhost:{}/main", sentinel.tls_port());
        assert_inherited(system, &format!("{at}?cert={cert}&key={key}"));
    });
}

#[test]
#[ignore = "slow"]
fn child_inherits_them_with_cluster_needs_extended() {
    on(Platform::Portable, |system| {
        let certificate = system.authority.issue();
        let server = RedisServer::builder()
            .tls(&certificate, Some(&system.authority))
            .config("cluster-enabled", "yes")
            .config("tls-cluster", "yes")
            .start();
        let _ = server.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
        eventually(secs(60), "all slots are served", || {
            format!("{:?}", server.cli(&["CLUSTER", "INFO"])).contains("cluster_state:ok")
        });

        let (cert, key) = (certificate.certificate.display(), certificate.key.display());
        let at = format!("rediss+cluster://localhost:{}/", server.tls_port());
        assert_inherited(system, &format!("{at}?cert={cert}&key={key}"));
    });
}

#[test]
#[ignore = "slow"]
fn child_reads_them_if_its_parent_has_not_needs_extended() {
    on(Platform::Portable, |system| {
        let server = system.redis();
        fork(|| assert_inherited(system, &server.tls_url())).join();
    });
}

#[test]
#[ignore = "slow"]
fn forks_and_other_threads_wait_for_the_first_read_needs_extended() {
    on(Platform::Portable, |system| {
        let server = system.redis();
        let url = server.tls_url();
        let pem = fs::read(system.authority.file()).unwrap();
        assert!(Command::new("mkfifo").arg(&system.file).status().unwrap().success());

        thread::scope(|scope| {
            scope.spawn(|| build(&url));
            // The pipe opens when the read begins, and the read lasts until the pipe is closed.
            let mut pipe = fs::File::options().write(true).open(&system.file).unwrap();
            system.fail_reads();

            for _ in 0..4 {
                scope.spawn(|| build(&url));
            }
            scope.spawn(move || {
                thread::sleep(secs(1));
                pipe.write_all(&pem).unwrap();
            });
            // This child starts no thread, because these may be ending as it is forked.
            fork(|| assert!(!fencelock_store::authorities::system(Vec::<Vec<u8>>::new).is_empty()))
                .join();
        });
    });
}

#[test]
#[ignore = "slow"]
fn failed_or_empty_read_is_repeated_needs_extended() {
    on(Platform::Portable, |system| {
        let server = system.redis();
        let error = Client::builder(server.tls_url()).build().unwrap_err();
        assert!(format!("{error:?}").contains("cannot read the system's CA"), "{error:?}");

        fs::write(&system.file, "").unwrap();
        assert_untrusted(&server.tls_url());

        assert_inherited(system, &server.tls_url());
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn only_a_successful_read_for_sslrootcert_system_is_kept_needs_extended_needs_postgres() {
    on(Platform::Portable, |system| {
        let server = system.postgres();
        let url = postgres_url(&server, "sslrootcert=system");
        assert_untrusted(&url);

        // A read would cache this authority, and so fail the last step.
        system.trust(&Authority::new());
        let private = format!("sslrootcert={}", system.authority.file().display());
        for query in ["sslmode=allow", "sslmode=prefer", "sslmode=require", &private] {
            assert_works(&build(&postgres_url(&server, query)));
        }

        assert_inherited(system, &url);
    });
}

#[test]
#[ignore = "slow"]
fn private_file_replaces_them_and_is_reread_needs_extended() {
    on(Platform::Portable, |system| {
        let server = system.redis();
        assert_inherited(system, &server.tls_url());
        assert_reread(system, &format!("{}?ca={}", server.tls_url(), system.file.display()));
    });
}

#[test]
#[ignore = "slow"]
fn unverified_connection_does_not_read_them_needs_extended() {
    on(Platform::Linux, |system| {
        let server = system.redis();
        for query in ["danger_accept_invalid_certificates=true", "ssl_cert_reqs=none"] {
            assert_works(&build(&format!("{}?{query}", server.tls_url())));
        }
    });
}

#[test]
#[ignore = "slow"]
fn new_authority_needs_no_restart_on_linux_needs_extended() {
    on(Platform::Linux, |system| assert_reread(system, &system.redis().tls_url()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn new_authority_needs_no_restart_on_linux_needs_extended_needs_postgres() {
    on(Platform::Linux, |system| {
        assert_reread(system, &postgres_url(&system.postgres(), "sslrootcert=system"));
    });
}
