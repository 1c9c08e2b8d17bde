//! One certificate of a chain. What Go refuses to read is refused here, too.

use std::collections::BTreeSet;

use rustls::SignatureScheme;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::X509Extension;

use super::constraints::{Constraints, is_domain};
use super::der::{self, BIT_STRING, BOOLEAN, INTEGER, OBJECT_ID, OCTET_STRING, SEQUENCE, SET};
use super::policies::Policies;
use crate::net::tls::certificate::{self, Certificate};
use crate::net::tls::names::text_of;
use crate::net::tls::signature::{self, Key};
use crate::net::url::RawUrl;

/// The object identifier 1.3.6.1.5.5.7.1.1.
const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

#[derive(Debug)]
pub(crate) struct Link {
    pub der: Vec<u8>,
    pub certificate: Certificate,
    /// In DER. Like Go, the rules compare the names of subjects and issuers byte for byte.
    pub subject: Vec<u8>,
    pub issuer: Vec<u8>,
    pub(super) key: Key,
    /// The part of the certificate that its issuer has signed.
    pub(super) signed: Vec<u8>,
    pub(super) signature: Vec<u8>,
    /// The algorithm of the signature, or why it is not accepted.
    pub(super) scheme: Result<SignatureScheme, String>,
    pub(super) key_id: Vec<u8>,
    pub(super) issuer_key_id: Vec<u8>,
    /// `None`: the certificate has no basic constraints.
    pub(super) is_ca: Option<bool>,
    /// The maximum number of intermediate CAs below this one.
    pub(super) path_length: Option<usize>,
    /// Whether its key usages allow signatures of certificates.
    pub(super) may_sign: bool,
    pub(super) emails: Vec<String>,
    pub(super) constraints: Option<Constraints>,
    pub(super) policies: Policies,
    /// The value of the extension with the alternative names.
    alternative_names: Option<Vec<u8>>,
    /// The identifier of a critical extension that is not fully understood.
    unhandled: Option<String>,
}

impl Link {
    pub(crate) fn parse(der: &[u8]) -> Result<Link, String> {
        let parsed = certificate::parse(der)?;
        let certificate = Certificate::of(&parsed)?;
        let name = certificate.name();
        Link::of(der, &parsed, certificate).map_err(|why| format!("malformed certificate {name}: {why}"))
    }

    /// For messages.
    pub(super) fn name(&self) -> String {
        format!("the certificate {}", self.certificate.name())
    }

    /// Whether two certificates have the same names and key. A chain with both would be a loop.
    pub(super) fn is_same_party(&self, other: &Link) -> bool {
        self.subject == other.subject && self.key == other.key && self.alternative_names == other.alternative_names
    }

    pub(super) fn check_extensions(&self) -> Result<(), String> {
        match &self.unhandled {
            Some(id) => Err(format!("x509: unhandled critical extension: {id} in {}", self.name())),
            None => Ok(()),
        }
    }

    fn of(der: &[u8], parsed: &X509Certificate<'_>, certificate: Certificate) -> Result<Link, String> {
        if certificate.version > 3 {
            return Err("x509: invalid version".to_owned());
        }
        if parsed.raw_serial().first().is_some_and(|byte| byte & 0x80 != 0) {
            return Err("x509: negative serial number".to_owned());
        }
        let signature = signature_in(der).ok_or("its signature is invalid, or it names two algorithms for it")?;
        for (name, whose) in [(parsed.subject(), "subject"), (parsed.issuer(), "issuer")] {
            let why = || format!("its {whose} has a string of an unsupported type, or a character that the type lacks");
            check_name(name.as_raw()).ok_or_else(why)?;
        }
        let mut link = Link {
            der: der.to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            key: Key::of(parsed.public_key())?,
            signed: parsed.tbs_certificate.as_ref().to_vec(),
            signature: signature.to_vec(),
            scheme: signature::scheme_of(&parsed.signature_algorithm),
            key_id: Vec::new(),
            issuer_key_id: Vec::new(),
            is_ca: None,
            path_length: None,
            may_sign: true,
            emails: Vec::new(),
            constraints: None,
            policies: Policies::default(),
            alternative_names: None,
            unhandled: None,
            certificate,
        };
        let extensions = if link.certificate.version == 3 { parsed.extensions() } else { &[] };
        let mut seen = BTreeSet::new();
        for extension in extensions {
            let id = || extension.oid.to_id_string();
            if !seen.insert(extension.oid.as_bytes()) {
                return Err(format!("it has the extension {} twice", id()));
            }
            let is_handled = link.read(extension).ok_or_else(|| format!("its extension {} is invalid", id()))?;
            if extension.critical && !is_handled {
                link.unhandled = Some(id());
            }
        }
        Ok(link)
    }

