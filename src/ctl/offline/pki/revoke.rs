//! Adds certificates to a list of revoked ones, for `--client-crl-file` and `--peer-crl-file`.

use std::path::Path;

use lockstep_host::net::tls::certificate::hexadecimal;
use lockstep_host::net::tls::details::{RevocationList, Revoked};
use lockstep_host::net::tls::{Details, now_s};
use lockstep_host::os::errno_text;
use lockstep_host::os::replace::Replacement;

use super::authority::Authority;
use super::{files, x509};

/// The maximum length of a serial number in RFC 5280. A longer number is something else, such as a fingerprint.
const SERIAL_BYTES_MAX: usize = 20;

/// The list after its change.
#[derive(Debug)]
pub struct Written {
    pub path: String,
    /// The number of certificates in the list.
    pub count: usize,
    /// For each certificate that was named by its serial number, a line that says which one this is.
    pub notes: Vec<String>,
}

/// Revokes certificates, each named by its file or by its serial number.
///
/// The list is in DER, because etcd reads no other format. It never expires before its CA, because members keep using
/// an expired list anyway.
pub fn revoke(authority: &Authority, certificates: &[String]) -> Result<Written, String> {
    let path = files::join(&files::folder_of(&authority.file), "ca.crl");
    let now_s = now_s();
    let lists = if Path::new(&path).exists() { RevocationList::read(&path)? } else { Vec::new() };
    let mut list: Vec<Revoked> = lists.into_iter().flat_map(|list| list.revoked).collect();
    let mut notes = Vec::new();
    for certificate in certificates {
        let by_number = if Path::new(certificate).exists() { None } else { by_number(authority, certificate)? };
        let serial = match by_number {
            Some((serial, note)) => {
                notes.push(note);
                serial
            }
            None => of_file(authority, certificate)?,
        };
        if list.iter().all(|entry| entry.serial != serial) {
            list.push(Revoked { serial, since_s: now_s });
        }
    }
    let der = x509::revocation_list(&list, now_s, authority.own().certificate.not_after_s, authority.issuer())?;
    let written = Replacement::write(Path::new(&path), &der, 0o644).and_then(Replacement::finish);
    written.map_err(|error| format!("cannot write {path}: {}", errno_text(&error)))?;
    Ok(Written { path, count: list.len(), notes })
}

fn of_file(authority: &Authority, path: &str) -> Result<Vec<u8>, String> {
    let details = Details::read(path)?.swap_remove(0);
    if !is_issued_by(authority, &details) {
        let (issuer, ca) = (details.issuer.text, &authority.own().subject.text);
        return Err(format!("{path} was issued by {issuer:?}, not by {ca:?}: name the CA that issued it with --ca"));
    }
    Ok(details.certificate.serial)
}

fn is_issued_by(authority: &Authority, details: &Details) -> bool {
    details.issuer.der == authority.own().subject.der && !details.is_self_signed()
}

/// Reads a serial number. Returns it with a line for the user. `None`: the text is no serial number.
///
/// `pki show` and openssl print serial numbers in hexadecimal, cfssl in decimal. Digits without letters can be both.
/// Then the certificates next to the CA decide. If they do not, the user has to, because a wrong guess would leave the
/// certificate valid.
fn by_number(authority: &Authority, text: &str) -> Result<Option<(Vec<u8>, String)>, String> {
    let readings: Vec<Vec<u8>> = match text.strip_prefix("0x").or(text.strip_prefix("0X")) {
        Some(digits) => number(digits, 16).into_iter().collect(),
        None => {
            let mut both: Vec<_> =
                [number(text, 10), number(&text.replace(':', ""), 16)].into_iter().flatten().collect();
            both.dedup();
            both
        }
    };
    let folder = files::folder_of(&authority.file);
    let issued = issued_in(&folder, authority);
    let file_of = |serial: &[u8]| issued.iter().find(|(issued, _)| issued == serial).map(|(_, file)| file);
    let known: Vec<&Vec<u8>> = readings.iter().filter(|serial| file_of(serial).is_some()).collect();
    let serial = match (readings.as_slice(), known.as_slice()) {
        ([], _) => return Ok(None),
        ([serial], _) => serial,
        (_, [serial]) => *serial,
        ([decimal, other, ..], _) => {
            return Err(format!(
                "{text} has two meanings: write 0x{} if it is a decimal number, as cfssl prints it, and 0x{} if it is \
                 a hexadecimal one, as `pki show` and openssl print it",
                hexadecimal(decimal),
                hexadecimal(other)
            ));
        }
    };
    let owner = match file_of(serial) {
        Some(file) => format!("the serial number of {file}"),
        None => format!("which no certificate in {folder} has"),
    };
    Ok(Some((serial.clone(), format!("{text}: revoked 0x{}, {owner}", hexadecimal(serial)))))
}

/// The serial numbers of the certificates in a folder that this CA has issued, with their files.
fn issued_in(folder: &str, authority: &Authority) -> Vec<(Vec<u8>, String)> {
    let mut issued = Vec::new();
    for file in files::certificates_among(vec![folder.to_owned()]).unwrap_or_default() {
        // Files that cannot be read do not matter, because the user has not named them.
        let all = Details::read(&file).unwrap_or_default();
        let own = all.into_iter().filter(|details| is_issued_by(authority, details));
        issued.extend(own.map(|details| (details.certificate.serial, file.clone())));
    }
    issued
}

/// Reads a number as bytes, without leading zeros. `None`: the text has other characters than digits, or the number
/// cannot be a serial number.
fn number(text: &str, base: u32) -> Option<Vec<u8>> {
    // The last byte comes first until the end.
    let mut bytes: Vec<u8> = Vec::new();
    for digit in text.chars() {
        let mut carry = digit.to_digit(base)?;
        for byte in &mut bytes {
            carry += u32::from(*byte) * base;
            *byte = carry as u8;
            carry >>= 8;
        }
        if carry > 0 {
            bytes.push(carry as u8);
        }
        if bytes.len() > SERIAL_BYTES_MAX {
            return None;
        }
    }
    bytes.reverse();
    Some(bytes).filter(|bytes| !bytes.is_empty())
}
