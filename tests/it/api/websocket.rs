//! Websockets of the JSON gateway, compared with those of a real etcd: both servers get the same messages, and must
//! send the same ones.
//!
//! A session has a command in each line:
//!
//! ```text
//! a open /v3/watch     opens the websocket `a`
//! a text {"x":1}       sends a text message; `a bytes` sends a binary one
//! a hear 2             receives two messages
//! a close 1000         closes the websocket with this code, and receives the reply
//! a ended              the server closes the websocket, and sends nothing before
//! post kv/put {"x":1}  sends a request without a websocket
//! ```

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};
use tokio_tungstenite::tungstenite::{Error, Message, WebSocket};

use crate::api::gateway::{Pair, ask, lines_of_stream, masked, without_blanks_after_commas};
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::connect;
use crate::util::oracle::Etcd;

/// The example of RFC 6455: a client's key, and the header that proves that the server has read it.
const KEY: &str = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const PROOF: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
const UPGRADE: &str = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n";
const VERSION: &str = "Sec-WebSocket-Version: 13\r\n";

/// Sends a handshake. Returns the head of the response.
fn shake_hands(stream: &mut (impl Read + Write), path: &str, more: &str) -> String {
    let host = if more.contains("Host:") { "" } else { "Host: localhost\r\n" };
    write!(stream, "GET {path} HTTP/1.1\r\n{host}{UPGRADE}{VERSION}{KEY}{more}\r\n").expect("a handshake is sent");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("the response has a head");
        head.extend(byte);
    }
    String::from_utf8(head).expect("the head is text")
}

fn open<S: Read + Write>(mut stream: S, path: &str) -> WebSocket<S> {
    let head = shake_hands(&mut stream, path, "");
    assert!(head.starts_with("HTTP/1.1 101 ") && head.contains(PROOF), "{path}: {head}");
    WebSocket::from_raw_socket(stream, Role::Client, None)
}

/// What a client receives, apart from pings.
#[derive(Debug, PartialEq, Eq)]
enum Heard {
    Text(String),
    Closed(u16),
    /// The connection has ended without a close frame.
    Ended,
}

fn hear<S: Read + Write>(socket: &mut WebSocket<S>) -> Heard {
    loop {
        return match socket.read() {
            Ok(Message::Text(text)) => Heard::Text(without_blanks_after_commas(&masked(&text.replace('\u{a0}', " ")))),
            Ok(Message::Close(frame)) => Heard::Closed(frame.map_or(1005, |frame| frame.code.into())),
            Ok(Message::Ping(_) | Message::Pong(_)) => continue,
            Ok(message) => panic!("unexpected: {message:?}"),
            Err(Error::Io(error)) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("the server sends nothing")
            }
            Err(_) => Heard::Ended,
        };
    }
}

/// Runs a session. Returns each command with the responses that it has received.
fn run(url: &str, session: &str) -> Vec<String> {
    let mut sockets: BTreeMap<&str, WebSocket<TcpStream>> = BTreeMap::new();
    let mut heard = Vec::new();
    for line in session.lines().map(str::trim).filter(|line| !line.is_empty()) {
        heard.push(line.to_owned());
        let (name, rest) = line.split_once(' ').expect("a command has two words");
        let (verb, what) = rest.split_once(' ').unwrap_or((rest, ""));
        if name == "post" {
            let answer = ask(url, "POST", &format!("/v3/{verb}"), "", what.as_bytes());
            assert_eq!(answer.status, 200, "{line}: {answer:?}");
            continue;
        }
        if verb == "open" {
            sockets.insert(name, open(connect(url), what));
            continue;
        }
        let socket = sockets.get_mut(name).expect("an open websocket");
        match verb {
            "text" => socket.send(Message::text(what)).expect("a message is sent"),
            "bytes" => socket.send(Message::binary(what.as_bytes().to_vec())).expect("a message is sent"),
            "hear" => {
                let count: usize = what.parse().expect("a number");
                heard.extend((0..count).map(|_| format!("{:?}", hear(socket))));
            }
            "close" => {
                let code = CloseCode::from(what.parse::<u16>().expect("a code"));
                socket.close(Some(CloseFrame { code, reason: "".into() })).expect("a close frame is sent");
                heard.push(format!("{:?}", hear(socket)));
            }
            // etcd ends the connection without a close frame.
            "ended" => assert!(matches!(hear(socket), Heard::Ended | Heard::Closed(1000)), "{url}: {heard:#?}"),
            _ => panic!("unknown command: {line}"),
        }
    }
    heard
}

