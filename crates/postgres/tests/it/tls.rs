//! Each `sslmode`, client certificates and channel binding. Where the outcomes should agree, the
//! tests also run `psql`.

use std::{fs, path::Path, process::Command, time::Duration};

use fencelock_store::StoreErrorKind::{Config, Denied};
use fencelock_testkit::{Authority, Certificate, Postgres, Process};

use crate::connecting::{assert_fails, builder, connect, session};

/// Checks whether Fencelock and `psql` use TLS (`t`), do without it (`f`) or fail (`-`).
async fn assert_like_psql(server: &Postgres, query: &str, expected: &str) {
    let url = format!("{}?{query}", server.url());
    let mut psql = Command::new(server.psql().get_program());
    psql.env_clear().env("HOME", server.socket_directory()).args(["-XAtw", "-d", &url, "-c"]);
    psql.arg("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()");
    let theirs = Process::spawn(psql).wait_within(Duration::from_secs(60));
    assert_eq!(theirs.stdout.lines().next().unwrap_or("-"), expected, "{query}: {}", theirs.stderr);
    if expected == "-" {
        let error = connect(&builder(&url).build().unwrap()).await.expect_err(query);
        assert!(!error.is_transient(), "{query}: {error:?}");
    } else {
        assert_eq!(session(server, builder(&url), "ssl").await, expected, "{query}");
    }
}

/// Checks the modes from `disable` to `verify-full`.
async fn assert_modes(server: &Postgres, query: &str, expected: &str) {
    let modes = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
    for (mode, expected) in modes.into_iter().zip(expected.split(' ')) {
        assert_like_psql(server, &format!("sslmode={mode}{query}"), expected).await;
    }
}

