//! The error texts of handshakes and encrypted connections. Where etcd's users know a text of Go, it is used, followed
//! by the cause or the way out if the text does not say it.

use std::error;
use std::fmt::Debug;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError, PeerIncompatible};

use super::material::date;

/// The text for a connection on which the other side does not use TLS.
pub(super) const NO_TLS: &str = "tls: first record does not look like a TLS handshake: the other side does not use TLS";

/// The error of a handshake that took longer than `limit`.
pub(super) fn late(limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("tls: the handshake took longer than {limit:?}"))
}

/// Formats a list as `["a" "b"]`, like the verb `%q` in Go.
pub(super) fn go_list(texts: &[String]) -> String {
    let quoted: Vec<String> = texts.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

/// An error with a text of our own. The other side is told "unknown certificate".
pub(super) fn refusal(text: String) -> CertificateError {
    let text: Box<dyn error::Error + Send + Sync> = text.into();
    CertificateError::Other(OtherError(text.into()))
}

/// Spells out the name of a variant, for the many rare errors of libraries that have no text. `MissingKeyShare` becomes
/// "missing key share".
pub(super) fn words(variant: &dyn Debug) -> String {
    let name: Vec<char> = format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
    let mut text = String::new();
    for (at, letter) in name.iter().enumerate() {
        let begins_word = |before: char| !before.is_uppercase() || name.get(at + 1).is_some_and(|it| it.is_lowercase());
        if at > 0 && letter.is_uppercase() && begins_word(name[at - 1]) {
            text.push(' ');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

/// Replaces the text of an error of rustls. Other errors stay as they are.
pub(super) fn explained(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        // The other side was killed. The text of rustls is a link to its manual.
        return io::Error::new(error.kind(), "unexpected EOF");
    }
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(inner) => io::Error::new(error.kind(), text(inner)),
        None => error,
    }
}

/// Like [`explained`], for an error during the handshake. If the other side has closed the connection, the error has
/// the kind [`io::ErrorKind::UnexpectedEof`] and Go's text, which is just `EOF`.
pub(super) fn explained_handshake(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::new(io::ErrorKind::UnexpectedEof, "EOF"),
        _ => explained(error),
    }
}

pub(super) fn text(error: &Error) -> String {
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => NO_TLS.to_owned(),
        Error::AlertReceived(alert) => format!("remote error: tls: {}", alert_text(*alert)),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidCertificate(why) => format!("tls: failed to verify certificate: {}", certificate_text(why)),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".to_owned()
        }
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired,
        ) => "tls: client offered only unsupported versions".to_owned(),
        Error::PeerIncompatible(
            PeerIncompatible::ServerDoesNotSupportTls12Or13 | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => "tls: server selected unsupported protocol version".to_owned(),
        Error::NoApplicationProtocol => {
            "tls: client requested unsupported application protocols: it must offer h2 or http/1.1".to_owned()
        }
        Error::PeerIncompatible(why) => format!("tls: the other side is incompatible: {}", words(why)),
        Error::PeerMisbehaved(why) => format!("tls: the other side violates the protocol: {}", words(why)),
        Error::InvalidMessage(why) => format!("tls: the other side has sent a malformed message: {}", words(why)),
        Error::InappropriateMessage { got_type, .. } => format!("tls: unexpected message: {}", words(got_type)),
        Error::InappropriateHandshakeMessage { got_type, .. } => {
            format!("tls: unexpected message: {}", words(got_type))
        }
        error => format!("tls: {error}"),
    }
}

fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate: the log of the other side has the reason",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        alert => return words(&alert),
    };
    text.to_owned()
}

fn certificate_text(why: &CertificateError) -> String {
    const DATES: &str = "x509: certificate has expired or is not yet valid";
    const UNKNOWN: &str = "x509: certificate signed by unknown authority";
    let date = |time: &UnixTime| date(time.as_secs() as i64);
    match why {
        CertificateError::UnknownIssuer => UNKNOWN.to_owned(),
        CertificateError::BadSignature => format!("{UNKNOWN}: the trusted CA has the right name, but another key"),
        CertificateError::Expired => format!("{DATES}: the certificate of its CA is not valid now"),
        CertificateError::ExpiredContext { time, not_after } => {
            format!("{DATES}: current time {} is after {}", date(time), date(not_after))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("{DATES}: current time {} is before {}", date(time), date(not_before))
        }
        CertificateError::NotValidForNameContext { expected, presented } => wrong_name(&expected.to_str(), presented),
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("x509: certificate specifies an incompatible key usage: it does not allow {required}")
        }
        CertificateError::Revoked => "certificate revoked: the CRL file has its serial number".to_owned(),
        CertificateError::Other(other) => other.to_string(),
        why => words(why),
    }
}

/// Like Go, names only the addresses of the certificate if the wanted name is an address, and otherwise only its host
/// names.
pub(super) fn wrong_name(wanted: &str, presented: &[String]) -> String {
    let is_address = |name: &str| name.parse::<IpAddr>().is_ok();
    let similar = presented.iter().filter(|name| is_address(name) == is_address(wanted));
    match similar.map(String::as_str).collect::<Vec<_>>().as_slice() {
        [] if is_address(wanted) => {
            format!("x509: cannot validate certificate for {wanted} because it doesn't contain any IP SANs")
        }
        [] => format!("x509: certificate is not valid for any names, but wanted to match {wanted}"),
        names => format!("x509: certificate is valid for {}, not {wanted}", names.join(", ")),
    }
}
