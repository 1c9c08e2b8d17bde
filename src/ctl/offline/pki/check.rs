//! Finds problems in certificate files: dates, keys that do not fit, and certificates that nobody accepts.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use lockstep_host::net::tls::details::{File, RevocationList};
use lockstep_host::net::tls::dry_run::{Role, verify};
use lockstep_host::net::tls::{Certificate, Details, Settings, date, now_s};

use super::{files, keys};

/// Certificates that expire within this time lead to a warning, as in the log of a member.
const WARNING_DAYS: i64 = 30;
const DAY_S: i64 = 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Ok,
    Warning,
    /// Something will not work.
    Error,
}

/// One line for the user. A problem comes with the way out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub level: Level,
    pub text: String,
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Error => "error",
        }
    }
}

impl Finding {
    pub fn ok(text: impl Into<String>) -> Finding {
        Finding { level: Level::Ok, text: text.into() }
    }

    pub(crate) fn warning(text: impl Into<String>) -> Finding {
        Finding { level: Level::Warning, text: text.into() }
    }

    pub fn error(text: impl Into<String>) -> Finding {
        Finding { level: Level::Error, text: text.into() }
    }

    /// A certificate that has expired, is not valid yet, or expires soon. `place` is its file or its endpoint.
    pub(crate) fn of_dates(place: &str, certificate: &Certificate) -> Option<Finding> {
        let (now_s, name) = (now_s(), certificate.name());
        let (from, until) = (date(certificate.not_before_s), date(certificate.not_after_s));
        let left_days = days_left(certificate);
        const ADVICE: &str = "renew it with `lockstepctl pki renew`";
        if certificate.not_after_s < now_s {
            Some(Finding::error(format!("{place}: the certificate {name} expired on {until}: {ADVICE}")))
        } else if now_s < certificate.not_before_s {
            Some(Finding::error(format!("{place}: the certificate {name} is not valid before {from}: check the clock")))
        } else if left_days < WARNING_DAYS {
            let text = format!("{place}: the certificate {name} expires in {left_days} days, on {until}: {ADVICE}");
            Some(Finding::warning(text))
        } else {
            None
        }
    }
}

/// The number of whole days until a certificate expires. Negative: it has expired.
pub(crate) fn days_left(certificate: &Certificate) -> i64 {
    (certificate.not_after_s - now_s()).div_euclid(DAY_S)
}

/// Describes a certificate without problems.
pub(crate) fn describe(details: &Details) -> String {
    let names = details.names();
    let purpose = if details.is_ca { "CA " } else { "" };
    let hosts = if names.is_empty() { String::new() } else { format!(" for {}", names.join(", ")) };
    let certificate = &details.certificate;
    let (name, until, days) = (certificate.name(), date(certificate.not_after_s), days_left(certificate));
    format!("{purpose}{name}{hosts}, valid until {until} ({days} days)")
}

/// Checks certificate files, each with its key if that is next to it. `trusted_ca_file` is the file of the CA that has
/// issued them. Empty: the CA in the folder of each file.
pub fn check(paths: &[String], trusted_ca_file: &str) -> Vec<Finding> {
    let check = |path: &String| check_file(path, trusted_ca_file).unwrap_or_else(|why| vec![Finding::error(why)]);
    paths.iter().flat_map(check).collect()
}

fn check_file(path: &str, trusted_ca_file: &str) -> Result<Vec<Finding>, String> {
    let all = match File::read(path)? {
        File::Certificates(all) => all,
        File::Lists(lists) => return Ok(lists.iter().map(|list| check_list(path, list)).collect()),
    };
    let mut found: Vec<Finding> =
        all.iter().filter_map(|details| Finding::of_dates(path, &details.certificate)).collect();
    if let Some(key) = keys::find(path, &all, None)?
        && fs::metadata(&key.path).is_ok_and(|file| file.permissions().mode() & 0o004 != 0)
    {
        let key = key.path;
        found.push(Finding::warning(format!("{key}: everybody can read this private key: `chmod o-rwx {key}`")));
    }
    let own = &all[0];
    // `openssl req -x509 -CA` marks the certificates of servers and clients as CAs, too.
    let is_leaf = !own.is_ca || !own.names().is_empty() || !trusted_ca_file.is_empty();
    if is_leaf && !own.is_self_signed() && found.iter().all(|finding| finding.level != Level::Error) {
        found.extend(check_chain(path, own, trusted_ca_file));
    }
    if own.is_ca && !own.is_self_signed() && !own.certificate.hosts().is_empty() {
        found.push(Finding::warning(format!(
            "{path}: the certificate {} is for hosts, but is marked as a CA, so its key can sign certificates for \
             every user: issue it again with CA:FALSE",
            own.certificate.name()
        )));
    }
    if found.is_empty() {
        found.push(Finding::ok(format!("{path}: {}", describe(own))));
    }
    Ok(found)
}

fn check_list(path: &str, list: &RevocationList) -> Finding {
    let (issuer, count) = (&list.issuer.text, list.revoked.len());
    match list.next_s {
        Some(next_s) if next_s < now_s() => Finding::warning(format!(
            "{path}: a newer list of the revoked certificates of {issuer:?} was due on {}: make it with `lockstepctl \
             pki revoke`; until then, members use the old one",
            date(next_s)
        )),
        _ => Finding::ok(format!("{path}: revoked certificates of {issuer:?}: {count}")),
    }
}

/// Checks that others accept a certificate if they trust its CA.
fn check_chain(path: &str, own: &Details, trusted_ca_file: &str) -> Option<Finding> {
    let issuer = &own.issuer.text;
    let beside = files::ca_in(&files::folder_of(path));
    let Some(trusted_ca_file) = Some(trusted_ca_file.to_owned()).filter(|file| !file.is_empty()).or(beside) else {
        let text = format!("{path}: not verified, because its CA {issuer:?} is missing: name its file with --cacert");
        return Some(Finding::warning(text));
    };
    let others = Settings { trusted_ca_file: trusted_ca_file.clone(), ..Settings::default() };
    let Certificate { is_for_servers, is_for_clients, .. } = own.certificate;
    // A certificate for neither is refused for its purpose.
    let roles = [(is_for_servers, Role::Server), (is_for_clients || !is_for_servers, Role::Client)];
    let error = roles.iter().filter(|(is_used, _)| *is_used).find_map(|(_, role)| verify(path, *role, &others).err());
    error.map(|why| Finding::error(format!("{path}: {why}: {}", way_out(&why, issuer, &trusted_ca_file))))
}

/// What to do about a certificate that others refuse for the reason `why`.
pub(super) fn way_out(why: &str, issuer: &str, trusted_ca_file: &str) -> String {
    if why.contains("unknown authority") {
        format!("its CA {issuer:?} is not in {trusted_ca_file}: add it there, or issue another certificate")
    } else {
        "issue another with `lockstepctl pki issue`".to_owned()
    }
}
