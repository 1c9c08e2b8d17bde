//! The elements of DER that the extensions of certificates consist of. `None` always means that bytes are malformed.
//!
//! x509-parser reads most extensions, too. But it leaves out a constraint that it does not understand, and a verifier
//! must not.

use x509_parser::asn1_rs::{Any, FromDer};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OBJECT_ID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// The tags of the kinds of names, in alternative names and in name constraints.
pub(crate) const EMAIL: u8 = 0x81;
pub(crate) const DNS_NAME: u8 = 0x82;
pub(crate) const URI: u8 = 0x86;
pub(crate) const IP_ADDRESS: u8 = 0x87;

/// The tag and the content of an element.
pub(crate) type Element<'a> = (u8, &'a [u8]);

/// Splits bytes into the elements that follow each other.
pub(crate) fn elements(mut bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut all = Vec::new();
    while let Some(&tag) = bytes.first() {
        let (rest, element) = Any::from_der(bytes).ok()?;
        all.push((tag, element.data));
        bytes = rest;
    }
    Some(all)
}

/// The content of the first element, which must have this tag.
pub(crate) fn content(bytes: &[u8], tag: u8) -> Option<&[u8]> {
    let (_, element) = Any::from_der(bytes).ok()?;
    (bytes[0] == tag).then_some(element.data)
}

/// The elements of a sequence.
pub(crate) fn sequence(bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    elements(content(bytes, SEQUENCE)?)
}

/// The elements of each of several sequences or sets, which all have this tag.
pub(crate) fn groups(bytes: &[u8], tag: u8) -> Option<Vec<Vec<Element<'_>>>> {
    let group = |(found, content)| if found == tag { elements(content) } else { None };
    elements(bytes)?.into_iter().map(group).collect()
}

/// The content of an integer.
pub(crate) fn integer(content: &[u8]) -> Option<i64> {
    let (first, rest) = content.split_first().filter(|(_, rest)| rest.len() < 8)?;
    Some(rest.iter().fold(i64::from(*first as i8), |number, byte| number << 8 | i64::from(*byte)))
}

/// The content of an IA5String.
pub(crate) fn ascii(content: &[u8]) -> Option<&str> {
    str::from_utf8(content).ok().filter(|text| text.is_ascii())
}
