//! Plain HTTP/1 requests.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::wait::PATIENCE;

/// Sends an HTTP GET. Returns the status and the body of the response, or `None` if there is no valid response.
pub fn http_get(url: &str, path: &str) -> Option<(u16, String)> {
    let host = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(host).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}
