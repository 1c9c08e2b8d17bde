//! What a port with TLS serves: HTTP/1.1, HTTP/2 and gRPC, also to clients without ALPN, and beside clients without
//! TLS.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use lockstep_host::net::dialer::{Address, Dialer};
use rustls::pki_types::PrivateKeyDer;
use tokio::net::TcpSocket;
use tokio_rustls::client::TlsStream;

use super::*;
use crate::util::wait::PATIENCE;

/// The server's own certificate is for servers only. With `--client-cert-auth`, etcd's gateway then needs another one
/// to reach etcd's own client port.
const FLAGS: &str = "--listen-client-urls=http://$client,https://$client,http://$plain \
                     --cert-file=DIR/for-servers.pem --key-file=DIR/for-servers-key.pem \
                     --client-cert-auth --trusted-ca-file=DIR/ca.pem \
                     --client-cert-file=DIR/bob.pem --client-key-file=DIR/bob-key.pem \
                     $PEER_CERT --host-whitelist=good.example";

/// Connects with TLS and the certificate of bob, and offers these protocols.
async fn connect(pki: &Pki, address: &str, protocols: &[&str]) -> TlsStream<TcpStream> {
    let certificates = |name: &str| -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_file_iter(pki.path(name)).unwrap().map(Result::unwrap).collect()
    };
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(certificates("ca.pem"));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let key = PrivateKeyDer::from_pem_file(pki.path("bob-key.pem")).unwrap();
    let config = config.unwrap().with_root_certificates(roots).with_client_auth_cert(certificates("bob.pem"), key);
    let mut config = config.unwrap();
    config.alpn_protocols = protocols.iter().map(|id| id.as_bytes().to_vec()).collect();
    let socket = TcpStream::connect(address).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    connector.connect("localhost".try_into().unwrap(), socket).await.unwrap()
}