const SESSIONS: &[&str] = &[
    // Several watches on one websocket: events, progress, cancellation.
    r#"
    a open /v3/watch
    a text {"create_request":{"key":"Zm9v"}}
    a hear 1
    a text {"create_request":{"key":"YQ==","range_end":"Yg==","watch_id":"7","prev_kv":true}}
    a hear 1
    a text {"create_request":{"key":"eA==","watch_id":"7"}}
    a hear 1
    post kv/put {"key":"Zm9v","value":"MQ=="}
    a hear 1
    post kv/put {"key":"YWI=","value":"AAEC"}
    a hear 1
    post kv/put {"key":"YWI=","value":"PD4m"}
    a hear 1
    post kv/deleterange {"key":"YWI="}
    a hear 1
    a text {"progress_request":{}}
    a hear 1
    a text {"cancel_request":{"watch_id":"7"}}
    a hear 1
    post kv/put {"key":"YWI=","value":"MQ=="}
    post kv/put {"key":"Zm9v","value":"Mg=="}
    a hear 1
    a close 1000
    "#,
    // Events of the past, and a revision that was compacted.
    r#"
    post kv/put {"key":"b2xk","value":"MQ=="}
    post kv/put {"key":"b2xk","value":"Mg=="}
    a open /v3beta/watch
    a text {"create_request":{"key":"b2xk","start_revision":"2"}}
    a hear 2
    post kv/compaction {"revision":"4"}
    a text {"create_request":{"key":"b2xk","start_revision":"2"}}
    a hear 2
    a close 1001
    "#,
    // How requests are divided into messages does not matter.
    r#"
    a open /v3/watch?method=GET
    a bytes {"create_request":{"key":"Zm9v"}}
    a hear 1
    a text {"create_request":{"key":"YQ=="}} {"createRequest":{"key":"Yg=="}}
    a hear 2
    a text {"create_request":
    a text {"key":"Yw=="}}
    a hear 1
    a close 4000
    "#,
    // Invalid JSON ends the requests, but not the events.
    r#"
    a open /v3/watch
    a text {"create_request":{"key":"aGVyZQ=="}}
    a hear 1
    a text {"create_request"}
    post kv/put {"key":"aGVyZQ==","value":"MQ=="}
    a hear 1
    "#,
    r#"
    post lease/grant {"TTL":"100","ID":"7"}
    a open /v3/lease/keepalive
    a text {"ID":"7"}
    a hear 1
    a text {"ID":"77"}
    a hear 1
    a text {"ID":"7"}{"ID":"7"}
    a hear 2
    post lease/revoke {"ID":"7"}
    a text {"ID":"7"}
    a hear 1
    a close 1000
    "#,
    // There is a websocket at each path, but not always a method.
    r#"
    a open /v3/nothing
    a hear 1
    a ended
    b open /v3/
    b hear 1
    b ended
    "#,
];

#[test]
fn sessions_as_etcd() {
    let Some(pair) = Pair::start(&[]) else { return };
    for session in SESSIONS {
        let [theirs, ours] = [&pair.etcd, &pair.ours].map(|c| run(&c.members[0].client_url(), session));
        assert_eq!(ours, theirs, "(left: lockstepd, right: etcd)");
    }
}

