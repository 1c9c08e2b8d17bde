//! Why a member has not answered.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    Unreachable,
    /// The member's certificate, or that of its CA.
    CertificateExpired,
    /// The member says so about the client's.
    OwnCertificateExpired,
    OtherTls,
    Refused,
    Unknown,
}

impl Silence {
    /// Whether no other request would fare better.
    pub(super) fn is_of_all_pages(self) -> bool {
        matches!(self, Silence::Unreachable | Silence::CertificateExpired | Silence::OwnCertificateExpired)
    }

    /// Errors of connections have the words of etcd's client, on which scripts rely.
    pub(crate) fn of(error: &str) -> Silence {
        match error {
            _ if error.starts_with("dial ") => Silence::Unreachable,
            _ if error.starts_with("etcdserver: ") => Silence::Refused,
            _ if error.contains("tls: expired certificate") => Silence::OwnCertificateExpired,
            _ if error.contains("x509: certificate has expired") && !error.contains(" is before ") => {
                Silence::CertificateExpired
            }
            _ if error.contains("tls: ") => Silence::OtherTls,
            _ => Silence::Unknown,
        }
    }
}
