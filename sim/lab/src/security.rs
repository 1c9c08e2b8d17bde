//! The certificates of a run with TLS. Members, relays and clients share one, so the relays can read what they pass on.
//! The command of `--run` gets one without a common name, which etcd's JSON gateway would refuse beside a login.

use std::path::Path;
use std::sync::Arc;

use lockstep_host::net::tls::{Client, ClientSettings, Server, ServerSettings, Settings};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

use crate::setup::write_file;

pub(crate) struct Tls {
    pub server: Arc<Server>,
    pub client: Arc<Client>,
    /// For the members.
    pub flags: Vec<String>,
    /// For the command.
    pub variables: Vec<(&'static str, String)>,
}

impl Tls {
    pub(crate) fn make(folder: &Path) -> Result<Tls, String> {
        let names = ["trusted-ca-file", "cert-file", "key-file"];
        let paths = names.map(|name| folder.join(name).to_string_lossy().into_owned());
        let mut flags = vec!["--client-cert-auth".to_owned(), "--peer-client-cert-auth".to_owned()];
        let [authority, cert, key, client_cert, client_key] =
            issue().map_err(|error| format!("cannot make certificates: {error}"))?;
        let mut variables = vec![("ETCDCTL_CACERT", paths[0].clone())];
        for (variable, name, text) in
            [("ETCDCTL_CERT", "client.crt", client_cert), ("ETCDCTL_KEY", "client.key", client_key)]
        {
            let path = folder.join(name);
            write_file(&path, text)?;
            variables.push((variable, path.to_string_lossy().into_owned()));
        }
        for ((name, path), text) in names.iter().zip(&paths).zip([authority, cert, key]) {
            write_file(Path::new(path), text)?;
            flags.extend([format!("--{name}={path}"), format!("--peer-{name}={path}")]);
        }
        let [trusted_ca_file, cert_file, key_file] = paths;
        let common = Settings { trusted_ca_file, cert_file, key_file, ..Settings::default() };
        let server = Server::new(ServerSettings { common: common.clone(), ..ServerSettings::default() })?;
        Ok(Tls {
            server: Arc::new(server),
            client: Arc::new(Client::new(ClientSettings { common, ..ClientSettings::default() })?),
            flags,
            variables,
        })
    }
}

/// The CA, the members' certificate and key, and those of the command.
fn issue() -> Result<[String; 5], rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let sign = |attribute, name: &str| {
        let key = KeyPair::generate()?;
        let mut leaf = CertificateParams::new(["127.0.0.1".to_owned()])?;
        leaf.distinguished_name = DistinguishedName::new();
        leaf.distinguished_name.push(attribute, name);
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Python 3.13 demands this, and the CA's key usage.
        leaf.use_authority_key_identifier_extension = true;
        Ok::<_, rcgen::Error>((leaf.signed_by(&key, &authority)?.pem(), key.serialize_pem()))
    };
    let member = sign(DnType::CommonName, "member")?;
    let command = sign(DnType::OrganizationName, "command")?;
    Ok([authority.pem(), member.0, member.1, command.0, command.1])
}
