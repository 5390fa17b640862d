//! Helpers that let the examples verify the behaviour they demonstrate.

use std::{error::Error, io, net::SocketAddr};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// The result of an example.
pub(crate) type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// Prints `what` if the check passed, and fails otherwise.
pub(crate) fn shown(passed: bool, what: &str) -> Outcome {
    if !passed {
        return Err(format!("check failed: {what}").into());
    }
    println!("{what}");
    Ok(())
}

/// Sends a POST and returns the raw response.
#[allow(dead_code)] // Few examples are servers.
pub(crate) async fn post_to(server: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(server).await?;
    let head = format!("POST {path} HTTP/1.1\r\nHost: shown\r\nConnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;

    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}
