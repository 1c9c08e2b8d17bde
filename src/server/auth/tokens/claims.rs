//! The parts of a JWT: header, claims and signature. Here is only their format. See `jwt.rs` for their meaning.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lockstep_core::member::membership::history::History;
use serde_json::{Map, Value, json};

const HISTORY: &str = "lockstep_history";

/// A token whose signature has not been verified yet.
#[derive(Clone, PartialEq, Eq)]
pub struct Unverified<'a> {
    /// The signing method that the header names.
    pub method: String,
    /// The encoded header and claims, which are what the signature is about.
    pub signed: &'a str,
    /// The claims in JSON.
    pub claims: Vec<u8>,
    pub signature: Vec<u8>,
}

/// What a token says about its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    pub username: String,
    pub revision: u64,
    /// Unix time at which the token expires. It is optional, as in etcd.
    pub expires_s: Option<i64>,
    /// Unix time before which the token is not valid yet. Tokens of other issuers may have it.
    pub begins_s: Option<i64>,
    /// That of the issuing cluster. Tokens of etcd and of other issuers have none.
    pub history: Option<History>,
}

impl Unverified<'_> {
    /// Splits and decodes a token. The signature protects the claims, so only the header is parsed as JSON.
    pub fn parse(token: &str) -> Option<Unverified<'_>> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let header: Map<String, Value> = serde_json::from_slice(&decode(header)?).ok()?;
        Some(Unverified {
            method: header.get("alg")?.as_str()?.to_owned(),
            signed,
            claims: decode(claims)?,
            signature: decode(signature)?,
        })
    }
}

impl Claims {
    pub fn parse(json: &[u8]) -> Option<Claims> {
        let claims: Map<String, Value> = serde_json::from_slice(json).ok()?;
        Some(Claims {
            username: claims.get("username")?.as_str()?.to_owned(),
            revision: claims.get("revision")?.as_f64()? as u64,
            expires_s: time(claims.get("exp"))?,
            begins_s: time(claims.get("nbf"))?,
            history: claims.get(HISTORY).and_then(|history| history.as_str()?.parse().ok()),
        })
    }

    pub(crate) fn is_expired(&self, now_s: i64) -> bool {
        self.expires_s.is_some_and(|expires_s| now_s >= expires_s)
    }

    pub(crate) fn has_begun(&self, now_s: i64) -> bool {
        self.begins_s.is_none_or(|begins_s| now_s >= begins_s)
    }

    /// The header and these claims as a token without its signature.
    pub fn unsigned(&self, method: &str) -> String {
        let header = json!({ "alg": method, "typ": "JWT" });
        let mut claims = json!({ "revision": self.revision, "username": self.username });
        for (name, time) in [("exp", self.expires_s), ("nbf", self.begins_s)] {
            if let Some(time) = time {
                claims[name] = time.into();
            }
        }
        if let Some(history) = self.history {
            claims[HISTORY] = history.to_string().into();
        }
        format!("{}.{}", encode(header.to_string()), encode(claims.to_string()))
    }
}

/// Encodes a part of a token.
pub fn encode(part: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(part)
}

/// Reads a Unix time. As in etcd, fractions of a second are dropped, and 0 is no time. The outer `None` means that the
/// value is not a number.
fn time(value: Option<&Value>) -> Option<Option<i64>> {
    let Some(value) = value else { return Some(None) };
    let time_s = value.as_f64()?;
    Some((time_s != 0.0).then_some(time_s as i64))
}
