//! The server's side of TLS: one for each listener, or one for several listeners with the same settings.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ServerConfig, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{HandshakeKind, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::address;
use super::errors::{NO_TLS, explained_handshake, late};
use super::hello::{self, Configs};
use super::material::{Findings, LoadedCertificate};
use super::reload::{Epoch, HasEpoch, Reload, Reloadable};
use super::settings::{Algorithms, ServerSettings};
use super::stream::{Protocol, TlsStream};
use super::tickets::SessionTickets;
use super::verifier::Verifier;
use crate::net::stream::Stream;

/// The answer to a plain HTTP request, with the text of Go's server.
const PLAIN_HTTP: &[u8] = b"HTTP/1.0 400 Bad Request\r\nConnection: close\r\n\r\n\
                            Client sent an HTTP request to an HTTPS server.\n";

/// The maximum number of handshakes that a [`Server`] has in progress. A further one ends the oldest. A client that is
/// not idle finishes long before so many others have begun.
const HANDSHAKES_MAX: usize = 1_000;

const TOO_MANY: &str = "tls: the handshake was ended because too many others have begun since";

/// How long a client that was refused may take to close its connection.
const LINGER: Duration = Duration::from_secs(1);

pub struct Server {
    settings: ServerSettings,
    loaded: Reloadable<Loaded>,
    handshakes_max: usize,
    unfinished: Mutex<Unfinished>,
}

/// The handshakes in progress, in the order in which they began. Dropping a sender ends its handshake.
#[derive(Default)]
struct Unfinished {
    last_id: u64,
    by_id: BTreeMap<u64, oneshot::Sender<()>>,
}

/// Removes a handshake from [`Unfinished`] when it is dropped.
struct Registered<'a>(&'a Server, u64);

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.0.unfinished.lock().by_id.remove(&self.1);
    }
}

struct Loaded {
    configs: Configs,
    found: Findings,
    verifier: Arc<dyn ClientCertVerifier>,
    tickets: Arc<SessionTickets>,
}

impl Loaded {
    /// Verifies the certificates that a resumed session has taken from its ticket, which rustls does not do.
    fn verify_resumed(&self, connection: &ServerConnection) -> io::Result<()> {
        let chain = connection.peer_certificates().unwrap_or_default();
        let (Some(HandshakeKind::Resumed), [leaf, others @ ..]) = (connection.handshake_kind(), chain) else {
            return Ok(());
        };
        self.verifier.verify_client_cert(leaf, others, UnixTime::now()).map(drop).map_err(|error| {
            // The client has just got another ticket with these certificates, and would fail with it again.
            self.tickets.expire_by(i64::MIN);
            explained_handshake(io::Error::new(io::ErrorKind::InvalidData, error))
        })
    }
}

