//! Verifies chains of certificates by the rules of Go's `crypto/x509`, so that etcd and Lockstep admit the same ones.
//!
//! Libraries read the certificates and verify the signatures. The rules are here, because those of the libraries cannot
//! be turned into Go's. webpki refuses version 1, leaves that are CAs and most kinds of name constraints, and lets
//! every trusted certificate sign. AWS-LC compares issuers and name constraints in other ways, and does not try a
//! second intermediate if the first leads nowhere. A test compares these rules with Go's on generated chains.
//!
//! ```text
//! link           one certificate, as far as the rules need it
//! constraints    the names for which a CA may sign
//! policies       the policies that a CA requires
//! der            the encoding of extensions
//! ```
//!
//! # Chains
//!
//! * A certificate in the trusted file is itself accepted. It can sign others only if it has `CA:TRUE`, and
//!   `keyCertSign` if it lists key usages.
//! * Version 1 certificates, and leaves with `CA:TRUE`, are accepted. A trusted one of version 1 can sign, too.
//! * Every certificate in the chain, including the trusted one, must have the purpose `serverAuth` or `clientAuth`, or
//!   `any`, or no purposes at all.
//! * A CA's dates, path length, policies and name constraints (DNS names, IP addresses, URIs, e-mail addresses) are
//!   enforced. No constraint limits the common name, which names the user.
//!
//! # Names
//!
//! * Only subject alternative names count as host names, in any letter case. `*` matches the first label, even in
//!   `*.etcd`.
//! * A member must connect from an address that its certificate covers. The address must be one of the certificate's IP
//!   addresses, or one of the certificate's DNS names must resolve to the address, or the reverse.
//! * The server name that a client sends (SNI) is ignored.
//!
//! # Algorithms
//!
//! * Keys can be RSA with 2,048 to 8,192 bits, ECDSA on P-256, P-384 or P-521, Ed25519, or ML-DSA. The PEM label of a
//!   key file only has to end in `PRIVATE KEY`.
//! * SHA-1 and MD5 signatures are refused, except on a trusted certificate itself.

mod constraints;
pub(super) mod der;
mod link;
mod policies;

use std::time::Duration;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, ExtendedKeyPurpose};

pub(super) use self::link::Link;
use super::errors::refusal;

/// Go's limit for the issuers that are tried for one certificate. It bounds the work that a stranger can cause.
const ISSUERS_MAX: usize = 100;

/// The role of the side whose certificate is verified.
#[derive(Clone, Copy)]
pub(super) enum Peer {
    Client,
    Server,
}

/// What a certificate is verified against.
pub(super) struct Context<'a> {
    pub trusted: &'a [Link],
    /// The certificates that the other side has sent after its own, in any order.
    pub intermediates: &'a [Link],
    pub algorithms: &'a WebPkiSupportedAlgorithms,
    pub peer: Peer,
    pub now: UnixTime,
}

/// A depth-first search for a chain that keeps all rules.
struct Search<'a> {
    context: &'a Context<'a>,
    /// The leaf, and then its issuers.
    chain: Vec<&'a Link>,
    issuers_left: usize,
    /// The most specific reason for which an issuer or a chain was refused.
    why: CertificateError,
}

/// Verifies that a certificate is itself trusted, or that a trusted one has signed it, directly or through
/// intermediates. This does not look at host names.
pub(super) fn verify(leaf: &Link, context: &Context<'_>) -> Result<(), CertificateError> {
    leaf.check_extensions().map_err(refusal)?;
    leaf.key.check(context.algorithms).map_err(|why| refusal(format!("{} {why}", leaf.name())))?;
    check_dates(leaf, context.now)?;
    if context.trusted.iter().any(|trusted| trusted.der == leaf.der) {
        return check_chain(&[leaf], context.peer);
    }
    let mut search =
        Search { context, chain: vec![leaf], issuers_left: ISSUERS_MAX, why: CertificateError::UnknownIssuer };
    if search.complete(leaf) { Ok(()) } else { Err(search.why) }
}

impl<'a> Search<'a> {
    /// Tries to continue the chain, which ends with `last`, up to a trusted certificate.
    fn complete(&mut self, last: &'a Link) -> bool {
        let context = self.context;
        for (links, is_trusted) in [(context.trusted, true), (context.intermediates, false)] {
            let mut issuers: Vec<&Link> = links.iter().filter(|link| link.subject == last.issuer).collect();
            // The IDs of keys are only a hint at which issuer to try first.
            issuers.sort_by_key(|issuer| issuer.key_id != last.issuer_key_id);
            for issuer in issuers {
                if self.issuers_left == 0 {
                    let why = "x509: signature check attempts limit reached while verifying certificate chain";
                    self.why = refusal(why.to_owned());
                    return false;
                }
                self.issuers_left -= 1;
                if self.try_issuer(last, issuer, is_trusted) {
                    return true;
                }
            }
        }
        false
    }

