//! What a certificate says: names, dates and purposes.

use std::net::IpAddr;

use rustls::sign::SigningKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::{ExtendedKeyUsage, GeneralName};
use x509_parser::prelude::FromDer;

use super::errors::words;
use super::names::text_of;

/// The parts of a certificate that rules and logs need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// With etcd's authentication, the name of the user whom a client's certificate stands for. Empty: there is none.
    pub common_name: String,
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    pub uris: Vec<String>,
    /// The serial number in big-endian order, without leading zeros.
    pub serial: Vec<u8>,
    /// Unix time.
    pub not_before_s: i64,
    /// Unix time.
    pub not_after_s: i64,
    pub is_for_servers: bool,
    pub is_for_clients: bool,
    /// 3 for all certificates that can have names or purposes.
    pub version: u32,
}

impl Certificate {
    /// Reads a certificate. This does not check whether it is genuine.
    pub fn parse(der: &[u8]) -> Result<Certificate, String> {
        Certificate::of(&parse(der)?)
    }

    pub(super) fn of(certificate: &X509Certificate<'_>) -> Result<Certificate, String> {
        // X.509 counts versions from 0. Like Go, this ignores extensions before version 3.
        let version = certificate.version().0.saturating_add(1);
        // Like Go, this takes the last one of several common names. One that is not text counts as none.
        let common_name = certificate.subject().iter_common_name().last().map(|name| name.attr_value());
        let common_name = common_name.and_then(|name| text_of(name.tag().0, name.data));
        let (mut dns_names, mut ip_addresses, mut uris) = (Vec::new(), Vec::new(), Vec::new());
        let names = certificate.subject_alternative_name().map_err(malformed)?.filter(|_| version >= 3);
        for name in names.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(name) => dns_names.push((*name).to_owned()),
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                GeneralName::IPAddress(bytes) => ip_addresses.push(ip_address(bytes).ok_or("malformed IP address")?),
                // The tags of e-mail addresses, DNS names, URIs and IP addresses.
                GeneralName::Invalid(tag, _) if [1, 2, 6, 7].contains(&tag.0) => {
                    return Err("malformed subject alternative name".to_owned());
                }
                _ => {}
            }
        }
        let purposes = certificate.extended_key_usage().map_err(malformed)?.filter(|_| version >= 3);
        let (is_for_servers, is_for_clients) = match purposes.map(|extension| extension.value) {
            Some(purposes) if !purposes.any && !is_empty(purposes) => (purposes.server_auth, purposes.client_auth),
            _ => (true, true),
        };
        Ok(Certificate {
            common_name: common_name.unwrap_or_default(),
            dns_names,
            ip_addresses,
            uris,
            serial: significant(certificate.raw_serial()).to_vec(),
            not_before_s: certificate.validity().not_before.timestamp(),
            not_after_s: certificate.validity().not_after.timestamp(),
            is_for_servers,
            is_for_clients,
            version,
        })
    }

    /// Host names and IP addresses, for messages.
    pub fn hosts(&self) -> Vec<String> {
        self.dns_names.iter().cloned().chain(self.ip_addresses.iter().map(IpAddr::to_string)).collect()
    }

    /// The common name, or whatever else identifies the certificate in a message.
    pub fn name(&self) -> String {
        if !self.common_name.is_empty() {
            return format!("{:?}", self.common_name);
        }
        match self.hosts().iter().chain(&self.uris).next() {
            Some(name) => format!("{name:?}"),
            None => format!("with serial number {}", self.serial_text()),
        }
    }

    /// The serial number in hexadecimal, as Go prints it.
    pub fn serial_text(&self) -> String {
        hexadecimal(&self.serial)
    }
}

/// A serial number as [`Certificate::serial_text`] writes it.
pub fn hexadecimal(number: &[u8]) -> String {
    number.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a certificate has the public key of this private key.
pub(super) fn belongs_to(der: &[u8], key: &dyn SigningKey) -> bool {
    let (Ok(certificate), Some(key)) = (parse(der), key.public_key()) else { return false };
    let key: &[u8] = key.as_ref();
    certificate.public_key().raw == key
}

/// Removes leading zeros, so that serial numbers can be compared.
pub(super) fn significant(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) => Err("data after the end of the certificate".to_owned()),
        Err(error) => Err(malformed(error.into())),
    }
}

pub(super) fn malformed(error: X509Error) -> String {
    format!("malformed certificate: {}", cause(error))
}

/// What the parser has found, in words.
pub(super) fn cause(error: X509Error) -> String {
    match error {
        X509Error::Der(_) | X509Error::NomError(_) | X509Error::Generic => "it is not valid DER".to_owned(),
        error => words(&error),
    }
}

fn is_empty(purposes: &ExtendedKeyUsage<'_>) -> bool {
    let ExtendedKeyUsage { server_auth, client_auth, code_signing, email_protection, time_stamping, .. } = *purposes;
    let known = [server_auth, client_auth, code_signing, email_protection, time_stamping, purposes.ocsp_signing];
    !known.contains(&true) && purposes.other.is_empty()
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}
