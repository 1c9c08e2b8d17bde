//! Issues a certificate again: with the same names and purposes, new dates, and usually a new key.

use lockstep_host::net::tls::{Details, now_s};
use rcgen::PublicKeyData;

use super::authority::{Choice, serial};
use super::x509::{self, Content, Issuer};
use super::{CLOCK_TOLERANCE_S, Made, files, keys, years_after};

#[derive(Clone, Debug, Default)]
pub struct Request {
    pub ca: Choice,
    /// The file of the certificate's key. `None` stands for the usual names.
    pub key_file: Option<String>,
    pub keeps_key: bool,
    /// `None`: as long as before.
    pub years: Option<i64>,
}

/// Replaces the certificate in a file.
///
/// That of a CA keeps its key, so that the certificates that it has signed stay valid. A self-signed certificate also
/// keeps its serial number, because some tools write it into the certificates that it signs.
pub fn renew(cert_file: &str, request: &Request) -> Result<Made, String> {
    let mut all = Details::read(cert_file)?;
    let key_file = keys::find(cert_file, &all, request.key_file.as_deref())?;
    let at = key_file.as_ref().map_or(0, |key_file| key_file.at);
    let old = all[at].clone();
    if key_file.as_ref().is_some_and(|key_file| key_file.path == cert_file) {
        return Err(format!("{cert_file} has the certificate and its key: put the key into a file of its own first"));
    }
    let missing_key = || {
        let expected = files::key_names(cert_file).join(" or ");
        format!("the key of {cert_file} is missing: put it into {expected}, or name its file with --key-file")
    };
    let now_s = now_s();
    let not_before_s = now_s - CLOCK_TOLERANCE_S;
    let asked_s = match request.years {
        Some(years) => years_after(now_s, years)?,
        None => not_before_s + (old.certificate.not_after_s - old.certificate.not_before_s).max(CLOCK_TOLERANCE_S * 2),
    };
    let extensions: Vec<_> = old.extensions.iter().filter(|one| !x509::identifies_key(one)).cloned().collect();
    let known_id = old.key_id.clone().unwrap_or_else(|| x509::key_id(&old.public_key));
    let content = Content {
        serial: &old.certificate.serial,
        not_before_s,
        not_after_s: asked_s,
        subject: &old.subject.der,
        public_key: &old.public_key,
        key_id: &known_id,
        extensions: &extensions,
    };
    if old.is_self_signed() {
        let key = key_file.ok_or_else(missing_key)?.key;
        let issuer = Issuer { name: &old.subject.der, key_id: Some(&known_id), key: &key };
        let details = Details::parse(&x509::certificate(&content, issuer)?)?;
        all[at] = details.clone();
        files::save(cert_file, &all, None)?;
        return Ok(Made { cert_file: cert_file.to_owned(), key_file: None, details, ends_with_ca: false });
    }

    let authority = request.ca.open(&files::folder_of(cert_file))?;
    if request.ca.cert_file.is_none() && authority.own().subject.der != old.issuer.der {
        return Err(format!(
            "{cert_file} was issued by {:?}, and {} is {:?}: name the CA that should issue it with --ca",
            old.issuer.text,
            authority.file,
            authority.own().subject.text
        ));
    }
    let new_key = match (request.keeps_key || old.is_ca, key_file) {
        (true, _) => None,
        (false, Some(key_file)) => Some((key_file.path, keys::make(&old.key)?)),
        (false, None) => return Err(missing_key()),
    };
    let public_key = new_key.as_ref().map_or(old.public_key.clone(), |(_, key)| key.subject_public_key_info());
    let ca_end_s = authority.own().certificate.not_after_s;
    let content = Content {
        serial: &serial(&public_key),
        not_after_s: asked_s.min(ca_end_s),
        public_key: &public_key,
        key_id: &if new_key.is_some() { x509::key_id(&public_key) } else { known_id.clone() },
        ..content
    };
    let details = Details::parse(&x509::certificate(&content, authority.issuer())?)?;
    let chain = [vec![details.clone()], authority.intermediates()].concat();
    files::save(cert_file, &chain, new_key.as_ref().map(|(path, key)| (path.as_str(), key)))?;
    let key_file = new_key.map(|(path, _)| path);
    Ok(Made { cert_file: cert_file.to_owned(), key_file, details, ends_with_ca: ca_end_s < asked_s })
}
