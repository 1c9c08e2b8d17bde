//! Name constraints: the DNS names, IP addresses, URIs and e-mail addresses for which a CA may sign.
//!
//! They hold for the alternative names of all certificates below the CA, and not for common names.

use std::collections::BTreeSet;
use std::iter::once;
use std::net::IpAddr;

use super::der::{self, SEQUENCE};
use super::link::Link;
use crate::net::url::RawUrl;

#[derive(Debug, Default)]
pub(super) struct Constraints {
    /// A kind of name for which nothing is listed here is not limited.
    permitted: Subtrees,
    excluded: Subtrees,
    /// False if there are constraints of other kinds, such as directory names.
    pub are_all_known: bool,
}

#[derive(Debug, Default)]
struct Subtrees {
    dns_names: Domains,
    uris: Domains,
    emails: Domains,
    mailboxes: BTreeSet<Mailbox>,
    networks: Vec<Network>,
}

/// Domains in lower case. `example.org` stands for itself and all names below it, `.example.org` only for those below
/// it, and the empty domain for all names.
#[derive(Debug, Default)]
struct Domains {
    all: BTreeSet<String>,
    /// Each domain without its first label, such as `.org`.
    parents: BTreeSet<String>,
}

/// An e-mail address without its quotes and escapes. The domain is in lower case.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mailbox {
    local: String,
    domain: String,
}

#[derive(Debug)]
struct Network {
    address: IpAddr,
    prefix_bits: u32,
}

impl Constraints {
    /// Reads the value of the extension. `None`: it is invalid.
    pub(super) fn parse(value: &[u8]) -> Option<Constraints> {
        const PERMITTED: u8 = 0xa0;
        const EXCLUDED: u8 = 0xa1;
        let (permitted, excluded): (&[u8], &[u8]) = match *der::sequence(value)? {
            [(PERMITTED, permitted), (EXCLUDED, excluded)] => (permitted, excluded),
            [(PERMITTED, permitted)] => (permitted, &[]),
            [(EXCLUDED, excluded)] => (&[], excluded),
            _ => return None,
        };
        if permitted.is_empty() && excluded.is_empty() {
            return None;
        }
        let mut all = Constraints::default();
        all.are_all_known = all.permitted.read(permitted)? & all.excluded.read(excluded)?;
        Some(all)
    }

    /// Checks the names of a certificate below the CA. The error is a sentence that the CA's name completes.
    pub(super) fn check(&self, link: &Link) -> Result<(), String> {
        let Constraints { permitted, excluded, .. } = self;
        for address in &link.certificate.ip_addresses {
            let has = |subtrees: &Subtrees| subtrees.networks.iter().any(|network| network.contains(*address));
            judge("IP address", &address.to_string(), permitted.networks.is_empty() || has(permitted), has(excluded))?;
        }
        for name in &link.certificate.dns_names {
            let domain = Some(name.to_ascii_lowercase()).filter(|name| is_domain(name));
            let domain = domain.ok_or_else(|| incomparable(name))?;
            judge("DNS name", name, permitted.dns_names.permit(&domain), excluded.dns_names.exclude(&domain))?;
        }
        for uri in &link.certificate.uris {
            let domain = domain_of(uri).ok_or_else(|| incomparable(uri))?;
            judge("URI", uri, permitted.uris.permit(&domain), excluded.uris.exclude(&domain))?;
        }
        for email in &link.emails {
            let mailbox = Mailbox::parse(email).ok_or_else(|| incomparable(email))?;
            let is_permitted = permitted.mailboxes.contains(&mailbox)
                || permitted.emails.contain(&mailbox.domain)
                || (permitted.mailboxes.is_empty() && permitted.emails.all.is_empty());
            let is_excluded = excluded.mailboxes.contains(&mailbox) || excluded.emails.exclude(&mailbox.domain);
            judge("email address", email, is_permitted, is_excluded)?;
        }
        Ok(())
    }
}

fn judge(kind: &str, name: &str, is_permitted: bool, is_excluded: bool) -> Result<(), String> {
    match (is_permitted, is_excluded) {
        (false, _) => Err(format!("{kind} {name:?} is not permitted by any constraint")),
        (true, true) => Err(format!("{kind} {name:?} is excluded by a constraint")),
        (true, false) => Ok(()),
    }
}

fn incomparable(name: &str) -> String {
    format!("{name:?} has no valid domain name, so it cannot be matched against the constraints")
}

