//! How long a connection may stay without a request, and how many connections there may be.

use lockstep_host::net::tls::{self, ServerSettings, Settings};
use lockstep_server::connection::listen::ServeOptions;
use tokio::io::AsyncWriteExt;

use crate::util::clock::{at, paused};
use crate::util::http2::PREFACE;
use crate::util::server::{Server, closed, options, slow_routes};

const HALF_A_HEAD: &[u8] = b"GET /at/0 HTTP/1.1\r\nHost: x\r\nX-Slow: ";
const HALF_A_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01";

#[test]
fn a_silent_connection_is_closed_and_delays_no_other() {
    for (sent, end) in [
        (&b""[..], (10_000, None)),
        (&PREFACE[..20], (10_000, None)),
        (HALF_A_HEAD, (60_000, None)),
        // The time does not run while the server works on an answer.
        (b"GET /at/90000 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", (90_000, Some(200))),
    ] {
        paused(async {
            let server = Server::start(slow_routes());
            let idle = server.send(sent).await;
            assert_eq!(closed(server.get("/at/0").await).await, (0, Some(200)));
            assert_eq!(closed(idle).await, end, "{}", sent.escape_ascii());
        });
    }
}

/// Jobs that write once a minute keep their connection. The limit of their next head begins with its first byte.
#[test]
fn an_idle_connection_stays_open() {
    paused(async {
        let server = Server::start(slow_routes());
        let mut client = server.send(b"GET /at/0 HTTP/1.1\r\nHost: x\r\n\r\n").await;
        tokio::time::sleep(std::time::Duration::from_secs(3_600)).await;
        tokio::io::AsyncWriteExt::write_all(&mut client, HALF_A_HEAD).await.expect("an open connection");
        assert_eq!(closed(client).await, (3_660_000, Some(200)));
    });
}

#[test]
fn single_bytes_extend_no_limit() {
    for (is_tls, sent, limit_ms) in
        [(false, &PREFACE[..20], 10_000), (false, HALF_A_HEAD, 60_000), (true, HALF_A_HELLO, 10_000)]
    {
        paused(async {
            let server = Server::start_with(slow_routes(), options(), is_tls.then(tls_server));
            let (first, last) = sent.split_at(sent.len() - 1);
            let mut client = server.send(first).await;
            at(limit_ms - 1).await;
            client.write_all(last).await.expect("an open connection");
            assert_eq!(closed(client).await, (limit_ms, None), "{}", sent.escape_ascii());
        });
    }
}

#[test]
fn a_connection_beyond_the_limit_waits_for_the_end_of_another() {
    paused(async {
        let server = Server::start_with(slow_routes(), ServeOptions { max_connections: 2, ..options() }, None);
        let _open = [server.get("/never").await, server.get("/at/700").await];
        assert_eq!(closed(server.get("/at/0").await).await, (700, Some(200)));
    });
}

#[test]
fn a_handshake_beyond_the_limit_ends_the_oldest() {
    paused(async {
        let server = Server::start_with(slow_routes(), options(), Some(tls_server().with_connections(4)));
        let mut clients = Vec::new();
        for time_ms in [0, 100, 200] {
            at(time_ms).await;
            clients.push(tokio::spawn(closed(server.send("").await)));
        }
        for (client, closed_ms) in clients.into_iter().zip([200, 10_100, 10_200]) {
            assert_eq!(client.await.expect("no panic"), (closed_ms, None));
        }
    });
}

fn tls_server() -> tls::Server {
    let dir = tempfile::tempdir().expect("a folder");
    let write = |name, text: String| {
        let path = format!("{}/{name}", dir.path().display());
        std::fs::write(&path, text).expect("a file");
        path
    };
    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let (cert_file, key_file) = (write("cert", pair.cert.pem()), write("key", pair.signing_key.serialize_pem()));
    let common = Settings { cert_file, key_file, ..Settings::default() };
    tls::Server::new(ServerSettings { common, ..ServerSettings::default() }).expect("valid files")
}
