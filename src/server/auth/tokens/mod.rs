//! The tokens with which users identify themselves after their login. `--auth-token` selects their kind.
//!
//! ```text
//! settings     the value of `--auth-token`
//! simple       random tokens, which each member keeps until they expire
//! jwt          signed tokens, which are not kept
//! claims       the parts of a JWT
//! signature    the signing methods of JWTs, and their keys
//! ```
//!
//! Tokens and keys are secret: no error, log line or `Debug` output here contains one.

pub mod claims;
pub(crate) mod jwt;
mod settings;
mod signature;
mod simple;

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::membership::history::History;
pub use settings::{Refusal, Settings};

use self::simple::Kept;
use crate::telemetry::log;

/// The tokens of one member.
#[derive(Debug)]
pub struct Tokens(Kind);

#[derive(Debug)]
enum Kind {
    Simple(Kept),
    Jwt(Arc<jwt::Keys>),
    Off,
}

/// The user who owns a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub user: Arc<str>,
    /// The auth revision at the login, if the token says it. Simple tokens do not.
    pub revision: Option<u64>,
    /// Likewise, the history in which the user has logged in.
    pub history: Option<History>,
}

/// Why a user with the correct password gets no token. The texts are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// `--auth-token` is empty. etcd's clients receive
    /// [`AuthFailed`](lockstep_core::member::error::EtcdError::AuthFailed).
    #[error("auth: authentication failed, invalid user ID or password")]
    Off,
    /// This member has only the public key.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// The cryptographic library failed, such as for lack of memory.
    #[error("auth: the token cannot be signed")]
    Unsigned,
}

impl Tokens {
    /// `ttl` is the time after which an unused simple token expires. JWTs have their own option for it.
    pub fn new(settings: Settings, ttl: Duration) -> Tokens {
        Tokens(match settings {
            Settings::Simple => {
                tracing::warn!("simple token is not cryptographically signed");
                Kind::Simple(Kept::new(ttl))
            }
            Settings::Jwt(keys) => {
                if !keys.unknown_options().is_empty() {
                    tracing::warn!("keys" = ?log::json(keys.unknown_options()), "unknown JWT options");
                }
                Kind::Jwt(keys)
            }
            Settings::Off => Kind::Off,
        })
    }

    /// Whether tokens are simple ones, which end with their login. A JWT is too old after any change of users instead.
    pub(crate) fn are_simple(&self) -> bool {
        matches!(self.0, Kind::Simple(_))
    }

    /// The random part of a new simple token. It is empty for the other kinds.
    pub fn new_prefix(&self) -> String {
        match self.0 {
            Kind::Simple(_) => simple::new_prefix(),
            Kind::Jwt(_) | Kind::Off => String::new(),
        }
    }

    /// Makes a token for this user. Every member calls this when it applies the log entry of a login, so each of them
    /// accepts the token afterwards. `index` is that of the entry. Signing a JWT can take a millisecond, and only the
    /// member that answers the client needs it.
    pub fn assign(
        &self,
        user: &str,
        prefix: &str,
        index: u64,
        auth_revision: u64,
        history: Option<History>,
    ) -> Result<String, AssignError> {
        match &self.0 {
            Kind::Simple(kept) => Ok(kept.assign(user, prefix, index)),
            Kind::Jwt(keys) => keys.sign(user, auth_revision, history),
            Kind::Off => Err(AssignError::Off),
        }
    }

    /// The owner of a valid token. For a simple token, the time until it expires begins again.
    pub fn owner(&self, token: &str) -> Option<Owner> {
        match &self.0 {
            Kind::Simple(kept) => kept.owner(token),
            Kind::Jwt(keys) => match keys.owner(token) {
                Ok(owner) => Some(owner),
                Err(reason) => {
                    tracing::debug!(reason, "refused a JWT");
                    None
                }
            },
            Kind::Off => None,
        }
    }

    /// The log index in a simple token. If this member has not applied that entry yet, it does not know the token yet.
    /// Anybody can write a token with an index that the log never reaches, so a wait for it needs a limit.
    pub fn index(&self, token: &str) -> Option<u64> {
        match self.0 {
            Kind::Simple(_) => simple::parse(token).map(|(_, index)| index),
            Kind::Jwt(_) | Kind::Off => None,
        }
    }

    /// Removes the simple tokens of a user who was deleted or has a new password. JWTs remain valid: their revision
    /// shows that they are old.
    pub fn forget(&self, user: &str) {
        if let Kind::Simple(kept) = &self.0 {
            kept.forget(user);
        }
    }

    /// Removes all simple tokens, because authentication was disabled.
    pub fn clear(&self) {
        if let Kind::Simple(kept) = &self.0 {
            kept.clear();
        }
    }
}
