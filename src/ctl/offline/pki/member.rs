//! Finds problems in the part of a member's configuration that is about certificates.

use std::path::Path;

use lockstep_host::net::tls::dry_run::{Role, verify};
use lockstep_host::net::tls::{Client, ClientSettings, Details, Reload, Server, ServerSettings, Settings, peer_port};
use lockstep_host::net::url::Url;

use super::check::{Finding, Level, describe, way_out};
use super::files;

/// The client port or the peer port of a member.
#[derive(Clone, Debug)]
pub(crate) struct Port {
    /// `client` or `peer`.
    pub name: &'static str,
    /// What the flags of this port for certificates begin with: `--` or `--peer-`.
    pub flags: &'static str,
    /// Empty: unknown.
    pub listen_urls: Vec<Url>,
    /// Empty: unknown.
    pub advertised_urls: Vec<Url>,
    pub settings: ServerSettings,
    /// The certificate for connections to other members, and its key. Empty: that of the port.
    pub outgoing: (String, String),
    /// Whether the member makes its own certificate.
    pub is_automatic: bool,
}

impl Port {
    /// Checks the port as it would be used. `trusted_ca_file` is the file that clients have. Empty: unknown.
    pub(crate) fn check(&self, trusted_ca_file: &str) -> Vec<Finding> {
        let Settings { cert_file, key_file, .. } = &self.settings.common;
        let Port { name, flags, .. } = self;
        let is_given = !cert_file.is_empty() || !key_file.is_empty();
        let uses_tls = if self.listen_urls.is_empty() { is_given } else { self.listen_urls.iter().any(Url::is_tls) };
        if !uses_tls {
            // A member starts with such a certificate of its peer port, because it also needs it to dial.
            let text = "peer port: --peer-cert-file has no effect, because no URL in --listen-peer-urls begins with \
                        https://";
            return Vec::from_iter((is_given && self.is_peer()).then(|| Finding::warning(text)));
        }
        let mut found = Vec::new();
        if self.listen_urls.iter().all(Url::is_tls)
            && !self.listen_urls.is_empty()
            && let Some(url) = self.advertised_urls.iter().find(|url| !url.is_tls())
        {
            let flag = self.advertising_flag();
            found.push(Finding::error(format!(
                "{name} port: {flag} has {url}, but the port accepts only TLS: write https:// instead of http://"
            )));
        }
        if self.is_automatic && !is_given {
            found.push(Finding::ok(format!("{name} port: the member makes its own certificate")));
            return found;
        }
        if !is_given {
            found.push(Finding::error(format!(
                "{name} port: --listen-{name}-urls has https://, which needs {flags}cert-file and {flags}key-file: \
                 `lockstepctl pki issue {}`",
                self.kind()
            )));
            return found;
        }
        match self.load().and_then(|loaded| Ok((loaded, Details::read(cert_file)?.swap_remove(0)))) {
            Ok((loaded, own)) => {
                found.extend(loaded);
                found.extend(self.check_chain(&own, trusted_ca_file));
                if found.iter().all(|finding| finding.level != Level::Error) {
                    found.push(Finding::ok(format!("{name} port: {cert_file}: {}", describe(&own))));
                }
            }
            Err(why) => found.push(Finding::error(format!("{name} port: {why}"))),
        }
        found
    }

    /// Checks that this peer port does not admit those who use the port `clients`.
    pub(crate) fn check_beside(&self, clients: &Port) -> Option<Finding> {
        let warning = peer_port::warning(&clients.in_effect(), &self.in_effect(), &self.listen_urls);
        warning.map(Finding::warning)
    }

    /// Without TLS, or with an automatic certificate, a port verifies nobody.
    fn in_effect(&self) -> Settings {
        let is_plain = !self.listen_urls.is_empty() && !self.listen_urls.iter().any(Url::is_tls);
        let common = &self.settings.common;
        if is_plain || common.cert_file.is_empty() { Settings::default() } else { common.clone() }
    }