impl Subtrees {
    /// Returns whether all subtrees are of known kinds.
    fn read(&mut self, subtrees: &[u8]) -> Option<bool> {
        let mut are_all_known = true;
        for subtree in der::groups(subtrees, SEQUENCE)? {
            match *subtree.first()? {
                (der::DNS_NAME, name) => self.dns_names.add(der::ascii(name)?)?,
                (der::URI, name) => self.uris.add(der::ascii(name).filter(|name| name.parse::<IpAddr>().is_err())?)?,
                (der::EMAIL, name) if name.contains(&b'@') => {
                    self.mailboxes.insert(Mailbox::parse(der::ascii(name)?)?);
                }
                (der::EMAIL, name) => self.emails.add(der::ascii(name)?)?,
                (der::IP_ADDRESS, network) => self.networks.push(Network::parse(network)?),
                _ => are_all_known = false,
            }
        }
        Some(are_all_known)
    }
}

impl Domains {
    fn add(&mut self, domain: &str) -> Option<()> {
        if domain == "." || !is_domain(domain.strip_prefix('.').unwrap_or(domain)) {
            return None;
        }
        let domain = domain.to_ascii_lowercase();
        self.parents.extend(parent_of(&domain).map(str::to_owned));
        self.all.insert(domain);
        Some(())
    }

    fn contain(&self, name: &str) -> bool {
        let above = name.match_indices('.').flat_map(|(dot, _)| [&name[dot..], &name[dot + 1..]]);
        once(name).chain(above).chain(once("")).any(|domain| self.all.contains(domain))
    }

    fn permit(&self, name: &str) -> bool {
        self.all.is_empty() || self.contain(name)
    }

    /// A wildcard is excluded if one of the names that it stands for is.
    fn exclude(&self, name: &str) -> bool {
        self.contain(name) || (name.starts_with('*') && parent_of(name).is_some_and(|it| self.parents.contains(it)))
    }
}

impl Mailbox {
    /// Reads an address of RFC 2821, 4.1.2.
    fn parse(text: &str) -> Option<Mailbox> {
        let (is_quoted, text) = text.strip_prefix('"').map_or((false, text), |rest| (true, rest));
        let is_quotable = |c: &char| !matches!(c, '\0' | '\n' | '\r');
        let (mut local, mut rest) = (String::new(), text.chars());
        loop {
            match (is_quoted, rest.next()?) {
                (true, '"') if rest.next()? == '@' => break,
                (true, '"' | '\t') => return None,
                (true, '\\') => local.push(rest.next().filter(is_quotable)?),
                (true, c) if is_quotable(&c) => local.push(c),
                (false, '@') if !local.split('.').any(str::is_empty) => break,
                (false, '\\') => local.push(rest.next()?),
                (false, c) if c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(c) => local.push(c),
                _ => return None,
            }
        }
        is_domain(rest.as_str()).then(|| Mailbox { local, domain: rest.as_str().to_ascii_lowercase() })
    }
}

impl Network {
    /// Reads an address that is followed by a mask of the same length.
    fn parse(bytes: &[u8]) -> Option<Network> {
        let (address, mask) = bytes.split_at(bytes.len() / 2);
        let (address, mask) = match bytes.len() {
            8 => (IpAddr::from(<[u8; 4]>::try_from(address).ok()?), IpAddr::from(<[u8; 4]>::try_from(mask).ok()?)),
            32 => (IpAddr::from(<[u8; 16]>::try_from(address).ok()?), IpAddr::from(<[u8; 16]>::try_from(mask).ok()?)),
            _ => return None,
        };
        let mask = bits_of(mask);
        (mask.leading_ones() == mask.count_ones()).then_some(Network { address, prefix_bits: mask.count_ones() })
    }

    fn contains(&self, address: IpAddr) -> bool {
        // For Go, IPv4 addresses in the form of IPv6 are a third family.
        let family = |address: IpAddr| (address.is_ipv4(), address.to_canonical().is_ipv4());
        family(address) == family(self.address)
            && (bits_of(address) ^ bits_of(self.address)).leading_zeros() >= self.prefix_bits
    }
}

/// An address as a number whose highest bit is the first of the address.
fn bits_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Go asks little of a domain: it is empty, or it has visible characters and no empty label.
pub(super) fn is_domain(name: &str) -> bool {
    name.is_empty() || (name.bytes().all(|byte| byte.is_ascii_graphic()) && !name.split('.').any(str::is_empty))
}

fn parent_of(name: &str) -> Option<&str> {
    name.find('.').map(|dot| &name[dot..])
}

/// The host of a URI in lower case. `None`: it has none, or an IP address.
fn domain_of(uri: &str) -> Option<String> {
    let authority = RawUrl::parse(uri).ok()?.host;
    let host = authority.rsplit_once(':').map_or(authority.as_str(), |(host, _)| host);
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    (!authority.is_empty() && !is_address && is_domain(host)).then(|| host.to_ascii_lowercase())
}