#[test]
fn every_protocol_is_served_on_one_port() {
    const JSON: &str = "application/json";
    const TEXT: &str = "text/plain; charset=utf-8";
    const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
    /// An empty message. For gRPC, a header of five bytes precedes each message.
    const EMPTY: &[u8] = &[0; 5];
    let gateway = ("POST", "/v3/kv/range", JSON, &br#"{"key":"YQ=="}"#[..]);
    let pages = [("GET", "/health", "", &b""[..]), ("GET", "/metrics", "", b""), ("GET", "/version", "", b""), gateway];
    let grpc = ("POST", "/etcdserverpb.Maintenance/Status", "application/grpc", EMPTY);
    let pki = Pki::new();
    for_each_program(&[FLAGS], |program, flags| {
        let server = Server::start(program, &pki, flags);
        runtime().block_on(async {
            let (client, plain) = (server.address("client"), server.address("plain"));
            let mut answers = Vec::new();
            // A list of host names does not apply to requests with TLS.
            for protocols in [&[][..], &["http/1.1"], &["http/1.1", "h2"]] {
                let is_http2 = protocols.contains(&"h2");
                for request in pages.iter().chain(Some(&grpc).filter(|_| is_http2)) {
                    let (status, kind) =
                        ask(connect(&pki, &client, protocols).await, is_http2, *request).await.unwrap();
                    assert_eq!(status, 200, "{} {protocols:?} {request:?}", program.display());
                    // etcd also names the way in which it escapes the names of metrics.
                    answers.push(kind.replace("; escaping=underscores", ""));
                }
            }
            let kinds = [TEXT, METRICS, JSON, JSON];
            assert_eq!(answers, [&kinds[..], &kinds, &kinds, &["application/grpc"]].concat(), "{}", program.display());
            for address in [&client, &plain] {
                let (status, _) = ask(TcpStream::connect(address).await.unwrap(), false, pages[0]).await.unwrap();
                assert_eq!(status, 421, "{} without TLS", program.display());
            }
            let (status, _) = ask(TcpStream::connect(&plain).await.unwrap(), true, grpc).await.unwrap();
            assert_eq!(status, 200, "{} gRPC without TLS", program.display());
        });
        for (port, path) in [("metrics", "/metrics"), ("metrics", "/health"), ("peer", "/version")] {
            let address = server.address(port);
            // A client that could speak HTTP/2 with the peer port does not get an answer from etcd.
            let protocols: &[&str] = if port == "peer" && *program != lockstepd() { &[] } else { &["h2", "http/1.1"] };
            let (status, _) = runtime().block_on(async {
                let stream = connect(&pki, &address, protocols).await;
                let is_http2 = stream.get_ref().1.alpn_protocol() == Some(&b"h2"[..]);
                ask(stream, is_http2, ("GET", path, "", b"")).await.unwrap()
            });
            assert_eq!(status, 200, "{} {port} {path}", program.display());
        }
    });
}

/// One side has the wrong URL. Both get a message.
#[test]
fn clients_with_the_wrong_scheme_are_told_so() {
    const NO_TLS: &str = "tls: first record does not look like a TLS handshake";
    let pki = Pki::new();
    let flags = "$CERT $PEER_CERT --listen-client-urls=https://$client,http://$plain";
    for_each_program(&[flags], |program, flags| {
        let mut server = Server::start(program, &pki, flags);
        let is_ours = *program == lockstepd();
        let client = Client::new(pki.client("nobody")).unwrap();
        let dialer = Dialer { tls: Some(Arc::new(client)), ..Dialer::default() };
        for (port, endpoint) in [("client", "client"), ("metrics", "client"), ("peer", "peer")] {
            let address = Address::of(&server.address(port), false);
            let answer = runtime().block_on(dialer.request(&address, "GET", "/health"));
            if is_ours {
                let text = "Client sent an HTTP request to an HTTPS server.\n".to_owned();
                assert_eq!(answer, Ok((400, text)), "{port}");
            }
            let line = server.running.line(&format!("rejected connection on {endpoint} endpoint"));
            assert!(line["error"].as_str().unwrap().starts_with(NO_TLS), "{} {port}: {line}", program.display());
        }
        let address = Address::of(&server.address("plain"), true);
        let error = runtime().block_on(dialer.request(&address, "GET", "/health")).unwrap_err();
        if is_ours {
            assert!(error.starts_with(NO_TLS), "{error}");
            let line = server.running.line("rejected connection on client endpoint");
            assert!(
                line["error"].as_str().unwrap().starts_with("the client uses TLS, and this port does not"),
                "{line}"
            );
        }
    });
}

/// A member has `https` in the URL of another one that does not use TLS.
#[test]
fn a_peer_port_without_tls_explains_what_is_wrong() {
    let pki = Pki::new();
    let flags = "$CERT --listen-peer-urls=http://$peer --initial-advertise-peer-urls=http://$peer \
                 --initial-cluster=default=http://$peer";
    let mut server = Server::start(&lockstepd(), &pki, flags);
    let client = Client::new(pki.client("nobody")).expect("the client's files are good");
    let dialer = Dialer { tls: Some(Arc::new(client)), ..Dialer::default() };
    let address = Address::of(&server.address("peer"), true);
    runtime().block_on(dialer.request(&address, "GET", "/version")).expect_err("the port has no TLS");
    let line = server.running.line("rejected connection on peer endpoint");
    assert!(line["error"].as_str().unwrap().starts_with("the client uses TLS, and this port does not"), "{line}");
}

/// With URLs for HTTP alone, the other URLs for clients serve only gRPC.
#[test]
fn urls_for_http_take_over_its_pages() {
    let pki = Pki::new();
    for_each_program(&["$CERT $PEER_CERT --listen-client-http-urls=https://$http"], |program, flags| {
        let server = Server::start(program, &pki, flags);
        for (port, is_served) in [("http", true), ("metrics", true), ("client", false)] {
            let answers = runtime().block_on(server.lets_in(port, pki.client("nobody")));
            assert_eq!(answers, is_served, "{} {port}", program.display());
        }
    });
}

/// While a client does not read, encrypted data waits in the server. All of it must leave once the client reads.
#[test]
fn a_client_that_reads_late_gets_the_whole_response() {
    const VALUES: usize = 8;
    const VALUE_TEXT_BYTES: usize = 1 << 20;
    let pki = Pki::new();
    let server = Server::start(&lockstepd(), &pki, "$CERT $PEER_CERT");
    runtime().block_on(async {
        let socket = TcpSocket::new_v4().expect("a socket");
        // With a small buffer here, the server's buffer stays full until the end of the response.
        socket.set_recv_buffer_size(4_096).expect("a small buffer");
        let socket = socket.connect(server.address("client").parse().expect("an address")).await.expect("an open port");
        let client = Client::new(pki.client("nobody")).expect("the client's files are good");
        let stream = client.connect(Stream::Tcp(socket), "127.0.0.1", Protocol::Http1).await.expect("a handshake");
        let (mut sender, connection) = http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await.expect("HTTP/1");
        tokio::spawn(connection);
        let mut post = async |path: &str, body: String| {
            let request = Request::post(path).header(HOST, "localhost").body(Full::new(body.into()));
            sender.send_request(request.expect("a request")).await.expect("a response")
        };
        for n in 0..VALUES {
            let value = "A".repeat(VALUE_TEXT_BYTES);
            let response = post("/v3/kv/put", format!("{{\"key\":\"aaa{n}\",\"value\":\"{value}\"}}")).await;
            assert_eq!(response.status(), 200);
            response.into_body().collect().await.expect("the whole body");
        }
        let response = post("/v3/kv/range", "{\"key\":\"AA==\",\"range_end\":\"AA==\"}".to_owned()).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        let body = tokio::time::timeout(PATIENCE, response.into_body().collect()).await;
        let body = body.expect("the response ends").expect("the whole body").to_bytes();
        assert!(body.len() > VALUES * VALUE_TEXT_BYTES, "{}", body.len());
    });
}