fn trusting(file: &Path) -> String {
    format!("&sslrootcert={}", file.display())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn modes_without_server_tls_needs_postgres() {
    assert_modes(&Postgres::start(), "", "f f f - - -").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn modes_verify_the_chain_and_name_needs_postgres() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let server = Postgres::builder().tls(&authority.issue()).start();
    let trusted = trusting(&authority.file());
    assert_modes(&server, "", "f f t t - -").await;
    assert_modes(&server, &trusted, "f f t t t t").await;
    assert_modes(&server, &trusting(&stranger.file()), "f f f - - -").await;
    let other_name = format!("{trusted}&host=other.invalid&hostaddr=127.0.0.1");
    assert_modes(&server, &other_name, "f f t t t -").await;

    let with = |query: &str| builder(&format!("{}?{query}", server.url()));
    assert_fails(with("sslrootcert=system"), Config, "sslrootcert").await;
    assert_fails(with("sslmode=require&sslrootcert=/missing.pem"), Config, "/missing.pem").await;
    assert_eq!(
        session(&server, with("ssl_max_protocol_version=TLSv1.2"), "version").await,
        "TLSv1.2"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn expired_certificate_is_rejected_needs_postgres() {
    let authority = Authority::new();
    let server = Postgres::builder().tls(&authority.issue_expired()).start();
    assert_modes(&server, &trusting(&authority.file()), "f f f - - -").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn allow_and_prefer_follow_pg_hba_needs_extended_needs_postgres() {
    let authority = Authority::new();
    let server = (Postgres::builder().tls(&authority.issue()))
        .hba("hostnossl all secure samehost reject")
        .hba("hostssl all plain samehost reject")
        .start();
    server.sql("CREATE ROLE secure LOGIN; CREATE ROLE plain LOGIN");
    assert_modes(&server, "&user=secure", "- t t t").await;
    assert_modes(&server, "&user=plain", "f f f -").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn channel_binding_needs_tls_and_scram_needs_extended_needs_postgres() {
    let authority = Authority::new();
    let server = Postgres::builder()
        .tls(&authority.issue())
        .hba("host all app samehost scram-sha-256")
        .start();
    server.sql("CREATE ROLE app LOGIN PASSWORD 'pw'");
    assert_modes(&server, "&channel_binding=require&user=app&password=pw", "- - t t").await;
    assert_modes(&server, "&channel_binding=require", "- - - -").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn builder_certificates_imply_verification_needs_postgres() {
    let authority = Authority::new();
    let server = (Postgres::builder().tls(&authority.issue()))
        .client_authority(&authority.file())
        .hba("hostssl all app samehost cert")
        .start();
    server.sql("CREATE ROLE app LOGIN");
    let (url, client) = (format!("{}?user=app", server.url()), authority.issue_for("app"));
    let read = |path: &Path| fs::read(path).unwrap();
    let trusting = |url: &str| builder(url).certificate_authority_pem(read(&authority.file()));

    let full = trusting(&url).client_certificate_pem(read(&client.certificate), read(&client.key));
    assert_eq!(session(&server, full, "client_dn").await, "/CN=app");
    assert_fails(trusting(&url), Denied, "client certificate").await;
    let mismatched = builder(&url).client_certificate(&client.certificate, authority.issue().key);
    assert_fails(mismatched, Config, "does not match").await;
    let other_name = format!("{url}&host=other.invalid&hostaddr=127.0.0.1");
    assert_fails(trusting(&other_name), Config, "host name").await;
    assert_eq!(trusting(&format!("{url}&sslmode=prefer")).build().unwrap_err().kind(), Config);
}

/// Runs `openssl` in `folder`.
fn openssl(folder: &Path, arguments: &str) {
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(folder).output();
    let output = output.expect("PostgreSQL's packages depend on openssl");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Such certificates have a common name but no alternative names, and may be of X.509 version 1.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn certificates_from_plain_openssl_work_needs_extended_needs_postgres() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let files = |name: &str| Certificate {
        certificate: folder.join(format!("{name}.crt")),
        key: folder.join(format!("{name}.key")),
    };
    let new = "req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1";
    openssl(folder, &format!("{new} -x509 -subj /CN=localhost -out root.crt -keyout root.key"));
    openssl(folder, &format!("{new} -subj /CN=app -out app.csr -keyout app.key"));
    openssl(
        folder,
        "x509 -req -in app.csr -CA root.crt -CAkey root.key -set_serial 2 -out app.crt",
    );
    let (root, app) = (files("root"), files("app"));

    let server = (Postgres::builder().tls(&root).client_authority(&root.certificate))
        .hba("hostssl all app samehost cert")
        .start();
    server.sql("CREATE ROLE app LOGIN");
    let trusted = trusting(&root.certificate);
    assert_modes(&server, &format!("{trusted}&host=localhost"), "f f t t t t").await;
    assert_like_psql(&server, &format!("sslmode=verify-full{trusted}"), "-").await;
    let (certificate, key) = (app.certificate.display(), app.key.display());
    assert_like_psql(&server, &format!("user=app&sslcert={certificate}&sslkey={key}"), "t").await;

    assert_modes(&Postgres::builder().tls(&app).start(), "", "f f t t").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn revoked_certificate_is_rejected_needs_postgres() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let new = "req -new -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1";
    openssl(folder, &format!("{new} -subj /CN=root -out root.crt -keyout root.key"));
    let leaf = "-CA root.crt -CAkey root.key -addext basicConstraints=CA:FALSE";
    openssl(folder, &format!("{new} {leaf} -subj /CN=db -out db.crt -keyout db.key"));
    let settings = "[ca]\ndefault_ca=c\n[c]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n";
    for (name, text) in [("ca.cnf", settings), ("index", ""), ("number", "01\n")] {
        fs::write(folder.join(name), text).unwrap();
    }
    let ca = "ca -config ca.cnf -cert root.crt -keyfile root.key";
    let certificate =
        Certificate { certificate: folder.join("db.crt"), key: folder.join("db.key") };
    let server = Postgres::builder().tls(&certificate).start();
    let query =
        format!("sslmode=verify-ca&sslrootcert={0}/root.crt&sslcrl={0}/root.crl", folder.display());

    openssl(folder, &format!("{ca} -gencrl -crldays 9 -out root.crl"));
    assert_like_psql(&server, &query, "t").await;
    openssl(folder, &format!("{ca} -revoke db.crt"));
    openssl(folder, &format!("{ca} -gencrl -crldays 9 -out root.crl"));
    assert_like_psql(&server, &query, "-").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_authority_may_have_a_byte_order_mark_needs_postgres() {
    let authority = Authority::new();
    let server = Postgres::builder().tls(&authority.issue()).start();
    let pem = ["\u{feff}".as_bytes(), &fs::read(authority.file()).unwrap()].concat();
    let trusting = builder(&server.url()).certificate_authority_pem(pem);
    assert_eq!(session(&server, trusting, "ssl").await, "t");
}
