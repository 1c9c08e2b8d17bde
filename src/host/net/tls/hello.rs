//! Accepts clients whose server name (SNI) is no host name, such as `etcd:2379` from a proxy that copies `Host`.
//!
//! Go accepts them, and Lockstep has no use for the name. rustls 0.23 refuses them and has no setting for that. So the
//! extension with such a name gets another type, which rustls ignores. Both sides hash the messages of a handshake, and
//! the client hashes what it has sent. So the hash function of such a connection changes the type back. Nothing else
//! can be changed unnoticed, and other connections use rustls as it is.

use std::borrow::Cow;
use std::io;
use std::sync::{Arc, LazyLock};

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::{HandshakeKind, ServerConfig, ServerConnection, SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::net::stream::Stream;

const SERVER_NAME: [u8; 2] = [0, 0];
/// A type of extension from the range for private use.
const HIDDEN: [u8; 2] = [0xff, 0x6c];

const CHANGE_CIPHER_SPEC: u8 = 20;
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const RECORD_BYTES_MAX: usize = 16_384;
/// rustls refuses longer messages.
const HELLO_BYTES_MAX: usize = 65_536;

/// The same settings for both kinds of clients.
pub(super) struct Configs {
    pub usual: Arc<ServerConfig>,
    /// Its provider is [`restoring`].
    pub for_hidden_names: Arc<ServerConfig>,
}

/// The first message of a client, or whatever it has sent instead.
#[derive(Default)]
struct Hello {
    records: Vec<u8>,
    message: Vec<u8>,
}

/// A hash function, or a hash in progress, that is given [`as_sent`] of its input. rustls adds whole messages.
struct Restoring<T>(T);

/// Reads the hello of a client and answers it. The caller does the rest of the handshake.
pub(super) async fn answer(stream: &mut Stream, configs: &Configs) -> io::Result<ServerConnection> {
    let mut hello = Hello::read(stream).await?;
    let is_hidden = hello.hide_invalid_name();
    let config = if is_hidden { &configs.for_hidden_names } else { &configs.usual };
    let mut connection = ServerConnection::new(config.clone()).map_err(io::Error::other)?;
    hello.answer(&mut connection, stream).await?;
    if is_hidden && connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest) {
        let mut second = Hello::read(stream).await?;
        second.hide_invalid_name();
        second.answer(&mut connection, stream).await?;
    }
    Ok(connection)
}

/// Changes a hidden server name back, if `messages` begin with a hello that has one.
pub(super) fn as_sent(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut messages = Cow::Borrowed(messages);
    if let Some((at, _)) = find_extension(&messages, HIDDEN) {
        messages.to_mut()[at..at + 2].copy_from_slice(&SERVER_NAME);
    }
    messages
}

/// The same algorithms with hash functions that undo [`Hello::hide_invalid_name`].
pub(super) fn restoring(provider: &CryptoProvider) -> CryptoProvider {
    // rustls needs suites that live for ever. So they are made once.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
        let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
            hash_provider: Box::leak(Box::new(Restoring(common.hash_provider))),
            ..*common
        };
        let suite = |suite: &SupportedCipherSuite| match *suite {
            SupportedCipherSuite::Tls12(it) => {
                SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common: common(&it.common), ..*it })))
            }
            SupportedCipherSuite::Tls13(it) => {
                SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common: common(&it.common), ..*it })))
            }
        };
        aws_lc_rs::ALL_CIPHER_SUITES.iter().map(suite).collect()
    });
    let same = |suite: &SupportedCipherSuite| SUITES.iter().find(|other| other.suite() == suite.suite()).copied();
    CryptoProvider { cipher_suites: provider.cipher_suites.iter().filter_map(same).collect(), ..provider.clone() }
}

impl Hello {
    /// Reads records until the first message is complete. It stops at anything unexpected, which rustls then judges.
    async fn read(stream: &mut Stream) -> io::Result<Hello> {
        let mut hello = Hello::default();
        while hello.records.len() < HELLO_BYTES_MAX && take(hello.message.get(1..).unwrap_or_default(), 3).is_none() {
            let mut header = [0; 5];
            stream.read_exact(&mut header).await?;
            hello.records.extend(header);
            let [kind @ (HANDSHAKE | CHANGE_CIPHER_SPEC), 3, _, high, low] = header else { break };
            let length @ 1..=RECORD_BYTES_MAX = usize::from(u16::from_be_bytes([high, low])) else { break };
            let start = hello.records.len();
            hello.records.resize(start + length, 0);
            stream.read_exact(&mut hello.records[start..]).await?;
            if kind == HANDSHAKE {
                hello.message.extend_from_slice(&hello.records[start..]);
            }
        }
        Ok(hello)
    }

    /// Returns whether the hello has a server name that rustls would refuse.
    fn hide_invalid_name(&mut self) -> bool {
        const HOST_NAME: u8 = 0;
        let Some((at, extension)) = find_extension(&self.message, SERVER_NAME) else { return false };
        let Some(([HOST_NAME, entry @ ..], _)) = take(extension, 2) else { return false };
        if take(entry, 2).is_none_or(|(name, _)| ServerName::try_from(name).is_ok()) {
            return false;
        }
        self.message[at..at + 2].copy_from_slice(&HIDDEN);
        let record = |chunk: &[u8]| [&[HANDSHAKE, 3, 3][..], &(chunk.len() as u16).to_be_bytes(), chunk].concat();
        self.records = self.message.chunks(RECORD_BYTES_MAX).flat_map(record).collect();
        true
    }

    /// Gives the records to rustls, and sends its answer, which may be an alert.
    async fn answer(self, connection: &mut ServerConnection, stream: &mut Stream) -> io::Result<()> {
        let (mut rest, mut outcome) = (self.records.as_slice(), Ok(()));
        while outcome.is_ok() && !rest.is_empty() && connection.read_tls(&mut rest)? > 0 {
            outcome = connection.process_new_packets().map(drop);
        }
        let mut answer = Vec::new();
        while connection.wants_write() {
            connection.write_tls(&mut answer)?;
        }
        let sent = stream.write_all(&answer).await;
        outcome.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)).and(sent)
    }
}

/// Finds an extension, if `messages` begin with the hello of a client. Returns the position of its type, and its value.
fn find_extension(messages: &[u8], kind: [u8; 2]) -> Option<(usize, &[u8])> {
    const VERSION_AND_RANDOM_BYTES: usize = 34;
    let (body, _) = take(messages.strip_prefix(&[CLIENT_HELLO])?, 3)?;
    let (_session_id, rest) = take(body.get(VERSION_AND_RANDOM_BYTES..)?, 1)?;
    let (_cipher_suites, rest) = take(rest, 2)?;
    let (_compression_methods, rest) = take(rest, 1)?;
    let (mut extensions, []) = take(rest, 2)? else { return None };
    loop {
        let (found, rest) = extensions.split_first_chunk::<2>()?;
        let (value, rest) = take(rest, 2)?;
        if *found == kind {
            return Some((4 + body.len() - extensions.len(), value));
        }
        extensions = rest;
    }
}

/// Splits off a field that begins with its length, which has `length_bytes` bytes. Returns its value and the rest.
fn take(bytes: &[u8], length_bytes: usize) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_at_checked(length_bytes)?;
    rest.split_at_checked(length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
}

impl Hash for Restoring<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(&as_sent(data))
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for Restoring<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&as_sent(data));
    }
}
