//! The flags about TLS, for the cluster of a command and for the destination of `make-mirror`.

use super::{Failure, code};
use crate::client::channel::{Dialing, Security};
use crate::pflag::Flags;

/// The names of the flags: [`OWN`] for the cluster of the command, [`DESTINATION`] for the destination of
/// `make-mirror`.
#[derive(Clone, Copy, Debug)]
pub struct Names {
    pub cert: &'static str,
    pub key: &'static str,
    pub trusted_ca: &'static str,
    pub insecure_transport: &'static str,
    /// `None`: the certificates of servers are always verified.
    pub skip_verify: Option<&'static str>,
}

pub const OWN: Names = Names {
    cert: "cert",
    key: "key",
    trusted_ca: "cacert",
    insecure_transport: "insecure-transport",
    skip_verify: Some("insecure-skip-tls-verify"),
};
pub(crate) const DESTINATION: Names = Names {
    cert: "dest-cert",
    key: "dest-key",
    trusted_ca: "dest-cacert",
    insecure_transport: "dest-insecure-transport",
    // As in etcdctl, `--insecure-skip-tls-verify` is only about the source.
    skip_verify: None,
};

impl Dialing {
    /// Prepares connections to these endpoints. As in etcdctl, an endpoint without a scheme uses TLS if there is any
    /// flag for certificates, also `--insecure-skip-tls-verify`, or if `--insecure-transport=false` is set.
    pub fn secure(&mut self, flags: &Flags, names: Names, endpoints: &[String]) -> Result<(), Failure> {
        let insecure_skip_tls_verify = names.skip_verify.is_some_and(|name| flags.bool(name));
        let security = Security {
            cert_file: flags.text(names.cert),
            key_file: flags.text(names.key),
            trusted_ca_file: flags.text(names.trusted_ca),
            insecure_transport: flags.bool(names.insecure_transport) && !insecure_skip_tls_verify,
            insecure_skip_tls_verify,
        };
        self.use_security(security, endpoints).map_err(|why| Failure::new(code::BAD_ARGS, why))
    }
}