/// etcd 3.7 answers only `watch` and `lease/keepalive` on a websocket: before it calls another method, it waits for the
/// end of the requests. So its responses to a POST are the model here.
#[test]
fn an_election_is_observed_as_with_a_post() {
    let Some(mut pair) = Pair::start(&[]) else { return };
    pair.ask("POST", "/v3/lease/grant", "", br#"{"TTL":"100","ID":"8"}"#);
    let campaign = br#"{"name":"dHdv","lease":"8","value":"b25l"}"#;
    assert!(pair.ask("POST", "/v3/election/campaign", "", campaign).body.contains(r#""rev":"2""#));
    let etcd = pair.etcd.members[0].client_url();
    let mut socket = open(connect(&pair.ours.members[0].client_url()), "/v3/election/observe");
    socket.send(Message::text(r#"{"name":"dHdv"}"#)).unwrap();
    let leader = r#""leader":{"name":"dHdv","key":"dHdvLzg=","rev":"2","lease":"8"}"#;
    for value in ["eA==", "eQ=="] {
        let (_, lines) = lines_of_stream(&etcd, "/v3/election/observe", r#"{"name":"dHdv"}"#, 1);
        assert_eq!(hear(&mut socket), Heard::Text(lines[0].clone()));
        pair.ask("POST", "/v3/election/proclaim", "", format!(r#"{{{leader},"value":"{value}"}}"#).as_bytes());
    }
    pair.agree();
}

#[test]
fn handshakes_as_etcd() {
    let Some(mut pair) = Pair::start(&["--host-whitelist=127.0.0.1,localhost"]) else { return };
    let key = |key: &str| format!("{UPGRADE}{VERSION}Sec-WebSocket-Key: {key}\r\n");
    // Each case has the status of etcd's response.
    let cases = [
        ("GET", "Upgrade: websocket\r\n".to_owned(), 501),
        ("GET", format!("Connection: upgrade\r\nUpgrade: h2c\r\n{VERSION}{KEY}"), 501),
        ("POST", format!("{UPGRADE}{VERSION}{KEY}"), 405),
        ("GET", format!("{UPGRADE}{KEY}"), 400),
        ("GET", format!("{UPGRADE}Sec-WebSocket-Version: 12\r\n{KEY}"), 400),
        ("GET", format!("{UPGRADE}{VERSION}"), 400),
        ("GET", key("dGhlIHNhbXBsZQ=="), 400),
        ("GET", key("dGhlIHNhbXBsZSBub25jZSE="), 400),
        ("GET", key("dGhl_HNhbXBsZSBub25jZQ=="), 400),
        ("GET", format!("Host: bad.example\r\n{UPGRADE}{VERSION}{KEY}"), 421),
    ];
    for (method, headers, status) in cases {
        assert_eq!(pair.ask(method, "/v3/watch", &headers, b"").status, status, "{method} {headers}");
    }
    pair.agree();
    for protocol in ["Bearer, abc", "Bearer", "mqtt", "mqtt, Bearer"] {
        let [theirs, ours] = [&pair.etcd, &pair.ours].map(|cluster| {
            let mut stream = connect(&cluster.members[0].client_url());
            let head = shake_hands(&mut stream, "/v3/watch", &format!("Sec-WebSocket-Protocol: {protocol}\r\n"));
            let lines = head.lines().map(str::to_ascii_lowercase);
            let mut lines: Vec<String> = lines
                .filter(|line| ["http/", "upgrade", "connection", "sec-"].iter().any(|p| line.starts_with(p)))
                .collect();
            lines.sort();
            lines
        });
        assert_eq!(ours, theirs, "{protocol} (left: lockstepd, right: etcd)");
    }
}

/// Browsers apply CORS to requests, but not to websockets, and etcd lets every page in.
#[test]
fn pages_of_other_origins_are_refused() {
    let ours = Cluster::lockstep(1, &["--cors=http://a.example:8080"]);
    for (headers, status) in [
        ("", "101"),
        ("Origin: http://a.example:8080\r\n", "101"),
        ("Origin: http://b.example\r\n", "403"),
        ("Origin: null\r\n", "403"),
        ("Host: localhost:80\r\nOrigin: http://localhost:80\r\n", "101"),
        ("Host: localhost:80\r\nOrigin: http://localhost:81\r\n", "403"),
    ] {
        let head = shake_hands(&mut connect(&ours.members[0].client_url()), "/v3/watch", headers);
        assert_eq!(head.split(' ').nth(1), Some(status), "{headers:?}: {head}");
    }
}

#[test]
fn websockets_with_tls_as_etcd() {
    let ca = Authority::new();
    let server = ca.issue("server", &["localhost", "127.0.0.1"]);
    let flags = [format!("--cert-file={}", server.cert_file), format!("--key-file={}", server.key_file)];
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(
        CertificateDer::pem_file_iter(&server.trusted_ca_file).expect("the file of the CA").map(Result::unwrap),
    );
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let heard = [Kind::Lockstepd, Kind::Etcd(Etcd::V37)].map(|kind| {
        let mut cluster = Cluster::prepare(kind, 1, &flags.each_ref().map(String::as_str))?;
        let member = &mut cluster.members[0];
        let url = member.client_url();
        // Both kinds of clients use the same port, so the test can wait for the server without TLS.
        let both = format!("--listen-client-urls={url},{}", url.replace("http:", "https:"));
        member.args_mut().push(both);
        member.spawn();
        member.wait_ready();
        let tls = rustls::ClientConnection::new(config.clone(), "localhost".try_into().unwrap()).unwrap();
        let mut socket = open(rustls::StreamOwned::new(tls, connect(&url)), "/v3/watch");
        socket.send(Message::text(r#"{"create_request":{"key":"Zm9v"}}"#)).unwrap();
        let created = hear(&mut socket);
        socket.close(None).unwrap();
        Some((created, hear(&mut socket)))
    });
    let [Some(ours), theirs] = heard else { panic!("lockstepd is built") };
    assert_eq!(ours.1, Heard::Closed(1005));
    assert!(theirs.is_none_or(|theirs| theirs == ours), "{ours:?}");
}

/// The frames are built by hand, because no library sends them.
#[test]
fn invalid_and_large_messages_end_the_websocket() {
    let Some(pair) = Pair::start(&[]) else { return };
    let [etcd, ours] = [&pair.etcd, &pair.ours].map(|cluster| cluster.members[0].client_url());
    let answer = |url: &str, frame: &[u8]| {
        let mut socket = open(connect(url), "/v3/watch");
        socket.get_mut().write_all(frame).expect("a frame is sent");
        hear(&mut socket)
    };
    // A frame without a mask, one with a reserved bit, and the continuation of nothing.
    for frame in [&b"\x81\x02{}"[..], b"\xc1\x82\0\0\0\0{}", b"\x80\x82\0\0\0\0{}"] {
        assert_eq!([answer(&etcd, frame), answer(&ours, frame)], [Heard::Closed(1002), Heard::Closed(1002)]);
    }
    assert_eq!(answer(&ours, b"\x81\x82\0\0\0\0\xff\xff"), Heard::Closed(1007));
    // The head of a frame with 5 MiB. The limit is that of other requests.
    let head = [&b"\x81\xff"[..], &(5_u64 << 20).to_be_bytes(), &[0; 4]].concat();
    assert_eq!(answer(&ours, &head), Heard::Closed(1009));
    // etcd does not answer a session that begins with invalid JSON.
    for text in ["x", r#"{"create_request":5}"#] {
        let mut socket = open(connect(&ours), "/v3/watch");
        socket.send(Message::text(text)).unwrap();
        let heard = hear(&mut socket);
        assert!(
            matches!(&heard, Heard::Text(text) if text.starts_with(r#"{"code":3,"message":"#)),
            "{text}: {heard:?}"
        );
        assert_eq!(hear(&mut socket), Heard::Closed(1000));
    }
}

#[test]
fn other_methods_are_answered_once() {
    let ours = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let url = ours.members[0].client_url();
    let large = "YWJj".repeat(300_000);
    for (path, text, status) in [
        ("/v3/kv/put", format!(r#"{{"key":"Zm9v","value":"{large}"}}"#), "revision"),
        ("/v3/kv/range", r#"{"key":"Zm9v"}"#.to_owned(), &large),
        ("/v3/kv/put", "{}".to_owned(), "key is not provided"),
    ] {
        let mut socket = open(connect(&url), path);
        socket.send(Message::text(text)).unwrap();
        let heard = hear(&mut socket);
        assert!(matches!(&heard, Heard::Text(text) if text.contains(status)), "{path}: {heard:?}");
        assert_eq!(hear(&mut socket), Heard::Closed(1000));
    }
}

/// The server holds back events while a client does not read.
#[test]
fn a_slow_reader_misses_no_event() {
    const EVENTS: usize = 40;
    let ours = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let mut socket = open(connect(&ours.members[0].client_url()), "/v3/watch");
    socket.send(Message::text(r#"{"create_request":{"key":"Zm9v"}}"#)).unwrap();
    assert!(matches!(hear(&mut socket), Heard::Text(_)));
    for _ in 0..EVENTS {
        // All events together are far larger than the buffers of the connection.
        ours.client(0).set("foo", vec![b'x'; 750_000]);
    }
    let mut received = 0;
    while received < EVENTS {
        let Ok(Message::Text(text)) = socket.read() else { panic!("only {received} events were received") };
        received += text.matches(r#""kv":"#).count();
    }
    assert_eq!(received, EVENTS);
}

#[test]
fn pings_find_clients_that_are_gone() {
    let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=4s"];
    let ours = Cluster::lockstep(1, &flags);
    let url = ours.members[0].client_url();
    let mut silent = connect(&url);
    shake_hands(&mut silent, "/v3/watch", "");
    let mut alive = open(connect(&url), "/v3/watch");
    // A client that reads also answers pings. Seven pings take longer than interval and timeout together.
    for _ in 0..7 {
        assert!(matches!(alive.read(), Ok(Message::Ping(_))));
        alive.flush().unwrap();
    }
    let mut received = Vec::new();
    silent.read_to_end(&mut received).expect("the server ends the connection");
    // Pings, and a close frame with code 1008.
    assert!(received.starts_with(b"\x89\0") && received.windows(2).any(|two| two == 1008_u16.to_be_bytes()));
    alive.send(Message::text(r#"{"create_request":{"key":"Zm9v"}}"#)).unwrap();
    assert!(matches!(hear(&mut alive), Heard::Text(_)));
}

#[test]
fn a_shutdown_closes_websockets() {
    let mut ours = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let url = ours.members[0].client_url();
    let mut reader = open(connect(&url), "/v3/watch");
    // This client neither reads nor closes its connection.
    let mut idle = connect(&url);
    shake_hands(&mut idle, "/v3/watch", "");
    let began = Instant::now();
    ours.members[0].terminate();
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
    assert_eq!(hear(&mut reader), Heard::Closed(1001));
}
