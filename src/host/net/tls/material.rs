//! What the files of the settings contain: the own certificate with its key, the trusted CAs, and the serial numbers of
//! revoked certificates. Problems that do not prevent the use of a file become warnings.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::SystemTime;

use lockstep_core::calendar;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use super::certificate::{Certificate, belongs_to, significant};
use super::chain::Link;
use super::details::parse_list;
use super::pem;
use super::settings::Settings;

/// A certificate that is in use, for metrics of its expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedCertificate {
    pub file: String,
    pub certificate: Certificate,
}

impl LoadedCertificate {
    /// The time until the certificate expires. Negative: it has expired.
    pub fn left_s(&self) -> i64 {
        self.certificate.not_after_s - now_s()
    }
}

/// What was found while files were read.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub certificates: Vec<LoadedCertificate>,
    pub warnings: Vec<String>,
    /// Serial numbers.
    pub revoked: Arc<HashSet<Vec<u8>>>,
}

impl Findings {
    /// Reads the own certificate and its key. `None`: neither is set.
    pub(super) fn identity(
        &mut self,
        settings: &Settings,
        provider: &CryptoProvider,
    ) -> Result<Option<Arc<CertifiedKey>>, String> {
        let (cert_file, key_file) = (&settings.cert_file, &settings.key_file);
        match (cert_file.is_empty(), key_file.is_empty()) {
            (true, true) => return Ok(None),
            (false, false) => {}
            _ => return Err(format!("KeyFile and CertFile must both be present[key: {key_file}, cert: {cert_file}]")),
        }
        let chain = pem::certificates(cert_file)?;
        for der in &chain {
            self.note(cert_file, der).map_err(|error| format!("{cert_file}: {error}"))?;
            if let Err(why) = Link::parse(der) {
                self.warnings.push(format!("{cert_file}: others will refuse it, so issue it again: {why}"));
            }
        }
        let key = provider.key_provider.load_private_key(pem::private_key(key_file)?).map_err(|_| {
            format!(
                "{key_file}: tls: failed to parse private key: it must be an RSA key of 2048 to 8192 bits, an ECDSA \
                 key on P-256, P-384 or P-521, or an Ed25519 key"
            )
        })?;
        match chain.iter().position(|der| belongs_to(der, &*key)) {
            Some(0) => Ok(Some(Arc::new(CertifiedKey::new(chain, key)))),
            Some(at) => Err(format!(
                "{cert_file}: the certificate of the key in {key_file} must be the first in the file, and it is number \
                 {}",
                at + 1
            )),
            None => Err(format!(
                "tls: private key does not match public key: {key_file} does not belong to the certificate in \
                 {cert_file}"
            )),
        }
    }

    /// Reads the trusted certificates. Without a file, these are the CAs that the operating system trusts.
    pub(super) fn trusted(&mut self, file: &str) -> Result<Vec<Link>, String> {
        if file.is_empty() {
            return system_roots();
        }
        let (mut trusted, mut last_error) = (Vec::new(), String::new());
        for der in pem::certificates(file)? {
            // One malformed CA is no reason to refuse a bundle of many.
            match self.note(file, &der).and_then(|()| Link::parse(&der)) {
                Ok(link) => {
                    if link.certificate.version < 3 && link.subject != link.issuer {
                        self.warnings.push(format!(
                            "{file}: the certificate {} is older than version 3. As in etcd, its key \
                             can sign certificates with any name: issue it again with CA:FALSE",
                            link.certificate.name()
                        ));
                    }
                    trusted.push(link);
                }
                Err(error) => {
                    self.warnings.push(format!("{file}: a certificate is ignored: {error}"));
                    last_error = format!("{file} contains no certificate that can be used: {error}");
                }
            }
        }
        if trusted.is_empty() { Err(last_error) } else { Ok(trusted) }
    }

    /// Reads the serial numbers of revoked certificates. Like etcd, this uses neither the issuer nor the signature of
    /// the list, and an expired list remains in force: a revoked certificate must never be accepted because of a flaw
    /// of the list.
    pub(super) fn revoked(&mut self, file: &str) -> Result<Arc<HashSet<Vec<u8>>>, String> {
        let mut serials = HashSet::new();
        if file.is_empty() {
            return Ok(Arc::default());
        }
        for der in pem::revocation_lists(file)? {
            let list = parse_list(der.as_ref()).map_err(|error| format!("{file}: {error}"))?;
            serials.extend(list.iter_revoked_certificates().map(|entry| significant(entry.raw_serial()).to_vec()));
            let next_s = list.next_update().map(|time| time.timestamp());
            if let Some(next_s) = next_s.filter(|next_s| *next_s < now_s()) {
                self.warnings.push(format!(
                    "{file}: a newer list of revoked certificates was due on {}; until there is one, the old list \
                     remains in force",
                    date(next_s)
                ));
            }
        }
        self.revoked = Arc::new(serials);
        Ok(self.revoked.clone())
    }

    /// Records a certificate, with a warning if it is not valid now.
    fn note(&mut self, file: &str, der: &CertificateDer<'_>) -> Result<(), String> {
        let certificate = Certificate::parse(der)?;
        let (name, now_s) = (certificate.name(), now_s());
        if now_s > certificate.not_after_s {
            let date = date(certificate.not_after_s);
            self.warnings.push(format!("{file}: the certificate {name} expired on {date}: replace it"));
        } else if now_s < certificate.not_before_s {
            let date = date(certificate.not_before_s);
            self.warnings.push(format!("{file}: the certificate {name} is not valid before {date}: check the clock"));
        }
        self.certificates.push(LoadedCertificate { file: file.to_owned(), certificate });
        Ok(())
    }
}

fn system_roots() -> Result<Vec<Link>, String> {
    // Of the many CAs of an operating system, those that cannot be used do not matter.
    let all = rustls_native_certs::load_native_certs().certs;
    let trusted: Vec<Link> = all.iter().filter_map(|der| Link::parse(der).ok()).collect();
    if trusted.is_empty() {
        return Err("no trusted CA: name a file with the CA that signed the server's certificate".to_owned());
    }
    Ok(trusted)
}

/// The current Unix time.
pub fn now_s() -> i64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_secs() as i64)
}

/// A Unix time as Go prints it in UTC.
pub fn date(unix_s: i64) -> String {
    format!("{}Z", calendar::of_unix(unix_s))
}
