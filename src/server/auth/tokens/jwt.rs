//! JWTs with the claims of etcd: `username`, `revision` and `exp`. Their signature replaces a list of valid tokens, so
//! every holder of the key can issue them, and none can be revoked.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use lockstep_core::member::membership::history::History;
use lockstep_host::golang::parse_duration;
use lockstep_host::net::tls::now_s;
use lockstep_host::os::errno_text;
use parking_lot::RwLock;
use sha2::{Digest, Sha256};

use super::claims::{Claims, Unverified, encode};
use super::settings::{INVALID_OPTIONS, Refusal};
use super::signature::{Key, KeyFile, Method};
use super::{AssignError, Owner};

const OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];
const DEFAULT_TTL_S: i64 = 5 * 60;

/// The maximum number of remembered signatures.
const MAX_VERIFIED: usize = 10_000;

/// The options of `--auth-token=jwt`, with the keys from their files.
pub struct Keys {
    method: &'static str,
    key: Key,
    ttl_s: i64,
    unknown_options: Vec<String>,
    /// The claims of tokens whose signature was valid, by the SHA-256 of the token. A client sends its token with every
    /// request, and verifying a signature takes longer than a small request.
    verified: RwLock<HashMap<[u8; 32], Claims>>,
}

impl Keys {
    pub(super) fn read(options: &BTreeMap<&str, &str>) -> Result<Keys, Refusal> {
        let option = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let invalid = |reason: String| Refusal::new(INVALID_OPTIONS, reason);
        let ttl_s = match option("ttl") {
            Some(text) => parse_duration(text).map_err(|error| invalid(format!("ttl: {error}")))? / 1_000_000_000,
            None => DEFAULT_TTL_S,
        };
        let file = |name: &str| match option(name) {
            Some(path) => match std::fs::read(path) {
                Ok(content) => Ok(Some(KeyFile { path, content }).filter(|file| !file.content.is_empty())),
                Err(error) => Err(invalid(format!("{name}: open {path}: {}", errno_text(&error)))),
            },
            None => Ok(None),
        };
        let (public, private) = (file("pub-key")?, file("priv-key")?);
        let method = match option("sign-method").unwrap_or_default() {
            "none" => {
                let reason = "without signatures, everybody could write tokens";
                return Err(Refusal::new("unsupported signing method: *jwt.signingMethodNone", reason));
            }
            name => Method::find(name)
                .ok_or_else(|| invalid(format!("sign-method is {name:?}, but must be one of {}", Method::names())))?,
        };
        let unknown = options.keys().filter(|name| !OPTIONS.contains(name));
        Ok(Keys {
            method: method.name,
            key: method.key(private, public)?,
            ttl_s,
            unknown_options: unknown.map(|name| (*name).to_owned()).collect(),
            verified: RwLock::default(),
        })
    }

    pub(super) fn unknown_options(&self) -> &[String] {
        &self.unknown_options
    }

    pub(super) fn sign(&self, user: &str, revision: u64, history: Option<History>) -> Result<String, AssignError> {
        let expires_s = Some(now_s().saturating_add(self.ttl_s));
        let claims = Claims { username: user.to_owned(), revision, expires_s, begins_s: None, history };
        let unsigned = claims.unsigned(self.method);
        match self.key.sign(unsigned.as_bytes()) {
            Some(Ok(signature)) => Ok(format!("{unsigned}.{}", encode(signature))),
            Some(Err(_)) => Err(AssignError::Unsigned),
            None => Err(AssignError::VerifyOnly),
        }
    }

    /// Returns the owner of a valid token, or the reason why it is invalid.
    pub(super) fn owner(&self, token: &str) -> Result<Owner, &'static str> {
        let digest: [u8; 32] = Sha256::digest(token).into();
        let known = self.verified.read().get(&digest).cloned();
        let is_known = known.is_some();
        let claims = match known {
            Some(claims) => claims,
            None => self.verify(token)?,
        };
        if claims.is_expired(now_s()) {
            return Err("token is expired");
        }
        if !claims.has_begun(now_s()) {
            return Err("token is not valid yet");
        }
        let owner =
            Owner { user: claims.username.as_str().into(), revision: Some(claims.revision), history: claims.history };
        if !is_known {
            let mut verified = self.verified.write();
            // Expired tokens leave in this way, too. Those that are still in use return with their next request.
            if verified.len() >= MAX_VERIFIED {
                verified.clear();
            }
            verified.insert(digest, claims);
        }
        Ok(owner)
    }

    fn verify(&self, token: &str) -> Result<Claims, &'static str> {
        let token = Unverified::parse(token).ok_or("token is malformed")?;
        if token.method != self.method {
            return Err("invalid signing method");
        }
        if !self.key.verifies(token.signed.as_bytes(), &token.signature) {
            return Err("token signature is invalid");
        }
        Claims::parse(&token.claims).ok_or("token has invalid claims")
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("method", &self.method).field("ttl_s", &self.ttl_s).finish_non_exhaustive()
    }
}

/// Keys are only equal to themselves: their secrets cannot be compared.
impl PartialEq for Keys {
    fn eq(&self, other: &Keys) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Keys {}