impl AsRef<Findings> for Loaded {
    fn as_ref(&self) -> &Findings {
        &self.found
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Reload for Server {
    fn reload(&self) -> Result<(), String> {
        self.loaded.reload(|| load(&self.settings))
    }

    fn files_have_changed(&self) -> bool {
        self.loaded.has_changed()
    }

    fn certificates(&self) -> Vec<LoadedCertificate> {
        self.loaded.current().found.certificates.clone()
    }

    fn warnings(&self) -> Vec<String> {
        self.loaded.current().found.warnings.clone()
    }
}

impl HasEpoch for Server {
    fn epoch(&self) -> Epoch {
        self.loaded.epoch(|loaded| &loaded.found.certificates)
    }
}

impl Server {
    /// Reads the files. The error names the file and the way out.
    pub fn new(settings: ServerSettings) -> Result<Server, String> {
        let loaded = Reloadable::new(settings.common.files(), || load(&settings))?;
        Ok(Server { settings, loaded, handshakes_max: HANDSHAKES_MAX, unfinished: Mutex::default() })
    }

    /// Sets the maximum number of connections for which this server is used. At most half of them can be unfinished
    /// handshakes, so that idle clients do not keep others out.
    pub fn with_connections(self, most: usize) -> Server {
        Server { handshakes_max: (most / 2).clamp(1, HANDSHAKES_MAX), ..self }
    }

    /// Performs the handshake with a new client. Call this in a task of its own, because a client may be slow. If the
    /// client just closes the connection, like health checks of load balancers, the error has the kind
    /// [`io::ErrorKind::UnexpectedEof`].
    pub async fn accept(&self, stream: Stream) -> io::Result<TlsStream> {
        let limit = self.settings.common.handshake_timeout;
        let (_registered, ended) = self.register();
        tokio::select! {
            biased;
            _ = ended => Err(io::Error::new(io::ErrorKind::TimedOut, TOO_MANY)),
            done = timeout(limit, self.handshake(stream)) => done.map_err(|_| late(limit))?,
        }
    }

    /// Counts a new handshake. If there are too many, ends the oldest.
    fn register(&self) -> (Registered<'_>, oneshot::Receiver<()>) {
        let (end, ended) = oneshot::channel();
        let mut unfinished = self.unfinished.lock();
        unfinished.last_id += 1;
        let id = unfinished.last_id;
        unfinished.by_id.insert(id, end);
        if unfinished.by_id.len() > self.handshakes_max {
            unfinished.by_id.pop_first();
        }
        (Registered(self, id), ended)
    }

    async fn handshake(&self, mut stream: Stream) -> io::Result<TlsStream> {
        let mut address = None;
        if let Stream::Tcp(tcp) = &mut stream {
            refuse_plain_http(tcp).await?;
            address = Some(tcp.peer_addr()?.ip().to_canonical());
        }
        let loaded = self.loaded.current();
        let accepted = match hello::answer(&mut stream, &loaded.configs).await {
            Ok(begun) => {
                let acceptor = TlsAcceptor::from(loaded.configs.usual.clone());
                acceptor.accept_with(stream, |connection| *connection = begun).into_fallible().await
            }
            Err(error) => Err((error, stream)),
        };
        let stream = match accepted {
            Ok(stream) => stream,
            Err((error, socket)) => {
                end(socket).await;
                return Err(explained_handshake(error));
            }
        };
        loaded.verify_resumed(stream.get_ref().1)?;
        let stream = TlsStream::new(stream.into(), &self.settings.common, self.loaded.watch());
        if let Some(certificate) = stream.peer_certificate() {
            loaded.tickets.expire_by(certificate.not_after_s);
        }
        if let (Some(certificate), Some(address)) = (stream.peer_certificate(), address)
            && !self.settings.skip_client_san_verification
        {
            let wrong_address = |text| io::Error::new(io::ErrorKind::PermissionDenied, text);
            address::check(certificate, address).await.map_err(wrong_address)?;
        }
        Ok(stream)
    }
}

/// Answers a client that sends plain HTTP. Such a client would not understand an alert of TLS.
async fn refuse_plain_http(stream: &mut TcpStream) -> io::Result<()> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    // A method of HTTP/1 and the preface of HTTP/2 begin with a capital letter, a handshake begins with 22.
    if !first[0].is_ascii_uppercase() {
        return Ok(());
    }
    // An error does not matter, because the connection ends here.
    let _ = stream.write_all(PLAIN_HTTP).await;
    end(stream).await;
    Err(io::Error::new(io::ErrorKind::InvalidData, NO_TLS))
}

/// Closes a connection whose last message says why, after the client has closed it. If unread data were left, the
/// operating system would reset the connection, and the client could lose that message.
async fn end(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        let _ = stream.shutdown().await;
        let mut rest = vec![0; 4096];
        while stream.read(&mut rest).await.is_ok_and(|bytes| bytes > 0) {}
    };
    let _ = timeout(LINGER, drain).await;
}

fn load(settings: &ServerSettings) -> Result<Loaded, String> {
    let common = &settings.common;
    let mut found = Findings::default();
    let Algorithms { provider, versions } = common.algorithms(&mut found.warnings)?;
    let Some(identity) = found.identity(common, &provider)? else {
        return Err("cannot listen on TLS: KeyFile and CertFile are not presented".to_owned());
    };
    let verifier: Arc<dyn ClientCertVerifier> = if !common.trusted_ca_file.is_empty() {
        Arc::new(Verifier::new(common, &provider, &mut found)?)
    } else if settings.client_cert_auth {
        // etcd would accept every client with a certificate of a public CA.
        let error = "clients need a certificate, but there is no file of trusted CAs: set it to the CA of the clients";
        return Err(error.to_owned());
    } else if let Some(restriction) = common.restrictions().next() {
        return Err(format!(
            "{restriction} would have no effect, because clients need no certificate without a trusted CA: set the \
             file of trusted CAs, or remove this setting"
        ));
    } else {
        WebPkiClientVerifier::no_client_auth()
    };
    let identity = Arc::new(SingleCertAndKey::from(identity));
    let config = |provider: Arc<CryptoProvider>| {
        let config = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions);
        let config = config.map_err(|error| error.to_string())?.with_client_cert_verifier(verifier.clone());
        let mut config = config.with_cert_resolver(identity.clone());
        let is_spoken = |protocol: &Protocol| common.speaks_http2 || *protocol != Protocol::Http2;
        config.alpn_protocols = Protocol::ALL.into_iter().filter(is_spoken).map(Protocol::id).collect();
        // Sessions are kept only in tickets, so that clients cannot fill the server's memory.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok::<_, String>(config)
    };
    // A client with a hidden name gets no ticket: its proof of one covers a part of its hello, which is not restored.
    let for_hidden_names = Arc::new(config(Arc::new(hello::restoring(&provider)))?);
    let tickets = Arc::new(SessionTickets::default());
    let mut usual = config(provider)?;
    usual.ticketer = tickets.clone();
    usual.send_tls13_tickets = 1;
    Ok(Loaded { configs: Configs { usual: Arc::new(usual), for_hidden_names }, found, verifier, tickets })
}
