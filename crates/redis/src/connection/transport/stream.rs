//! The transport to a server: TCP, TLS or a Unix socket.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use fencelock_store::{
    fork::{self, CloseOnFork},
    rt::{
        keep_alive,
        net::{AsyncRead, AsyncWrite, ReadBuf, TcpStream, UnixStream, split, tcp, unix},
    },
};
use futures_util::future::select_ok;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::config::url::Endpoint;

/// An open transport.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(CloseOnFork<TcpStream>),
    Tls(Box<TlsStream<CloseOnFork<TcpStream>>>),
    Unix(CloseOnFork<UnixStream>),
}

impl Stream {
    /// Connects to one endpoint. TLS errors are wrapped in the I/O error, and a host without an
    /// address gives `AddrNotAvailable`.
    pub(super) async fn connect(
        endpoint: &Endpoint,
        addresses: &[SocketAddr],
        tls: Option<Arc<ClientConfig>>,
    ) -> io::Result<Self> {
        let host = match endpoint {
            Endpoint::Unix(path) => return fork::connect_unix(path).await.map(Self::Unix),
            Endpoint::Tcp(host, _) => host,
            // Callers resolve these to a single server first.
            Endpoint::Sentinels(_) | Endpoint::Cluster(_) => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "expected the address of a single server",
                ));
            }
        };

        // Try all addresses concurrently, because some may be unreachable.
        let attempts: Vec<_> =
            addresses.iter().map(|to| Box::pin(fork::connect_tcp(*to))).collect();
        if attempts.is_empty() {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let (stream, _others) = select_ok(attempts).await?;

        // Nagle's algorithm would only delay these small requests.
        stream.set_nodelay(true)?;
        // The connection works without it, and some sandboxes lack these options.
        let _ = keep_alive(&stream);

        let Some(tls) = tls else { return Ok(Self::Tcp(stream)) };
        let name = ServerName::try_from(host.clone())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let stream = TlsConnector::from(tls).connect(name, stream).await?;
        Ok(Self::Tls(Box::new(stream)))
    }
}

/// The read half of a stream.
pub(super) type Reader = Pin<Box<dyn AsyncRead + Send>>;

/// The write half of a stream.
pub(super) enum Writer {
    Tcp(tcp::OwnedWriteHalf),
    Tls(Pin<Box<dyn AsyncWrite + Send>>),
    Unix(unix::OwnedWriteHalf),
}

impl Stream {
    /// Splits the stream into its halves.
    pub(super) fn split(self) -> (Reader, Writer) {
        match self {
            Self::Tcp(stream) => {
                let (reader, writer) = stream.split(TcpStream::into_split);
                (Box::pin(reader), Writer::Tcp(writer))
            }
            Self::Tls(stream) => {
                let (reader, writer) = split(stream);
                (Box::pin(reader), Writer::Tls(Box::pin(writer)))
            }
            Self::Unix(stream) => {
                let (reader, writer) = stream.split(UnixStream::into_split);
                (Box::pin(reader), Writer::Unix(writer))
            }
        }
    }
}

impl Writer {
    /// Writes without blocking and returns the number of bytes written.
    pub(super) fn write_at_once(&self, bytes: &[u8]) -> usize {
        let written = match self {
            Self::Tcp(writer) => writer.try_write(bytes),
            Self::Unix(writer) => writer.try_write(bytes),
            // TLS may need to read before it can write.
            Self::Tls(_) => return 0,
        };
        // The next write reports the error again.
        written.unwrap_or(0)
    }

    /// Writes part of `bytes` after any buffered data.
    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(writer) => Pin::new(writer).poll_write(context, bytes),
            Self::Unix(writer) => Pin::new(writer).poll_write(context, bytes),
            Self::Tls(writer) => writer.as_mut().poll_write(context, bytes),
        }
    }

    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            // These transports are unbuffered.
            Self::Tcp(_) | Self::Unix(_) => Poll::Ready(Ok(())),
            Self::Tls(writer) => writer.as_mut().poll_flush(context),
        }
    }
}

/// Forwards a call to the underlying transport.
macro_rules! on_each {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream.get_mut() {
            Stream::Tcp($inner) => $call,
            Stream::Tls($inner) => $call,
            Stream::Unix($inner) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        on_each!(self, inner => Pin::new(inner).poll_read(context, room))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        on_each!(self, inner => Pin::new(inner).poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_each!(self, inner => Pin::new(inner).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_each!(self, inner => Pin::new(inner).poll_shutdown(context))
    }
}
