//! Names in certificates, as Go reads and compares them.

use std::net::IpAddr;

use super::certificate::Certificate;

/// Whether a certificate is valid for a host name or an IP address. The common name does not count.
pub(super) fn is_valid_for(certificate: &Certificate, host: &str) -> bool {
    match address_in(host) {
        Some(address) => has_address(certificate, address),
        None => certificate.dns_names.iter().any(|pattern| stands_for(pattern, host)),
    }
}

/// Whether a text is a host name or an IP address.
pub(super) fn is_host(host: &str) -> bool {
    address_in(host).is_some() || is_host_name(host.strip_suffix('.').unwrap_or(host))
}

/// An IP address may be in brackets.
pub(super) fn address_in(host: &str) -> Option<IpAddr> {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host).parse().ok()
}

/// An IPv4 address equals its form in IPv6, `::ffff:10.0.0.1`.
pub(super) fn has_address(certificate: &Certificate, address: IpAddr) -> bool {
    certificate.ip_addresses.iter().any(|own| own.to_canonical() == address.to_canonical())
}

/// A wildcard is the whole first label, and stands for one label. Unlike on the web, one further label is enough, as in
/// `*.etcd`. What is no host name must be the same in both.
fn stands_for(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let domain = pattern.strip_prefix("*.");
    if !is_host_name(relative) || !is_host_name(domain.unwrap_or(pattern)) {
        return !matches!(host, "" | ".") && pattern.eq_ignore_ascii_case(host);
    }
    match domain {
        Some(domain) => relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => relative.eq_ignore_ascii_case(pattern),
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    name.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}

/// The text of an attribute of a subject or an issuer, such as the common name. `tag` is its type in ASN.1. `None`: Go
/// does not read this type, or the type lacks one of the characters.
pub(super) fn text_of(tag: u32, bytes: &[u8]) -> Option<String> {
    const UTF8: u32 = 12;
    const NUMERIC: u32 = 18;
    const PRINTABLE: u32 = 19;
    const T61: u32 = 20;
    const IA5: u32 = 22;
    const BMP: u32 = 30;
    let latin1 = |is_allowed: fn(&u8) -> bool| {
        bytes.iter().all(is_allowed).then(|| bytes.iter().copied().map(char::from).collect::<String>())
    };
    match tag {
        UTF8 => String::from_utf8(bytes.to_vec()).ok(),
        NUMERIC => latin1(|byte| byte.is_ascii_digit() || *byte == b' '),
        // The standard has neither `*` nor `&`, but certificates do.
        PRINTABLE => latin1(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        T61 => latin1(|_| true),
        IA5 => latin1(u8::is_ascii),
        BMP => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks::<2>() else { return None };
            let is_character = |unit: &u32| !matches!(unit, 0xfdd0..=0xfdef | 0xfffe..);
            let units = units.iter().map(|unit| u32::from(u16::from_be_bytes(*unit)));
            units.map(|unit| Some(unit).filter(is_character).and_then(char::from_u32)).collect()
        }
        _ => None,
    }
}