    /// Reads an extension, and returns whether all of it is understood. `None`: it is invalid.
    fn read(&mut self, extension: &X509Extension<'_>) -> Option<bool> {
        let (id, value) = (extension.oid.as_bytes(), extension.value);
        // Most extensions have the identifier 2.5.29.N.
        let &[0x55, 0x1d, number] = id else {
            return (id != AUTHORITY_INFO_ACCESS || !extension.critical).then_some(false);
        };
        match number {
            14 | 35 if extension.critical => return None,
            14 => self.key_id = der::content(value, OCTET_STRING)?.to_vec(),
            15 => self.read_key_usages(value)?,
            17 => return self.read_alternative_names(value),
            19 => self.read_basic_constraints(value)?,
            30 => return Some(self.constraints.insert(Constraints::parse(value)?).are_all_known),
            // The places of revocation lists, which nobody fetches, and the purposes, which `Certificate` has.
            31 | 37 => {}
            32 => self.policies.read_policies(value)?,
            33 => self.policies.read_mappings(value)?,
            35 => self.issuer_key_id = der::content(der::content(value, SEQUENCE)?, 0x80).unwrap_or_default().to_vec(),
            36 => self.policies.read_constraints(value)?,
            54 => self.policies.read_inhibit_any(value)?,
            _ => return Some(false),
        }
        Some(true)
    }

    fn read_key_usages(&mut self, value: &[u8]) -> Option<()> {
        const KEY_CERT_SIGN: u8 = 0x04;
        // The content begins with the number of unused bits. Nine bits have a meaning.
        let (_, bits) = der::content(value, BIT_STRING)?.split_first()?;
        let (first, ninth) = (bits.first().map_or(0, |byte| *byte), bits.get(1).map_or(0, |byte| byte & 0x80));
        self.may_sign = first & KEY_CERT_SIGN != 0 || (first, ninth) == (0, 0);
        Some(())
    }

    fn read_basic_constraints(&mut self, value: &[u8]) -> Option<()> {
        let elements = der::sequence(value)?;
        let (is_ca, rest) = match elements.as_slice() {
            [(BOOLEAN, [byte @ (0 | 0xff)]), rest @ ..] => (*byte != 0, rest),
            [(BOOLEAN, _), ..] => return None,
            rest => (false, rest),
        };
        self.is_ca = Some(is_ca);
        if let [(INTEGER, length), ..] = rest {
            self.path_length = Some(der::integer(length)?.try_into().ok()?);
        }
        Some(())
    }

    /// Returns whether one of the names is of a known kind.
    fn read_alternative_names(&mut self, value: &[u8]) -> Option<bool> {
        let mut has_known = false;
        for (tag, name) in der::sequence(value)? {
            match tag {
                der::EMAIL => self.emails.push(der::ascii(name)?.to_owned()),
                der::DNS_NAME => _ = der::ascii(name)?,
                der::URI => _ = RawUrl::parse(der::ascii(name)?).ok().filter(|uri| is_domain(&uri.host))?,
                der::IP_ADDRESS => {}
                _ => continue,
            }
            has_known = true;
        }
        self.alternative_names = Some(value.to_vec());
        Some(has_known)
    }
}

/// The signature of a certificate. Its algorithm stands before it, and once more in the signed part.
fn signature_in(der: &[u8]) -> Option<&[u8]> {
    let [(SEQUENCE, signed), algorithm, (BIT_STRING, [0, signature @ ..]), ..] = *der::sequence(der)? else {
        return None;
    };
    let inner = der::elements(signed)?.into_iter().find(|(tag, _)| *tag == SEQUENCE)?;
    (inner == algorithm).then_some(signature)
}

/// Checks that all attributes of a subject or an issuer are text.
fn check_name(name: &[u8]) -> Option<()> {
    for (tag, attribute) in der::groups(der::content(name, SEQUENCE)?, SET)?.into_iter().flatten() {
        let elements = der::elements(attribute).filter(|_| tag == SEQUENCE)?;
        let [(OBJECT_ID, _), (kind, value), ..] = elements.as_slice() else { return None };
        text_of(u32::from(*kind), value)?;
    }
    Some(())
}
