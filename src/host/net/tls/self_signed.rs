//! Self-signed certificates, as `--auto-tls` and `--peer-auto-tls` use them.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};

use super::client::certified_name;
use super::material::now_s;
use super::reload::Reload;
use super::server::Server;
use super::settings::{ServerSettings, Settings};
use crate::os::replace::Replacement;

/// The tolerance for clients whose clocks are slow.
const CLOCK_TOLERANCE_S: i64 = 3_600;
/// Certificates cannot have dates after the year 9999.
const YEARS_MAX: u32 = 1_000;

/// Returns the files `cert.pem` and `key.pem` in `directory`. If they do not exist, cannot be used or have expired,
/// new ones are made, which are valid for `hosts` and for this number of years. etcd uses the folder `fixtures/client`
/// or `fixtures/peer` of the data directory.
///
/// With such a certificate, etcd verifies nobody: it ignores the flags for trusted CAs, revoked certificates and
/// allowed names, and members accept every certificate of each other.
///
/// Unlike etcd's, the certificate is not one of a CA. So clients with strict verifiers accept it, too, and its key
/// cannot sign other certificates.
pub fn files(directory: &Path, hosts: &[String], years: u32) -> Result<(String, String), String> {
    if years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    let path = |name| directory.join(name).to_string_lossy().into_owned();
    let (cert_file, key_file) = (path("cert.pem"), path("key.pem"));
    if is_usable(&cert_file, &key_file) {
        return Ok((cert_file, key_file));
    }
    let made = make(hosts, years).map_err(|error| format!("cannot make a self-signed certificate: {error}"))?;
    let write = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        Replacement::write(Path::new(&key_file), made.1.as_bytes(), 0o600)?.finish()?;
        Replacement::write(Path::new(&cert_file), made.0.as_bytes(), 0o644)?.finish()
    };
    write().map_err(|error| format!("cannot write a certificate to {}: {error}", directory.display()))?;
    Ok((cert_file, key_file))
}

/// Whether a server can use these files, and the certificate has not expired.
fn is_usable(cert_file: &str, key_file: &str) -> bool {
    let common = Settings { cert_file: cert_file.to_owned(), key_file: key_file.to_owned(), ..Settings::default() };
    let server = Server::new(ServerSettings { common, ..ServerSettings::default() });
    server.is_ok_and(|server| server.certificates().iter().all(|loaded| loaded.left_s() > 0))
}

/// Returns the certificate and the key in PEM.
fn make(hosts: &[String], years: u32) -> Result<(String, String), rcgen::Error> {
    // The zone of an IPv6 address is no part of certificates.
    let bare = hosts.iter().map(|host| certified_name(host).unwrap_or_else(|_| host.clone()));
    let mut names: Vec<String> = bare.filter(|host| !host.is_empty()).collect();
    // A server that listens on all addresses is reached by names that it does not know. Those of this machine are the
    // same everywhere.
    if names.is_empty() || names.iter().any(|host| host.parse::<IpAddr>().is_ok_and(|it| it.is_unspecified())) {
        names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    }
    names.sort();
    names.dedup();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut certificate = CertificateParams::new(names)?;
    certificate.distinguished_name = DistinguishedName::new();
    certificate.distinguished_name.push(DnType::OrganizationName, "lockstep");
    certificate.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let date = |unix_s: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_s.max(0) as u64);
    certificate.not_before = date(now_s() - CLOCK_TOLERANCE_S);
    certificate.not_after = date(now_s() + i64::from(years.min(YEARS_MAX)) * 365 * 86_400);
    Ok((certificate.self_signed(&key)?.pem(), key.serialize_pem()))
}
