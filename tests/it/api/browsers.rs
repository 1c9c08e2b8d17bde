//! No web page reads or writes keys unless `--cors` names it. Programs are served.

use std::io::{BufReader, Write};

use crate::util::cluster::Cluster;
use crate::util::http::{connect, read_head};

const RANGE: &str = "POST /v3/kv/range";
const KEYS: &str = "GET /v2/keys/";
const BROWSER: &str = "Accept-Language: en;User-Agent: Mozilla/5.0";
const UPGRADE: &str = "Connection: Upgrade;Upgrade: websocket;Sec-WebSocket-Version: 13;Sec-WebSocket-Key: \
                       dGhlIHNhbXBsZSBub25jZQ==;Host: store.example;Origin: http://store.example";

/// `;` separates the headers. Returns the status, and the origin that may see the answer.
fn ask(url: &str, request: &str, headers: &str) -> (u16, String) {
    let body = if request.starts_with("POST") { r#"{"key":"YQ=="}"# } else { "" };
    let headers = headers.replace(';', "\r\n");
    let text = format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut stream = BufReader::new(connect(url));
    stream.get_mut().write_all(text.as_bytes()).expect("a request");
    let response = read_head(&mut stream).expect("an answer");
    (response.status, response.header("access-control-allow-origin").to_owned())
}

#[test]
fn pages_are_refused_by_default() {
    let cluster = Cluster::lockstep(1, &["--enable-v2"]);
    let (member, rebound) = (&cluster.members[0], format!("Host: evil.example;{BROWSER}"));
    for (request, headers, status) in [
        (RANGE, "Host: 127.0.0.1;Origin: https://news.example", 403),
        (RANGE, "Host: 127.0.0.1;Origin: null", 403),
        (RANGE, "Host: localhost:2379;Origin: http://localhost:8080", 403),
        ("OPTIONS /etcdserverpb.KV/Put", "Host: 127.0.0.1;Origin: https://news.example", 403),
        // The page's own name resolves to the member.
        (RANGE, "Host: evil.example;Origin: http://evil.example", 403),
        (KEYS, &rebound, 403),
        ("GET /v3/watch", &format!("{UPGRADE};{BROWSER}"), 403),
        (KEYS, "Host: evil.example;Accept-Language: *", 403),
        ("GET /status", &rebound, 403),
        ("GET /status.json", &rebound, 403),
        ("GET /status", &format!("Host: 127.0.0.1;{BROWSER}"), 200),
        ("GET /health", &rebound, 200),
        (RANGE, "Host: store.example", 200),
        (RANGE, "Host: [::1]:2379;Origin: http://[::1]:2379", 200),
        (KEYS, &format!("Host: 127.0.0.1;{BROWSER}"), 200),
        // Deno, Node.js, and a library for websockets.
        (RANGE, "Host: store.example;Accept-Language: *", 200),
        (KEYS, "Host: store.example;Accept-Language: *;Sec-Fetch-Mode: cors", 200),
        ("GET /v3/watch", UPGRADE, 101),
    ] {
        assert_eq!(ask(&member.client_url(), request, headers), (status, String::new()), "{request} {headers}");
    }
    assert_eq!(ask(&member.peer_url(), "GET /members", &rebound).0, 403);
    assert_eq!(ask(&member.peer_url(), "GET /members", "Host: store.example").0, 200);
}

#[test]
fn flags_admit_pages() {
    let cors = "--cors=HTTPS://Console.example:443/, http://b.example:1,tauri://localhost,app://./,file://";
    let flags = [cors, "--host-whitelist=*,store.example"];
    let cluster = Cluster::lockstep(1, &flags);
    for (headers, status, origin) in [
        ("Host: other.example;Origin: https://console.example", 200, "https://console.example"),
        ("Host: other.example;Origin: http://b.example:1", 200, "http://b.example:1"),
        ("Host: other.example;Origin: tauri://localhost", 200, "tauri://localhost"),
        ("Host: other.example;Origin: app://.", 200, "app://."),
        ("Host: other.example;Origin: file://", 200, "file://"),
        ("Host: other.example;Origin: null", 403, ""),
        ("Host: store.example;Origin: http://store.example", 200, ""),
        ("Host: other.example;Origin: http://console.example", 403, ""),
        ("Host: other.example;Origin: http://other.example", 403, ""),
    ] {
        assert_eq!(ask(&cluster.members[0].client_url(), RANGE, headers), (status, origin.to_owned()), "{headers}");
    }
}
