//! Certificates for tests: a CA, which issues certificates and revokes them.

use std::path::Path;

use lockstep_host::net::tls::Settings;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList, CertificateRevocationListParams, CertifiedIssuer,
    DistinguishedName, DnType, IsCa, KeyIdMethod, KeyPair, PKCS_ECDSA_P256_SHA256, RevokedCertParams, date_time_ymd,
};
use tempfile::TempDir;

/// A CA with a temporary folder for its files.
pub struct Authority {
    pub dir: TempDir,
    pub ca: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    pub fn new() -> Authority {
        Authority::with(|_| ())
    }

    pub fn with(change: impl FnOnce(&mut CertificateParams)) -> Authority {
        let mut params = named_ca("test CA");
        change(&mut params);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let authority = Authority {
            dir: tempfile::tempdir().expect("a temporary folder"),
            ca: CertifiedIssuer::self_signed(params, key).expect("a CA"),
        };
        authority.write("ca.pem", authority.ca.pem());
        authority
    }

    /// Writes a file, and returns its path.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        write(self.dir.path(), name, content)
    }

    /// Issues a certificate with this common name for these hosts. Returns settings with the files of the certificate,
    /// its key and this CA.
    pub fn issue(&self, name: &str, hosts: &[&str]) -> Settings {
        self.issue_with(name, hosts, |_| ())
    }

    pub fn issue_with(&self, name: &str, hosts: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Settings {
        let mut params = named(name, hosts);
        change(&mut params);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &*self.ca).expect("a certificate");
        Settings {
            cert_file: self.write(&format!("{name}.pem"), certificate.pem()),
            key_file: self.write(&format!("{name}-key.pem"), key.serialize_pem()),
            trusted_ca_file: self.write("ca.pem", self.ca.pem()),
            ..Settings::default()
        }
    }

    /// A list of revoked certificates, which should be replaced at the beginning of `next_year`.
    pub fn revoke(&self, serials: &[u64], next_year: i32) -> CertificateRevocationList {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(next_year, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&*self.ca).expect("a list")
    }
}

/// Writes a file, and returns its path.
pub fn write(dir: &Path, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = dir.join(name);
    std::fs::write(&path, content).expect("the file can be written");
    path.to_string_lossy().into_owned()
}

/// The parameters of a certificate with this common name for these hosts.
pub fn named(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|host| host.to_string()).collect();
    let mut params = CertificateParams::new(hosts).expect("host names");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// The parameters of a CA's certificate.
pub fn named_ca(name: &str) -> CertificateParams {
    let mut params = named(name, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}