    /// Reads the files as the member does at its start.
    fn load(&self) -> Result<Vec<Finding>, String> {
        let server = Server::new(self.settings.clone())?;
        let mut warnings = server.warnings();
        let mut certificates = server.certificates();
        if self.is_peer() {
            let client = Client::new(ClientSettings { common: self.outgoing(), ..ClientSettings::default() })?;
            warnings.extend(client.warnings().into_iter().filter(|text| !server.warnings().contains(text)));
            certificates.extend(client.certificates());
        }
        let mut found: Vec<Finding> =
            warnings.into_iter().map(|text| Finding::warning(format!("{} port: {text}", self.name))).collect();
        for loaded in certificates {
            // Certificates that are not valid now are among the warnings already.
            let soon = Finding::of_dates(&format!("{} port: {}", self.name, loaded.file), &loaded.certificate);
            found.extend(soon.filter(|finding| finding.level == Level::Warning && !found.contains(finding)));
        }
        Ok(found)
    }

    /// Checks that clients and other members accept the certificates.
    fn check_chain(&self, own: &Details, trusted_ca_file: &str) -> Vec<Finding> {
        let common = &self.settings.common;
        let cert_file = &common.cert_file;
        let given = [trusted_ca_file, &common.trusted_ca_file].into_iter().find(|file| !file.is_empty());
        let others = match given {
            _ if self.is_peer() => common.clone(),
            // Clients may trust any CA. If none is known, the certificate is verified as if it were trusted itself, so
            // that its purpose and its names are checked.
            file => Settings { trusted_ca_file: file.unwrap_or(cert_file).to_owned(), ..Settings::default() },
        };
        let trusted = match others.trusted_ca_file.as_str() {
            "" => format!("{}trusted-ca-file, which is not set", self.flags),
            file => file.to_owned(),
        };
        let mut uses = vec![(cert_file.clone(), Role::Server)];
        if self.is_peer() {
            uses.push((self.outgoing().cert_file, Role::Client));
        }
        for (file, role) in uses {
            if let Err(why) = verify(&file, role, &others) {
                let way_out = way_out(&why, &own.issuer.text, &trusted);
                return vec![Finding::error(format!("{} port: {file}: {why}: {way_out}", self.name))];
            }
        }
        let tls_urls = self.advertised_urls.iter().filter(|url| url.is_tls() && !url.is_unix());
        let hosts = tls_urls.map(|url| url.host_port().0);
        let missing: Vec<&str> =
            hosts.filter(|host| verify(cert_file, Role::ServerAt(host), &others).is_err()).collect();
        if missing.is_empty() {
            return Vec::new();
        }
        let names = own.names();
        let all: Vec<&str> = names.iter().map(String::as_str).chain(missing.iter().copied()).collect();
        let name = Path::new(cert_file).file_stem().unwrap_or_default().to_string_lossy();
        vec![Finding::error(format!(
            "{} port: {cert_file} is valid for {}, but not for {}, which {} has: issue it again with `lockstepctl pki \
             issue {} --force --dir {} --name {name} --hosts {}`",
            self.name,
            names.join(", "),
            missing.join(", "),
            self.advertising_flag(),
            self.kind(),
            files::folder_of(cert_file),
            all.join(",")
        ))]
    }

    /// The settings for connections to other members.
    fn outgoing(&self) -> Settings {
        let mut common = self.settings.common.clone();
        let (cert_file, key_file) = &self.outgoing;
        if !cert_file.is_empty() {
            common.cert_file.clone_from(cert_file);
            common.key_file.clone_from(key_file);
        }
        common
    }

    fn is_peer(&self) -> bool {
        self.name == "peer"
    }

    /// What `pki issue` calls the certificate of this port.
    fn kind(&self) -> &'static str {
        if self.is_peer() { "peer" } else { "server" }
    }

    /// The flag that tells others the URLs of this port.
    fn advertising_flag(&self) -> &'static str {
        if self.is_peer() { "--initial-advertise-peer-urls" } else { "--advertise-client-urls" }
    }
}
