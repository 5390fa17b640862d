//! A program that uses rustls's default provider, and Fencelock's stores without one.
//!
//! The provider is global, so the steps run in order in one process.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::Arc,
};

use fencelock::ErrorKind;
use fencelock_testkit::{Authority, Postgres, RedisServer};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, pem::PemObject},
};

async fn lock(url: &str) -> Result<(), fencelock::Error> {
    let locks = fencelock::connect(url).await?;
    locks.mutex("job").run(|held| async move { assert!(held.fencing_token().is_some()) }).await?;
    locks.close().await;
    Ok(())
}

/// Makes the program's own TLS connection. The builder panics if rustls has two providers.
fn ping(server: &RedisServer, authority: &Authority) -> Result<(), Box<dyn std::error::Error>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.file())?)?;
    #[allow(deprecated)] // Existing programs call this.
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let url = server.tls_url();
    let address = url.trim_start_matches("rediss://").trim_end_matches("/0");
    let connection = ClientConnection::new(Arc::new(config), "localhost".try_into()?)?;
    let mut stream = StreamOwned::new(connection, TcpStream::connect(address)?);
    stream.write_all(b"PING\r\n")?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply)?;
    assert_eq!(&reply, b"+PONG");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let authority = Authority::new();
    let certificate = authority.issue();
    let redis = RedisServer::builder().tls(&certificate, None).start();
    let (plain, postgres) = (Postgres::start(), Postgres::builder().tls(&certificate).start());
    let ca = authority.file().display().to_string();
    let verified = format!("{}?sslmode=verify-full&sslrootcert={ca}", postgres.url());
    let encrypted = [
        format!("{}?ca={ca}", redis.tls_url()),
        format!("{verified}&ssl_max_protocol_version=TLSv1.2"),
        verified,
        // `sslmode=prefer` must not fall back to plain text for lack of a provider.
        postgres.url(),
    ];

    for url in [redis.url(), plain.url(), format!("{}?sslmode=disable", postgres.url())] {
        lock(&url).await?;
    }
    for url in &encrypted {
        let error = lock(url).await.expect_err("TLS needs a provider");
        println!("{error}");
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("install_default"));
    }
    assert!(CryptoProvider::get_default().is_none(), "the choice is the program's");

    ping(&redis, &authority)?;
    for url in &encrypted {
        lock(url).await?;
    }
    ping(&redis, &authority)?;
    println!("ok");
    Ok(())
}
