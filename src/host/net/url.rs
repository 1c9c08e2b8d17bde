//! URLs as etcd accepts them. For any other URL, the error text is that of etcd.
//!
//! The `url` crate is deliberately not used, because it normalises URLs more than Go's `net/url` does: it removes a
//! default port, converts the host to lower case, and adds a missing path. Member ids are hashes of these URLs, so
//! the URLs must be exactly the same as in etcd.

use std::fmt;
use std::net::IpAddr;

/// A URL with the scheme `http`, `https`, `unix` or `unixs`. With `http` and `https`, it has an authority of the
/// form `host:port`, and no path. With `unix` and `unixs`, it has an authority, a path, or both.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    text: String,
    scheme: Scheme,
    host: String,
    path: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

impl Url {
    /// Parses one URL. The error is etcd's text.
    pub fn parse(text: &str) -> Result<Url, String> {
        let text = text.trim();
        let raw = RawUrl::parse(text).map_err(|e| format!("parse {text:?}: {e}"))?;
        let scheme = match raw.scheme.as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
        };
        let mut url = Url { text: raw.to_string(), scheme, host: raw.host, path: raw.path };
        match scheme {
            Scheme::Http | Scheme::Https => {
                if split_host_port(&url.host).is_err() {
                    return Err(format!("URL address does not have the form \"host:port\": {text}"));
                }
                if !url.path.is_empty() {
                    return Err(format!("URL must not contain a path: {text}"));
                }
            }
            Scheme::Unix | Scheme::Unixs => {
                // As for gRPC's clients, `unix:name` is a relative path.
                url.path += &raw.opaque;
                if url.host.is_empty() && url.path.is_empty() {
                    return Err(format!("URL address does not have the form \"host:port\": {text}"));
                }
            }
        }
        Ok(url)
    }

    /// The text of the URL as Go prints it. Member ids are computed from this text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn is_tls(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    pub fn is_unix(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// The `host:port` of the URL as written, including the brackets of an IPv6 address.
    pub fn authority(&self) -> &str {
        &self.host
    }

    /// The host without brackets, and the port as written. For a unix URL, these are the parts of its authority
    /// before and after the last colon.
    pub fn host_port(&self) -> (&str, &str) {
        split_host_port(&self.host).unwrap_or((&self.host, ""))
    }

    /// The host, if it is an IP address by which other machines may know this one.
    pub fn public_ip(&self) -> Option<IpAddr> {
        let address: IpAddr = self.host_port().0.parse().ok()?;
        (!address.is_loopback() && !address.is_unspecified()).then_some(address)
    }

    /// The path of the socket file of a unix URL. Like etcd, this joins the authority and the path of the URL, so
    /// the file for `unix://localhost:2379` is named `localhost:2379`.
    pub fn socket_path(&self) -> String {
        format!("{}{}", self.host, self.path)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses a comma-separated list of URLs. Like etcd, sorts the list and removes duplicates. An empty text is an
/// empty list.
pub fn parse_list(text: &str) -> Result<Vec<Url>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// The texts of some URLs, for logs and for computing member ids.
pub fn strings(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

/// Checks that the server can listen on these URLs. As in etcd, each host must be an IP address or `localhost`.
/// Other names are refused, because a socket is bound to an address.
pub fn check_bind(urls: &[Url]) -> Result<(), String> {
    for url in urls.iter().filter(|u| !u.is_unix()) {
        let (host, _) = url.host_port();
        let ip = host.split('%').next().unwrap_or(host);
        if host != "localhost" && ip.parse::<IpAddr>().is_err() {
            return Err(format!("expected IP in URL for binding ({url})"));
        }
    }
    Ok(())
}

/// Checks that each of these advertised URLs has a host. Unix sockets need none.
pub fn check_host(urls: &[Url]) -> Result<(), String> {
    match urls.iter().find(|u| !u.is_unix() && u.host_port().0.is_empty()) {
        Some(url) => Err(format!("unexpected empty host ({url})")),
        None => Ok(()),
    }
}

/// Splits `host:port` like Go's `net.SplitHostPort`.
pub(super) fn split_host_port(authority: &str) -> Result<(&str, &str), ()> {
    let colon = authority.rfind(':').ok_or(())?;
    let (host, port) = (&authority[..colon], &authority[colon + 1..]);
    if let Some(inner) = host.strip_prefix('[') {
        let inner = inner.strip_suffix(']').ok_or(())?;
        return if inner.contains(['[', ']']) || port.contains([']', '[']) { Err(()) } else { Ok((inner, port)) };
    }
    if host.contains([':', '[', ']']) || port.contains([']', '[']) { Err(()) } else { Ok((host, port)) }
}

/// The parts into which Go's `net/url` splits a URL. Each part is in the form in which Go prints it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawUrl {
    pub scheme: String,
    opaque: String,
    /// Whether `//` precedes the authority.
    slashes: bool,
    /// Name and password, percent-encoded.
    pub user: Option<String>,
    pub host: String,
    pub path: String,
    /// The query and the fragment, with `?` and `#`.
    pub rest: String,
}

impl RawUrl {
    /// Splits any URL. The error is Go's text without the URL.
    pub fn parse(text: &str) -> Result<RawUrl, String> {
        if text.bytes().any(|b| b < b' ' || b == 0x7f) {
            return Err("net/url: invalid control character in URL".to_string());
        }
        let (scheme, rest) = split_scheme(text)?;
        let cut = rest.find(['?', '#']).unwrap_or(rest.len());
        let (body, tail) = rest.split_at(cut);
        let mut url = RawUrl {
            scheme: scheme.to_ascii_lowercase(),
            opaque: String::new(),
            slashes: false,
            user: None,
            host: String::new(),
            path: String::new(),
            rest: tail.to_string(),
        };
        if let Some(authority_path) = body.strip_prefix("//") {
            let slash = authority_path.find('/').unwrap_or(authority_path.len());
            let (authority, path) = authority_path.split_at(slash);
            let (user, host) = match authority.rsplit_once('@') {
                Some((user, host)) => (Some(user), host),
                None => (None, authority),
            };
            if user.is_some_and(|u| !u.bytes().all(is_userinfo)) {
                return Err("net/url: invalid userinfo".to_string());
            }
            url.host = parse_host(host)?;
            url.user = user.map(str::to_string);
            url.slashes = true;
            url.path = path.to_string();
        } else if body.starts_with('/') || scheme.is_empty() {
            if scheme.is_empty() && body.split('/').next().is_some_and(|first| first.contains(':')) {
                return Err("first path segment in URL cannot contain colon".to_string());
            }
            url.path = body.to_string();
        } else {
            url.opaque = body.to_string();
        }
        check_escapes(&url.path)?;
        Ok(url)
    }
}

impl fmt::Display for RawUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.scheme, self.opaque)?;
        if self.slashes {
            f.write_str("//")?;
        }
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        write!(f, "{}{}{}", self.host, self.path, self.rest)
    }
}

fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    for (at, c) in text.bytes().enumerate() {
        match c {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if at > 0 => {}
            b':' if at == 0 => return Err("missing protocol scheme".to_string()),
            b':' => return Ok((&text[..at], &text[at + 1..])),
            _ => break,
        }
    }
    Ok(("", text))
}

fn parse_host(host: &str) -> Result<String, String> {
    let port = if host.starts_with('[') {
        let end = host.rfind(']').ok_or("missing ']' in host")?;
        &host[end + 1..]
    } else {
        host.find(':').map_or("", |colon| &host[colon..])
    };
    let digits = port.strip_prefix(':').unwrap_or(port);
    if (!port.is_empty() && !port.starts_with(':')) || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("invalid port {port:?} after host"));
    }
    check_escapes(host)?;
    match host.chars().find(|&c| c.is_ascii() && !is_host_char(c)) {
        Some(c) => Err(format!("invalid character {:?} in host name", c.to_string())),
        None => Ok(host.to_string()),
    }
}

fn check_escapes(text: &str) -> Result<(), String> {
    let bytes = text.as_bytes();
    for (at, _) in text.match_indices('%') {
        let escape = &bytes[at..bytes.len().min(at + 3)];
        if escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit) {
            return Err(format!("invalid URL escape {:?}", String::from_utf8_lossy(escape)));
        }
    }
    Ok(())
}

fn is_host_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.~!$&'()*+,;=:[]<>\"%".contains(c)
}

fn is_userinfo(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&b)
}
