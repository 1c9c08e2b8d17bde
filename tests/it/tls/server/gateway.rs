//! Certificates at the JSON gateway while authentication is enabled. etcd gives the same responses.

use rcgen::DistinguishedName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const REFUSED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected\n";

impl Server {
    /// The status, the headers and the body of a response to the client with this certificate.
    fn request(&self, pki: &Pki, certificate: &str, method: &str, path: &str, body: &str) -> (u16, String, String) {
        self.exchange(
            pki,
            certificate,
            &format!("{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
        )
    }

    fn exchange(&self, pki: &Pki, certificate: &str, request: &str) -> (u16, String, String) {
        let text = runtime().block_on(async {
            let client = Client::new(pki.client(certificate)).expect("the client's files are good");
            let socket = TcpStream::connect(self.address("client")).await.expect("the port is open");
            let stream = client.connect(Stream::Tcp(socket), "127.0.0.1", Protocol::Http1).await;
            let (mut stream, mut text) = (stream.expect("a connection"), String::new());
            stream.write_all(request.as_bytes()).await.expect("the request is sent");
            // A server may close the connection without the end of TLS.
            let _ = stream.read_to_string(&mut text).await;
            text
        });
        let (head, body) = text.split_once("\r\n\r\n").expect("a response");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        let mut headers: Vec<String> = head.lines().skip(1).map(str::to_ascii_lowercase).collect();
        headers.retain(|line| !line.starts_with("date:") && !line.starts_with("connection:"));
        headers.sort();
        (status, headers.join("\n"), body.to_owned())
    }
}

#[test]
fn cve_2018_16886_the_gateway_refuses_certificates_with_a_name() {
    let pki = Pki::new();
    pki.0.issue_with("nameless", &["localhost"], |params| params.distinguished_name = DistinguishedName::new());
    let flags = "$CERT --trusted-ca-file=DIR/ca.pem --client-cert-auth $PEER_CERT";
    let responses = programs().into_iter().map(|program| {
        let server = Server::start(&program, &pki, flags);
        let ask = |certificate: &str, path: &str, body: &str| server.request(&pki, certificate, "POST", path, body);
        for (path, body) in [
            ("/v3/auth/user/add", r#"{"name":"root","password":"root"}"#),
            ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
            ("/v3/auth/enable", "{}"),
        ] {
            // Without authentication, the name does not matter.
            assert_eq!(ask("bob", path, body).0, 200, "{path}");
        }
        let range = r#"{"key":"YQ=="}"#;
        let mut refused = vec![ask("bob", "/v3/kv/range", range)];
        refused.extend(["GET", "OPTIONS"].map(|method| server.request(&pki, "bob", method, "/v3/nothing", "")));
        refused.push(ask("bob", "/v3beta/kv/range", range));
        for (status, _, body) in &refused {
            assert_eq!((*status, body.as_str()), (400, REFUSED), "{}", program.display());
        }
        assert_eq!(server.request(&pki, "bob", "GET", "/version", "").0, 200);
        let token = ask("nameless", "/v3/auth/authenticate", r#"{"name":"root","password":"root"}"#);
        assert_eq!(token.0, 200, "{}", token.2);
        assert_eq!(ask("nameless", "/v3/kv/range", range).0, 403);
        refused
    });
    let responses: Vec<_> = responses.collect();
    assert!(responses.iter().all(|some| *some == responses[0]), "{responses:#?}");
}

/// Better than etcd, which refuses every request with such a certificate.
#[test]
fn a_client_with_a_named_certificate_logs_in_and_never_is_the_user_of_that_name() {
    let pki = Pki::new();
    pki.0.issue("root", &["localhost"]);
    let flags = "$CERT --trusted-ca-file=DIR/ca.pem --client-cert-auth $PEER_CERT";
    let server = Server::start(&lockstepd(), &pki, flags);
    let ask = |path: &str, more: &str, body: &str| {
        let request = format!("POST /v3/{path} HTTP/1.0\r\n{more}Content-Length: {}\r\n\r\n{body}", body.len());
        let (status, _, body) = server.exchange(&pki, "root", &request);
        (status, body)
    };
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"root"}"#),
        ("auth/user/add", r#"{"name":"weak","password":"weak"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
        ("auth/status", "{}"),
    ] {
        assert_eq!(ask(path, "", body).0, 200, "{path}");
    }
    let [root, weak] = ["root", "weak"].map(|name| {
        let (_, body) = ask("auth/authenticate", "", &format!(r#"{{"name":"{name}","password":"{name}"}}"#));
        serde_json::from_str::<serde_json::Value>(&body).expect("JSON")["token"].as_str().expect("a token").to_owned()
    });
    let range = r#"{"key":"YQ=="}"#;
    for name in ["Authorization", "Grpc-Metadata-Authorization", "Grpc-Metadata-Token"] {
        for (token, status) in [(&root[..], 200), (&weak, 403), ("aaaa.1", 401), ("", 401), ("Bearer ", 401)] {
            assert_eq!(ask("kv/range", &format!("{name}: {token}\r\n"), range).0, status, "{name}: {token}");
        }
    }
    assert_eq!(ask("kv/range", "Cookie: token=x\r\n", range), (400, REFUSED.to_owned()));

    // A websocket ignores the header `Authorization`. So its call has no token, and must not have a user either.
    let protocol = format!("Sec-WebSocket-Protocol: Bearer, {root}");
    for (more, expected) in [(&protocol[..], r#"{"header":"#), ("Authorization: x", "user name is empty")] {
        let heard = runtime().block_on(async {
            let client = Client::new(pki.client("root")).expect("the client's files are good");
            let socket = TcpStream::connect(server.address("client")).await.expect("the port is open");
            let mut stream = client.connect(Stream::Tcp(socket), "127.0.0.1", Protocol::Http1).await.expect("TLS");
            let handshake = format!(
                "GET /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                 Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{more}\r\n\r\n"
            );
            stream.write_all(handshake.as_bytes()).await.expect("the handshake is sent");
            let mut heard = Vec::new();
            while !heard.ends_with(b"\r\n\r\n") {
                heard.push(stream.read_u8().await.expect("the head of the response"));
            }
            // A frame of text whose mask is zero.
            let frame = [&[0x81, 0x80 | range.len() as u8, 0, 0, 0, 0], range.as_bytes()].concat();
            stream.write_all(&frame).await.expect("the request is sent");
            while !heard.ends_with(b"}") {
                heard.push(stream.read_u8().await.expect("a message"));
            }
            String::from_utf8_lossy(&heard).into_owned()
        });
        assert!(heard.contains(expected), "{more}: {heard}");
    }
}

/// In the v2 API, a certificate names a user, who needs no password. With any other certificate, a client is a guest.
#[test]
fn a_certificate_names_a_user_of_the_v2_api() {
    let pki = Pki::new();
    let flags = "$CERT --trusted-ca-file=DIR/ca.pem --client-cert-auth $PEER_CERT --enable-v2";
    let server = Server::start(&lockstepd(), &pki, flags);
    let ask = |name: &str, method: &str, path: &str, body: &str| server.request(&pki, name, method, path, body).0;
    for (page, body, status) in [
        ("users/root", r#"{"user":"root","password":"root"}"#, 201),
        ("users/bob", r#"{"user":"bob","password":"bob","roles":["root"]}"#, 200),
        ("roles/guest", r#"{"role":"guest"}"#, 201),
        ("enable", "", 200),
    ] {
        assert_eq!(ask("bob", "PUT", &format!("/v2/auth/{page}"), body), status, "{page}");
    }
    assert_eq!(ask("bob", "PUT", "/v2/keys/a?value=1", ""), 201);
    for path in ["/v2/keys/a", "/v2/auth/users"] {
        assert_eq!((ask("bob", "GET", path, ""), ask("server", "GET", path, "")), (200, 401), "{path}");
    }
}
