//! Issues certificates to servers, members and clients.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use lockstep_host::net::tls::details::KeyKind;
use lockstep_host::net::tls::{Details, now_s};
use rcgen::PublicKeyData;

use super::authority::{Authority, serial};
use super::x509::{self, CLIENT_AUTH, Content, Host, SERVER_AUTH, TLS_USAGE};
use super::{CLOCK_TOLERANCE_S, Made, files, keys, years_after};

/// The maximum length of a common name in RFC 5280.
const COMMON_NAME_MAX: usize = 64;
/// The names by which a machine reaches itself, as clients on it do by default.
const OWN_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Who gets a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The client port of a member.
    Server,
    /// The peer port of a member, and its connections to other members.
    Peer,
    Client,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub dir: String,
    /// The common name, and the name of the file. Empty: the kind.
    pub name: String,
    /// Whether the certificate has no common name. The file still has its name.
    pub is_nameless: bool,
    /// Host names, IP addresses and URIs.
    pub hosts: Vec<String>,
    pub years: i64,
    pub is_forced: bool,
}

impl Kind {
    pub(crate) const NAMES: [&str; 3] = ["server", "peer", "client"];

    pub fn parse(name: &str) -> Option<Kind> {
        [Kind::Server, Kind::Peer, Kind::Client].into_iter().find(|kind| kind.to_string() == name)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Kind::NAMES[*self as usize])
    }
}

/// Issues one certificate with a new key.
pub fn issue(authority: &Authority, kind: Kind, request: &Request) -> Result<Made, String> {
    let name = if request.name.is_empty() { kind.to_string() } else { request.name.clone() };
    if name.contains('/') || name.chars().count() > COMMON_NAME_MAX {
        return Err(format!("--name {name:?} must have at most {COMMON_NAME_MAX} characters, and no slash"));
    }
    let mut hosts = request.hosts.iter().map(|host| Host::parse(host)).collect::<Result<Vec<_>, _>>()?;
    if kind != Kind::Client {
        let own = OWN_HOSTS.iter().map(|host| Host::parse(host)).collect::<Result<Vec<_>, _>>()?;
        hosts.extend(own.into_iter().filter(|own| !request.hosts.contains(&own.to_string())));
    }
    let (cert_file, key_file) =
        (files::join(&request.dir, &format!("{name}.pem")), files::join(&request.dir, &format!("{name}-key.pem")));
    let advice = "`lockstepctl pki renew` renews it, --name makes another, and --force replaces it";
    files::refuse_existing(&[&cert_file, &key_file], request.is_forced, advice)?;
    let now_s = now_s();
    let (asked_s, ca_end_s) = (years_after(now_s, request.years)?, authority.own().certificate.not_after_s);
    let key = keys::make(&KeyKind::P256)?;
    let public_key = key.subject_public_key_info();
    let purposes: &[_] = match kind {
        // etcd's server is also a client of itself.
        Kind::Server | Kind::Peer => &[SERVER_AUTH, CLIENT_AUTH],
        Kind::Client => &[CLIENT_AUTH],
    };
    let mut extensions = vec![x509::constraints(false), x509::usage(TLS_USAGE), x509::purposes(purposes)];
    if !hosts.is_empty() {
        extensions.push(x509::names(&hosts)?);
    }
    let content = Content {
        serial: &serial(&public_key),
        not_before_s: now_s - CLOCK_TOLERANCE_S,
        not_after_s: asked_s.min(ca_end_s),
        subject: &x509::name((!request.is_nameless).then_some(&name))?,
        public_key: &public_key,
        key_id: &x509::key_id(&public_key),
        extensions: &extensions,
    };
    let details = Details::parse(&x509::certificate(&content, authority.issuer())?)?;
    files::create_folder(&request.dir)?;
    let all = [vec![details.clone()], authority.intermediates()].concat();
    files::save(&cert_file, &all, Some((&key_file, &key)))?;
    Ok(Made { cert_file, key_file: Some(key_file), details, ends_with_ca: ca_end_s < asked_s })
}

/// Returns a file with the certificates of a CA, for those who use the certificates in `dir`. The folder gets a copy,
/// without the key, so that it has everything that another machine needs. The copy replaces that of an earlier CA, but
/// not a CA with its key: then the result is the original.
pub fn trusted_ca_file(authority: &Authority, dir: &str) -> Result<String, String> {
    let copy = files::ca_in(dir).unwrap_or_else(|| files::join(dir, "ca.pem"));
    let has = |found: &[Details], wanted: &Details| found.iter().any(|details| details.der == wanted.der);
    if Details::read(&copy).is_ok_and(|found| authority.all.iter().all(|wanted| has(&found, wanted))) {
        return Ok(copy);
    }
    if files::key_names(&copy).iter().any(|key| Path::new(key).exists()) {
        return Ok(authority.file.clone());
    }
    files::save(&copy, &authority.all, None)?;
    Ok(copy)
}

impl Host {
    fn parse(text: &str) -> Result<Host, String> {
        let refused = |why: &str| Err(format!("--hosts {text:?}: {why}"));
        let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return Ok(Host::Address(address));
        }
        if let Some((scheme, rest)) = text.split_once("://") {
            return match scheme {
                "http" | "https" => refused(&format!("write {:?}, without scheme and port", host_of(rest))),
                _ if text.is_ascii() => Ok(Host::Uri(text.to_owned())),
                _ => refused("a URI must be in ASCII"),
            };
        }
        if text.contains(':') {
            return refused(&format!("write {:?}, without a port", host_of(text)));
        }
        let is_label = |label: &str| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            !label.is_empty() && label.len() <= 63 && label.chars().all(is_plain)
        };
        let name = text.strip_prefix("*.").unwrap_or(text);
        if name.len() > 253 || !name.split('.').all(is_label) {
            return refused("this is neither a host name nor an IP address; names with other letters begin with xn--");
        }
        Ok(Host::Name(text.to_owned()))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Address(address) => address.fmt(f),
            Host::Name(text) | Host::Uri(text) => f.write_str(text),
        }
    }
}

/// The host in `host:port/path`.
fn host_of(text: &str) -> &str {
    let authority = text.split('/').next().unwrap_or_default();
    authority.rsplit_once(':').map_or(authority, |(host, _)| host)
}