    fn try_issuer(&mut self, last: &Link, issuer: &'a Link, is_trusted: bool) -> bool {
        if self.chain.iter().any(|link| link.is_same_party(issuer)) {
            return false;
        }
        if let Err(why) = self.check_issuer(last, issuer, is_trusted) {
            self.note(why);
            return false;
        }
        self.chain.push(issuer);
        let is_complete = if is_trusted {
            check_chain(&self.chain, self.context.peer).map_err(|why| self.note(why)).is_ok()
        } else {
            self.complete(issuer)
        };
        self.chain.pop();
        is_complete
    }

    fn check_issuer(&self, last: &Link, issuer: &Link, is_trusted: bool) -> Result<(), CertificateError> {
        let Context { algorithms, now, .. } = self.context;
        let name = || issuer.name();
        let scheme = last.scheme.as_ref().map_err(|why| refusal(format!("{why}: issue {} again", last.name())))?;
        issuer.key.check(algorithms).map_err(|why| refusal(format!("{} {why}", name())))?;
        issuer.key.verify(algorithms, *scheme, &last.signed, &last.signature)?;
        // Certificates before version 3 cannot say whether they are CAs. It is enough that somebody trusts them.
        let is_ca = issuer.is_ca.unwrap_or(is_trusted && issuer.certificate.version < 3);
        if !is_ca || !issuer.may_sign {
            let lack = if is_ca { "its key usages lack keyCertSign" } else { "it lacks the constraint CA:TRUE" };
            let text = "x509: certificate is not authorized to sign other certificates";
            return Err(refusal(format!("{text}: {} has signed {}, but {lack}", name(), last.name())));
        }
        issuer.check_extensions().map_err(refusal)?;
        check_dates(issuer, *now).map_err(|_| CertificateError::Expired)?;
        match issuer.path_length {
            Some(most) if self.chain.len() - 1 > most => Err(refusal(format!(
                "x509: too many intermediates for path length constraint: {} allows {most}",
                name()
            ))),
            _ => Ok(()),
        }
    }

    /// A wrong signature only says that this is not the issuer. So any other reason replaces it.
    fn note(&mut self, why: CertificateError) {
        if matches!(self.why, CertificateError::UnknownIssuer | CertificateError::BadSignature) {
            self.why = why;
        }
    }
}

/// Checks the rules about a whole chain, which goes from the leaf to a trusted certificate.
fn check_chain(chain: &[&Link], peer: Peer) -> Result<(), CertificateError> {
    check_purpose(chain, peer)?;
    if !policies::are_valid(chain) {
        return Err(refusal("x509: no valid chains built: the certificate lacks a policy that its CA requires".into()));
    }
    for (at, ca) in chain.iter().enumerate() {
        let Some(constraints) = &ca.constraints else { continue };
        chain[..at].iter().try_for_each(|link| constraints.check(link)).map_err(|why| {
            let text = "x509: a root or intermediate certificate is not authorized to sign for this name";
            refusal(format!("{text}: {why} of {}", ca.name()))
        })?;
    }
    Ok(())
}

/// The purposes of a CA limit those of everything below it.
fn check_purpose(chain: &[&Link], peer: Peer) -> Result<(), CertificateError> {
    let (required, lacking) = match peer {
        Peer::Client => (ExtendedKeyPurpose::ClientAuth, chain.iter().position(|it| !it.certificate.is_for_clients)),
        Peer::Server => (ExtendedKeyPurpose::ServerAuth, chain.iter().position(|it| !it.certificate.is_for_servers)),
    };
    match lacking {
        None => Ok(()),
        Some(0) => Err(CertificateError::InvalidPurposeContext { required, presented: Vec::new() }),
        Some(at) => Err(refusal(format!(
            "x509: certificate specifies an incompatible key usage: {} of its CA does not allow {required}",
            chain[at].name()
        ))),
    }
}

fn check_dates(link: &Link, time: UnixTime) -> Result<(), CertificateError> {
    let unix = |time_s: i64| UnixTime::since_unix_epoch(Duration::from_secs(time_s.max(0) as u64));
    let (not_before, not_after) = (unix(link.certificate.not_before_s), unix(link.certificate.not_after_s));
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}
