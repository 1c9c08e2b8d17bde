//! A small HTTP/1 client that shows responses as they are.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use lockstep_core::base64;

use super::wait::PATIENCE;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// With names in lower case. A repeated header has a line for each value.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Response {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// The index of the v2 API's tree.
    pub fn index(&self) -> u64 {
        self.header("x-etcd-index").parse().unwrap_or_default()
    }
}

/// A connection that is used for one request after the other.
pub struct Connection {
    host: String,
    /// The line of the header `Authorization`, or nothing.
    authorization: String,
    stream: BufReader<TcpStream>,
}

impl Connection {
    pub fn open(url: &str) -> Connection {
        let host = url.trim_start_matches("http://").to_owned();
        Connection { host, authorization: String::new(), stream: BufReader::new(connect(url)) }
    }

    /// Sets the user of the next requests: `name:password`, another value for `Authorization`, or nothing.
    pub fn log_in(&mut self, user: &str) {
        self.authorization = match user.contains(':') {
            true => format!("Authorization: Basic {}\r\n", base64::encode(user.as_bytes())),
            false if user.is_empty() => String::new(),
            false => format!("Authorization: {user}\r\n"),
        };
    }

    /// Sends a request. `kind` is the type of its body.
    pub fn send(&mut self, method: &str, target: &str, kind: &str, body: &[u8]) {
        let kind = if kind.is_empty() { String::new() } else { format!("Content-Type: {kind}\r\n") };
        let (host, user, length) = (&self.host, &self.authorization, body.len());
        let head =
            format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{user}{kind}Content-Length: {length}\r\n\r\n");
        self.stream.get_mut().write_all(&[head.as_bytes(), body].concat()).expect("a request");
    }

    pub fn ask(&mut self, method: &str, target: &str, kind: &str, body: &[u8]) -> Response {
        self.send(method, target, kind, body);
        let mut response = self.head();
        response.body = if method == "HEAD" { String::new() } else { self.body(&response) };
        if response.header("connection") == "close" {
            let authorization = std::mem::take(&mut self.authorization);
            *self = Connection { authorization, ..Connection::open(&self.host) };
        }
        response
    }

    pub fn head(&mut self) -> Response {
        read_head(&mut self.stream).expect("the head of a response")
    }

    fn body(&mut self, head: &Response) -> String {
        let mut body = Vec::new();
        if head.header("transfer-encoding") == "chunked" {
            while let Some(chunk) = self.chunk() {
                body.extend_from_slice(&chunk);
            }
        } else {
            body.resize(head.header("content-length").parse().unwrap_or_default(), 0);
            self.stream.read_exact(&mut body).expect("a body");
        }
        String::from_utf8(body).expect("a text")
    }

    /// `None` is the end of the body.
    pub fn chunk(&mut self) -> Option<Vec<u8>> {
        read_chunk(&mut self.stream).expect("a chunk")
    }

    /// What arrives within `patience`, as it is.
    pub fn rest(&mut self, patience: Duration) -> String {
        self.stream.get_mut().set_read_timeout(Some(patience)).expect("an option");
        let mut rest = Vec::new();
        if let Err(error) = self.stream.read_to_end(&mut rest) {
            assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{error}");
        }
        String::from_utf8(rest).expect("a text")
    }
}

pub fn connect(url: &str) -> TcpStream {
    try_connect(url).expect("the server accepts")
}

/// Sends an HTTP GET. Returns the status and the body of the response, or `None` if there is no valid response.
pub fn http_get(url: &str, path: &str) -> Option<(u16, String)> {
    let host = url.trim_start_matches("http://");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    exchange(url, request.as_bytes()).ok().map(|response| (response.status, response.body))
}

/// Sends these bytes on a new connection, and reads until the server closes the connection.
pub fn exchange(url: &str, request: &[u8]) -> io::Result<Response> {
    let mut stream = BufReader::new(try_connect(url)?);
    stream.get_mut().write_all(request)?;
    let (head, mut body) = (read_head(&mut stream)?, Vec::new());
    // etcd resets the connection after its response if it has not read the whole request.
    if let Err(error) = stream.read_to_end(&mut body)
        && error.kind() != ErrorKind::ConnectionReset
    {
        return Err(error);
    }
    if head.header("transfer-encoding") == "chunked" {
        let mut chunks = &body[..];
        body = Vec::from_iter(std::iter::from_fn(|| read_chunk(&mut chunks).ok()?)).concat();
    }
    Ok(Response { body: String::from_utf8(body).map_err(io::Error::other)?, ..head })
}

fn try_connect(url: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(url.trim_start_matches("http://"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

pub fn read_head(stream: &mut impl BufRead) -> io::Result<Response> {
    let first = read_line(stream)?;
    let status = first.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| io::Error::other(format!("no status in {first:?}")))?;
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = read_line(stream)?.split_once(": ") {
        let entry = headers.entry(name.to_ascii_lowercase());
        entry.and_modify(|all| *all = format!("{all}\n{value}")).or_insert_with(|| value.to_owned());
    }
    Ok(Response { status, headers, body: String::new() })
}

fn read_chunk(stream: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let length = usize::from_str_radix(&read_line(stream)?, 16).map_err(io::Error::other)?;
    let mut chunk = vec![0; length + 2];
    stream.read_exact(&mut chunk)?;
    chunk.truncate(length);
    Ok((length > 0).then_some(chunk))
}

fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    stream.lines().next().unwrap_or_else(|| Err(ErrorKind::UnexpectedEof.into()))
}
