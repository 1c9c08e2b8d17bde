//! An S3 server on loopback that serves a directory for reading, and delays each answer like a distant one.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const PAGE: usize = 1_000;

pub struct Distant {
    pub dir: PathBuf,
    /// The names and sizes that a listing shows. Reading a name without a file is refused.
    pub listed: BTreeMap<String, u64>,
    pub delay: Duration,
    pub requests: AtomicU64,
}

/// The status with any further header lines, and the body.
type Answer = (String, Vec<u8>);

impl Distant {
    /// Serves until the process ends. Returns the endpoint.
    pub fn serve(self: Arc<Self>) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = self.clone();
                std::thread::spawn(move || server.converse(&stream));
            }
        });
        Ok(endpoint)
    }

    fn converse(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        loop {
            let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
            let target = head.first().and_then(|line| line.strip_prefix("GET /")?.split(' ').next());
            let Some(target) = target.map(|target| target.replace("%2F", "/")) else { return Ok(()) };
            self.requests.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(self.delay);
            let last_byte = head.iter().find_map(|line| line.strip_prefix("range: bytes=0-")?.parse().ok());
            let (status, body) = match target.split_once('?') {
                Some((_, query)) => self.list(query),
                None => self.read(target.split_once('/').unwrap_or_default().1, last_byte),
            };
            let fixed = "ETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT";
            let head = format!("HTTP/1.1 {status}\r\n{fixed}\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.write_all(&[head.into_bytes(), body].concat())?;
        }
    }

    fn read(&self, name: &str, last_byte: Option<usize>) -> Answer {
        if !self.listed.contains_key(name) {
            return ("404 Not Found".to_owned(), Vec::new());
        }
        let Ok(mut body) = std::fs::read(self.dir.join(name)) else { return ("403 Forbidden".to_owned(), Vec::new()) };
        let Some(last_byte) = last_byte else { return ("200 OK".to_owned(), body) };
        let bytes = body.len();
        body.truncate(last_byte + 1);
        (format!("206 Partial Content\r\nContent-Range: bytes 0-{}/{bytes}", body.len() - 1), body)
    }

    fn list(&self, query: &str) -> Answer {
        let value = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let prefix = value("prefix").unwrap_or_default();
        let most = value("max-keys").and_then(|most| most.parse().ok()).unwrap_or(PAGE).min(PAGE);
        let mut after = value("continuation-token").or(value("start-after")).unwrap_or_default().max(prefix).to_owned();
        let mut rows = String::new();
        for count in 0.. {
            let next = self.listed.range::<str, _>((Bound::Excluded(after.as_str()), Bound::Unbounded)).next();
            let Some((name, bytes)) = next.filter(|(name, _)| name.starts_with(prefix)) else { break };
            if count == most {
                rows += &format!("<NextContinuationToken>{after}</NextContinuationToken>");
                break;
            }
            if let Some((folder, _)) = value("delimiter").and_then(|_| name[prefix.len()..].split_once('/')) {
                rows += &format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>");
                // `0` is the character after the slash.
                after = format!("{prefix}{folder}0");
                continue;
            }
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            rows += &format!("<Contents><Key>{name}</Key><Size>{bytes}</Size>{time}</Contents>");
            after.clone_from(name);
        }
        ("200 OK".to_owned(), format!("<ListBucketResult>{rows}</ListBucketResult>").into_bytes())
    }
}
