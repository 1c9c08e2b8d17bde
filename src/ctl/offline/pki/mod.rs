//! Certificates without other tools: a CA, and the certificates that it issues to servers, members and clients.
//!
//! ```text
//! authority.rs   a CA: makes a new one, or opens one that any tool has made
//! issue.rs       issues certificates
//! renew.rs       issues certificates again, with new dates
//! revoke.rs      writes lists of revoked certificates
//! check.rs       finds problems in certificate files
//! member.rs      finds problems in a member's configuration
//! files.rs       names of files, and how they are written
//! keys.rs        private keys
//! x509.rs        writes and signs certificates and lists
//! ```
//!
//! Errors are texts that name the file and the way out.

pub mod authority;
pub mod check;
pub mod files;
pub mod issue;
mod keys;
pub mod member;
pub mod renew;
pub mod revoke;
mod x509;

use lockstep_core::calendar;
use lockstep_host::net::tls::Details;

/// A certificate that was made and written to its file.
#[derive(Debug)]
pub struct Made {
    pub cert_file: String,
    /// The file with a new key. `None`: the certificate has the same key as before.
    pub key_file: Option<String>,
    pub details: Details,
    /// Whether the certificate ends earlier than asked, because its CA does.
    pub ends_with_ca: bool,
}

/// Certificates begin to be valid this long before they are made, for machines whose clocks are slow.
const CLOCK_TOLERANCE_S: i64 = 3_600;
/// Certificates cannot have dates after the year 9999.
const YEARS_MAX: i64 = 1_000;

/// The same date and time in a later year.
fn years_after(unix_s: i64, years: i64) -> Result<i64, String> {
    if !(1..=YEARS_MAX).contains(&years) {
        return Err(format!("--years must be between 1 and {YEARS_MAX}, not {years}"));
    }
    Ok(calendar::unix_s(calendar::of_unix(unix_s).saturating_add(jiff::Span::new().years(years))))
}
