//! The certificates of a run with TLS. Members, relays and clients share one, so the relays can read what they pass on.

use std::path::Path;
use std::sync::Arc;

use lockstep_host::net::tls::{Client, ClientSettings, Server, ServerSettings, Settings};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};

pub(crate) struct Tls {
    pub server: Arc<Server>,
    pub client: Arc<Client>,
    /// For the members.
    pub flags: Vec<String>,
}

impl Tls {
    pub(crate) fn make(folder: &Path) -> Result<Tls, String> {
        let names = ["trusted-ca-file", "cert-file", "key-file"];
        let paths = names.map(|name| folder.join(name).to_string_lossy().into_owned());
        let mut flags = vec!["--client-cert-auth".to_owned(), "--peer-client-cert-auth".to_owned()];
        let texts = issue().map_err(|error| format!("cannot make certificates: {error}"))?;
        for ((name, path), text) in names.iter().zip(&paths).zip(texts) {
            crate::write_file(Path::new(path), text)?;
            flags.extend([format!("--{name}={path}"), format!("--peer-{name}={path}")]);
        }
        let [trusted_ca_file, cert_file, key_file] = paths;
        let common = Settings { trusted_ca_file, cert_file, key_file, ..Settings::default() };
        let server = Server::new(ServerSettings { common: common.clone(), ..ServerSettings::default() })?;
        Ok(Tls {
            server: Arc::new(server),
            client: Arc::new(Client::new(ClientSettings { common, ..ClientSettings::default() })?),
            flags,
        })
    }
}

/// The CA, the certificate and its key.
fn issue() -> Result<[String; 3], rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let (mut leaf, key) = (CertificateParams::new(["127.0.0.1".to_owned()])?, KeyPair::generate()?);
    leaf.distinguished_name.push(DnType::CommonName, "member");
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok([authority.pem(), leaf.signed_by(&key, &authority)?.pem(), key.serialize_pem()])
}
