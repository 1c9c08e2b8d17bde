//! A CA: makes a new one, or opens one that any tool has made.

use lockstep_core::calendar;
use lockstep_host::net::tls::details::KeyKind;
use lockstep_host::net::tls::{Details, date, now_s};
use rcgen::{KeyPair, PublicKeyData};

use super::x509::{self, CA_USAGE, Content, Issuer};
use super::{CLOCK_TOLERANCE_S, Made, files, keys, years_after};

/// A CA that is valid now, with its key.
#[derive(Debug)]
pub struct Authority {
    pub file: String,
    /// All certificates in the file. Others trust these.
    pub all: Vec<Details>,
    at: usize,
    key: KeyPair,
}

/// The file of a CA and that of its key, as the user names them. `None` stands for the usual names.
#[derive(Clone, Debug, Default)]
pub struct Choice {
    pub cert_file: Option<String>,
    pub key_file: Option<String>,
}

impl Choice {
    /// Opens the CA. If the user has not named one, it is in the folder `dir`.
    pub fn open(&self, dir: &str) -> Result<Authority, String> {
        let file = self.cert_file.clone().or_else(|| files::ca_in(dir));
        let file = file.ok_or_else(|| {
            format!("there is no CA in {dir}: make one with `lockstepctl pki ca`, or name the file of one with --ca")
        })?;
        Authority::open(&file, self.key_file.as_deref())
    }
}

impl Authority {
    fn open(file: &str, key_file: Option<&str>) -> Result<Authority, String> {
        let all = Details::read(file)?;
        let key = keys::find(file, &all, key_file)?.ok_or_else(|| {
            let expected = files::key_names(file).join(" or ");
            format!("the key of the CA in {file} is missing: put it into {expected}, or name its file with --ca-key")
        })?;
        let own = &all[key.at];
        if !own.is_ca {
            let name = own.certificate.name();
            return Err(format!("{file}: the certificate {name} is not that of a CA: name the file of a CA with --ca"));
        }
        if own.certificate.not_after_s < now_s() {
            let expired = date(own.certificate.not_after_s);
            return Err(format!("{file}: the CA expired on {expired}: renew it with `lockstepctl pki renew {file}`"));
        }
        Ok(Authority { file: file.to_owned(), at: key.at, key: key.key, all })
    }

    pub fn own(&self) -> &Details {
        &self.all[self.at]
    }

    pub(super) fn issuer(&self) -> Issuer<'_> {
        let own = self.own();
        Issuer { name: &own.subject.der, key_id: own.key_id.as_deref(), key: &self.key }
    }

    /// The certificates that a server or client has to send after its own, for others who trust only the root: that of
    /// this CA if it is an intermediate one, and those between it and the root.
    pub(super) fn intermediates(&self) -> Vec<Details> {
        let mut chain: Vec<Details> = Vec::new();
        let mut next = Some(self.own());
        while let Some(details) = next.filter(|details| !details.is_self_signed() && chain.len() < self.all.len()) {
            chain.push(details.clone());
            next = self.all.iter().find(|above| above.subject.der == details.issuer.der);
        }
        chain
    }
}

/// Makes a CA in the files `ca.pem` and `ca-key.pem`. Its default name has the date, which distinguishes it from its
/// successor.
pub fn make(dir: &str, name: &str, years: i64, is_forced: bool) -> Result<Made, String> {
    let now_s = now_s();
    let today = calendar::of_unix(now_s).date();
    let name = if name.is_empty() { format!("lockstep CA {today}") } else { name.to_owned() };
    let not_after_s = years_after(now_s, years)?;
    let (cert_file, key_file) = (files::join(dir, "ca.pem"), files::join(dir, "ca-key.pem"));
    let advice = "`lockstepctl pki renew` gives it new dates, --dir makes another CA in another folder, and --force \
                  replaces it, after which nobody accepts its certificates any more";
    files::refuse_existing(&[&cert_file, &key_file], is_forced, advice)?;
    let key = keys::make(&KeyKind::P256)?;
    let (subject, public_key) = (x509::name(Some(&name))?, key.subject_public_key_info());
    let key_id = x509::key_id(&public_key);
    let content = Content {
        serial: &serial(&public_key),
        not_before_s: now_s - CLOCK_TOLERANCE_S,
        not_after_s,
        subject: &subject,
        public_key: &public_key,
        key_id: &key_id,
        extensions: &[x509::constraints(true), x509::usage(CA_USAGE)],
    };
    let issuer = Issuer { name: &subject, key_id: Some(&key_id), key: &key };
    let details = Details::parse(&x509::certificate(&content, issuer)?)?;
    files::create_folder(dir)?;
    files::save(&cert_file, std::slice::from_ref(&details), Some((&key_file, &key)))?;
    Ok(Made { cert_file, key_file: Some(key_file), details, ends_with_ca: false })
}

/// A serial number that no other certificate has: a digest of its key and of the time.
pub(super) fn serial(public_key: &[u8]) -> Vec<u8> {
    let time = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_nanos();
    let mut serial = x509::key_id(&[public_key, &time.to_be_bytes()].concat());
    serial.truncate(16);
    serial
}
