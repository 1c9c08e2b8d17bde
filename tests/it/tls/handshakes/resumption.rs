//! Resumed sessions: they keep the client's identity, and outlast neither its certificates nor the server's files.

use lockstep_host::net::tls::now_s;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{HandshakeKind, SupportedProtocolVersion};
use tokio_rustls::TlsConnector;

use super::*;

/// A server, and a client that keeps its tickets.
struct Pair {
    server: Server,
    connector: TlsConnector,
}

impl Pair {
    /// `ours` issues the certificate of the server, which trusts the CA of `client`.
    fn new(ours: &Authority, client: Settings, version: &'static SupportedProtocolVersion) -> Pair {
        let mut config = rustls_client(ours, &[version]);
        let chain = vec![CertificateDer::from_pem_file(&client.cert_file).unwrap()];
        let key = PrivateKeyDer::from_pem_file(&client.key_file).unwrap();
        let identity = CertifiedKey::from_der(chain, key, config.crypto_provider()).unwrap();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        let settings = Settings { trusted_ca_file: client.trusted_ca_file, ..ours.issue("server", &["localhost"]) };
        Pair { server: Server::new(server(settings)).unwrap(), connector: Arc::new(config).into() }
    }

    /// Returns whether the session was resumed, and the client's name or the server's error.
    async fn meet(&self) -> (bool, Result<String, String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accept = async {
            let socket = Stream::Tcp(listener.accept().await.unwrap().0);
            let mut stream = self.server.accept(socket).await.map_err(|error| error.to_string())?;
            stream.write_all(b"x").await.unwrap();
            stream.flush().await.unwrap();
            Ok(stream.peer_certificate().unwrap().common_name.clone())
        };
        let connect = async {
            let Ok(mut stream) = self.connector.connect("localhost".try_into().unwrap(), socket).await else {
                return false;
            };
            // The ticket arrives before this byte.
            let _ = stream.read_exact(&mut [0]).await;
            stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed)
        };
        tokio::join!(connect, accept)
    }
}

#[tokio::test]
async fn sessions_are_resumed_until_the_files_are_read_again() {
    let authority = Authority::new();
    for version in rustls::ALL_VERSIONS {
        let pair = Pair::new(&authority, authority.issue("alice", &[]), version);
        for _ in 0..2 {
            for is_resumed in [false, true, true] {
                assert_eq!(pair.meet().await, (is_resumed, Ok("alice".to_owned())), "{version:?}");
            }
            pair.server.reload().unwrap();
        }
    }
}

#[tokio::test]
async fn a_ticket_does_not_outlast_a_certificate() {
    let ours = Authority::new();
    // A busy machine may need longer for the first handshakes.
    for lifetime_s in [2, 8, 32] {
        let end_s = now_s() + lifetime_s;
        let end = date_time_ymd(1970, 1, 1) + Duration::from_secs(end_s as u64);
        let expiring = Authority::with(|params| params.not_after = end);
        let mut cases = Vec::new();
        for version in rustls::ALL_VERSIONS {
            // Each client, and which of its handshakes are resumed after the end.
            let leaf = ours.issue_with("alice", &[], |params| params.not_after = end);
            for (client, resumed) in [(leaf, [false, false]), (expiring.issue("bob", &[]), [true, false])] {
                let pair = Pair::new(&ours, client, version);
                let first = pair.meet().await;
                cases.push((pair, first, resumed));
            }
        }
        if now_s() >= end_s {
            continue;
        }
        while now_s() <= end_s {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        for (pair, first, resumed) in cases {
            assert!(first.1.is_ok(), "{first:?}");
            for expected in resumed {
                let (is_resumed, accepted) = pair.meet().await;
                assert!(accepted.as_ref().is_err_and(|error| error.contains("expired")), "{accepted:?}");
                assert_eq!(is_resumed, expected, "{first:?}");
            }
        }
        return;
    }
    panic!("four handshakes have taken longer than 32 s");
}
