//! The rows of HTTP/1: the JSON gateway, the pages, and the v2 API.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::site::Site;
use super::{Cost, Row};

/// The method and the path, and the body.
type Ask = (String, String);

pub const ROWS: &[Row] = &[
    ("JSON: get", |site| each(site, |nth| call("kv/range", json!({"key": text(&site.input.any_key(nth))})))),
    ("JSON: list", |site| send(site, 1, |_| call("kv/range", json!({"key": text("/r/"), "range_end": text("/r0")})))),
    ("JSON: put", |site| {
        let prefix = site.fresh();
        each(site, |nth| call("kv/put", put(site, &prefix, nth)))
    }),
    ("JSON: txn", |site| {
        let prefix = site.fresh();
        each(site, |nth| call("kv/txn", json!({"success": [{"request_put": put(site, &prefix, nth)}]})))
    }),
    ("JSON: grant", |site| each(site, |_| call("lease/grant", json!({"TTL": 3_600})))),
    ("page: health", |site| each(site, |_| bare("GET /health".to_owned()))),
    ("page: version", |site| each(site, |_| bare("GET /version".to_owned()))),
    ("page: metrics", |site| send(site, site.input.requests() / 20, |_| bare("GET /metrics".to_owned()))),
];

pub const V2: &[Row] = &[
    ("v2: put", |site| directory(site).map(|(_, cost)| cost)),
    ("v2: get", |site| {
        let (path, _) = directory(site)?;
        each(site, |nth| bare(format!("GET {path}{}", site.input.key(nth))))
    }),
    ("v2: get with quorum", |site| {
        let (path, _) = directory(site)?;
        each(site, |nth| bare(format!("GET {path}{}?quorum=true", site.input.key(nth))))
    }),
    ("v2: list", |site| {
        let (path, _) = directory(site)?;
        send(site, 20, |_| bare(format!("GET {path}?recursive=true")))
    }),
    ("v2 proxy: get", |site| {
        let (path, _) = directory(site)?;
        proxied(site, |nth| bare(format!("GET {path}{}", site.input.key(nth))))
    }),
    ("v2 proxy: put", |site| {
        let path = site.fresh();
        proxied(site, |nth| (format!("PUT /v2/keys{path}{nth}"), format!("value={nth}")))
    }),
    ("v2: delete", |site| {
        let (path, _) = directory(site)?;
        each(site, |nth| bare(format!("DELETE {path}{}", site.input.key(nth))))
    }),
    ("v2: delete recursively", |site| {
        let (path, _) = directory(site)?;
        send(site, 1, |_| bare(format!("DELETE {path}?recursive=true")))
    }),
];

fn text(plain: &str) -> String {
    STANDARD.encode(plain)
}

fn call(path: &str, body: Value) -> Ask {
    (format!("POST /v3/{path}"), body.to_string())
}

pub fn bare(line: String) -> Ask {
    (line, String::new())
}

fn put(site: &Site, prefix: &str, nth: usize) -> Value {
    let value = site.input.value(nth, site.input.value_bytes);
    json!({"key": text(&format!("{prefix}{}", site.input.key(nth))), "value": text(&value)})
}

/// Writes a new directory of the v2 API. Returns its path, and what that has cost.
fn directory(site: &Site) -> Result<(String, f64), String> {
    let path = format!("/v2/keys{}d", site.fresh());
    let value = |nth| format!("value={}", site.input.value(nth, site.input.value_bytes));
    each(site, |nth| (format!("PUT {path}{}", site.input.key(nth)), value(nth))).map(|cost| (path, cost))
}

fn each(site: &Site, ask: impl Fn(usize) -> Ask) -> Cost {
    send(site, site.input.requests(), ask)
}

fn send(site: &Site, count: usize, ask: impl Fn(usize) -> Ask) -> Cost {
    site.cost(async |_| exchange(&site.endpoint, count, ask).await)
}

/// What the requests of a row cost the v2 proxy.
fn proxied(site: &Site, ask: impl Fn(usize) -> Ask) -> Cost {
    let proxy = site.proxy("--proxy on --listen-client-urls http://LISTEN --initial-cluster PEERS --data-dir proxy")?;
    proxy.cost(async |_| exchange(&proxy.endpoint, site.input.requests(), ask).await)
}

/// Sends so many requests, one after the other on one connection.
pub async fn exchange(endpoint: &str, count: usize, ask: impl Fn(usize) -> Ask) -> Result<(), String> {
    let exchange = async || -> Result<(), Box<dyn std::error::Error>> {
        let socket = TcpStream::connect(endpoint).await?;
        socket.set_nodelay(true)?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        for (line, body) in (0..count).map(&ask) {
            let (method, path) = line.split_once(' ').ok_or("a request lacks its method")?;
            let kind = if method == "POST" { "application/json" } else { "application/x-www-form-urlencoded" };
            let request = http::Request::builder().method(method).uri(path).header("host", endpoint);
            sender.ready().await?;
            let mut response = sender.send_request(request.header("content-type", kind).body(body)?).await?;
            if !response.status().is_success() {
                return Err(format!("{line}: {}", response.status()).into());
            }
            while response.frame().await.transpose()?.is_some() {}
        }
        Ok(())
    };
    exchange().await.map_err(|why| why.to_string())
}
