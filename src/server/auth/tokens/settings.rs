//! Reads `--auth-token`, such as `jwt,sign-method=RS256,priv-key=key.pem,ttl=10m`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::jwt::Keys;

pub(super) const INVALID_OPTIONS: &str = "auth: invalid auth options";

/// The kind of tokens that the users of this server get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Settings {
    Simple,
    Jwt(Arc<Keys>),
    /// The flag is empty, as etcd allows: nobody gets a token, so users need certificates.
    Off,
}

/// Why `--auth-token` is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct Refusal {
    /// etcd's text. It names neither the option nor the file.
    pub error: String,
    /// What has to change.
    pub reason: String,
}

impl Settings {
    /// Reads the value of the flag, and the key files that it names. Errors have etcd's texts.
    pub fn parse(text: &str) -> Result<Settings, String> {
        Settings::read(text).map_err(|refusal| refusal.error)
    }

    /// Like [`Settings::parse`]. The error also says what has to change.
    pub fn read(text: &str) -> Result<Settings, Refusal> {
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options = BTreeMap::new();
        for part in parts {
            let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
            let Some((name, value)) = pair else {
                return Err(Refusal::new(INVALID_OPTIONS, format!("{part:?} does not have the form NAME=VALUE")));
            };
            if options.insert(name, value).is_some() {
                return Err(Refusal::new(INVALID_OPTIONS, format!("the option {name} is there twice")));
            }
        }
        match kind {
            "simple" => Ok(Settings::Simple),
            "jwt" => Keys::read(&options).map(|keys| Settings::Jwt(Arc::new(keys))),
            "" => Ok(Settings::Off),
            _ => Err(Refusal::new(INVALID_OPTIONS, format!("the kind of tokens is simple or jwt, not {kind:?}"))),
        }
    }
}

impl Refusal {
    pub(super) fn new(error: &str, reason: impl Into<String>) -> Refusal {
        Refusal { error: error.to_owned(), reason: reason.into() }
    }
}
