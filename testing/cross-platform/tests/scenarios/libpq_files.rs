//! libpq's files are found in the user's `AppData\Roaming\postgresql`, although `APPDATA` is unset.

use std::{fs, path::PathBuf};

use fencelock_testkit::{Authority, Postgres, Process};
use tempfile::TempDir;

use crate::programs::{Driver, succeed, windows_driver, wine};

/// A Windows user for one test, whose files no other program reads.
struct User {
    profile: TempDir,
}

impl User {
    fn new() -> Self {
        let mut command = wine("winepath.exe");
        command.args(["--unix", r"C:\users"]);
        let profiles = succeed(&mut Process::spawn(command));

        let profile = tempfile::Builder::new().prefix("user").tempdir_in(profiles.trim()).unwrap();
        let user = Self { profile };
        fs::create_dir_all(user.folder()).unwrap();
        user
    }

    fn folder(&self) -> PathBuf {
        self.profile.path().join("AppData/Roaming/postgresql")
    }

    /// Returns the outcome of `try_lock`.
    fn try_lock(&self, store: &str) -> String {
        // Wine takes the name of the user, and so that of the profile, from this variable.
        let mut command = windows_driver(store);
        command.env("USER", self.profile.path().file_name().unwrap());

        let mut driver = Driver::spawn(command, "try-without-appdata");
        assert_eq!(driver.fact("appdata"), "None");
        driver.fact("outcome")
    }
}

#[test]
#[ignore = "needs Wine"]
fn root_certificate_makes_sslmode_require_verify_the_server() {
    let authority = Authority::new();
    let server = Postgres::builder().tls(&authority.issue()).start();
    let store = format!("{}?sslmode=require", server.url());
    let user = User::new();
    let root = user.folder().join("root.crt");

    let without_a_root = user.try_lock(&store);
    fs::copy(Authority::new().file(), &root).unwrap();
    let with_another_root = user.try_lock(&store);
    fs::copy(authority.file(), &root).unwrap();
    let with_its_root = user.try_lock(&store);

    assert_eq!(without_a_root, "granted");
    assert!(with_another_root.contains("cannot be verified"), "{with_another_root}");
    assert_eq!(with_its_root, "granted");
}

#[test]
#[ignore = "needs Wine"]
fn password_file_is_read() {
    let server = Postgres::builder().hba("host all app samehost scram-sha-256").start();
    server.sql("CREATE ROLE app LOGIN SUPERUSER PASSWORD 'secret'");
    let store = server.url().replace("postgres@", "app@");
    let user = User::new();

    let without_the_file = user.try_lock(&store);
    fs::write(user.folder().join("pgpass.conf"), "127.0.0.1:*:postgres:app:secret\r\n").unwrap();
    let with_the_file = user.try_lock(&store);

    assert!(without_the_file.starts_with("try_lock failed with Denied"), "{without_the_file}");
    assert_eq!(with_the_file, "granted");
}
