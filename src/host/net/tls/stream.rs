//! An encrypted connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use super::certificate::Certificate;
use super::errors::explained;
use super::material::Findings;
use super::revocation::Revocation;
use super::settings::Settings;
use crate::net::stream::Stream;

/// The protocol inside an encrypted connection, as both sides agree on it by ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http1,
    Http2,
}

/// A connection after a successful handshake.
#[derive(Debug)]
pub struct TlsStream {
    inner: tokio_rustls::TlsStream<Stream>,
    peer_certificate: Option<Certificate>,
    revocation: Revocation,
}

impl Protocol {
    /// All protocols, the preferred one first.
    pub(super) const ALL: [Protocol; 2] = [Protocol::Http2, Protocol::Http1];

    /// The name of the protocol in ALPN.
    pub(super) fn id(self) -> Vec<u8> {
        match self {
            Protocol::Http1 => b"http/1.1".to_vec(),
            Protocol::Http2 => b"h2".to_vec(),
        }
    }
}

impl TlsStream {
    /// `loaded` has the newest files of `settings`.
    pub(super) fn new<T: AsRef<Findings> + Send + Sync + 'static>(
        inner: tokio_rustls::TlsStream<Stream>,
        settings: &Settings,
        loaded: watch::Receiver<Arc<T>>,
    ) -> TlsStream {
        let chain = inner.get_ref().1.peer_certificates().unwrap_or_default();
        // Verified certificates were parsed before. Only one that nobody verifies can be malformed.
        let peer_certificate = chain.first().and_then(|der| Certificate::parse(der).ok());
        let revocation =
            if settings.crl_file.is_empty() { Revocation::default() } else { Revocation::of(chain, loaded) };
        TlsStream { inner, peer_certificate, revocation }
    }

    /// The certificate of the other side. On a server, `None` means that clients need no certificate.
    pub fn peer_certificate(&self) -> Option<&Certificate> {
        self.peer_certificate.as_ref()
    }

    /// The protocol that both sides have agreed on. `None`: the other side does not use ALPN. Then the first bytes show
    /// the protocol.
    pub fn protocol(&self) -> Option<Protocol> {
        let id = self.inner.get_ref().1.alpn_protocol()?;
        Protocol::ALL.into_iter().find(|protocol| protocol.id() == id)
    }

    /// The socket below the encryption, for its addresses.
    pub fn socket(&self) -> &Stream {
        self.inner.get_ref().0
    }
}

// With TLS 1.3, a client learns only on its first read that the server has refused its certificate. So errors are
// explained here, too.
impl AsyncRead for TlsStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.revocation.check(cx)?;
        Pin::new(&mut self.inner).poll_read(cx, buf).map_err(explained)
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.revocation.check(cx)?;
        Pin::new(&mut self.inner).poll_write(cx, buf).map_err(explained)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.revocation.check(cx)?;
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs).map_err(explained)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx).map_err(explained)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx).map_err(explained)
    }
}
