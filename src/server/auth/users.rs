//! This member's copy of the users and roles, and the ways in which a client proves its name.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{HeaderMap, HeaderName, header};
use lockstep_core::member::auth::{Auth, Identity};
use parking_lot::RwLock;

use super::caller::{Caller, Source};
use super::denied::Denials;
use super::logins::Logins;
use super::tokens::Tokens;
use crate::connection::limits::Account;
use crate::telemetry::log_limits;

/// The header of etcd's clients. A name that is parsed only once is found faster.
static TOKEN: HeaderName = HeaderName::from_static("token");

/// The header by which etcd recognises the calls of a gateway. The name in a certificate does not count in them.
pub(crate) static FROM_GATEWAY: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The users of this member's cluster, and their tokens.
pub struct Users {
    auth: RwLock<Arc<Auth>>,
    /// The auth revision, or 0 while authentication is disabled. Most requests need only this number of `auth`.
    revision: AtomicU64,
    /// Counts the changes of `auth`.
    changes: AtomicU64,
    pub tokens: Arc<Tokens>,
    pub logins: Arc<Logins>,
    pub(crate) denials: Denials,
    /// `--bcrypt-cost`
    pub bcrypt_cost: u32,
}

/// How a client has said who it is. Kept by streams, which have several requests.
pub(crate) enum Proof {
    /// Not at all, or another service has said it in process.
    Nothing,
    Token(Box<str>),
    /// The name in the client's certificate.
    Certificate(Arc<str>),
}

impl Users {
    pub(crate) fn new(auth: Arc<Auth>, tokens: Tokens, bcrypt_cost: u32, denials: Denials) -> Users {
        log_limits::enable_if(auth.is_enabled());
        let revision = AtomicU64::new(revision_of(&auth));
        let (auth, tokens) = (RwLock::new(auth), Arc::new(tokens));
        Users { auth, revision, changes: AtomicU64::new(0), tokens, logins: Arc::default(), denials, bcrypt_cost }
    }

    pub fn auth(&self) -> Arc<Auth> {
        self.auth.read().clone()
    }

    pub(crate) fn set_auth(&self, auth: Arc<Auth>) {
        log_limits::enable_if(auth.is_enabled());
        self.revision.store(revision_of(&auth), Ordering::Relaxed);
        *self.auth.write() = auth;
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// The auth revision, or 0 while authentication is disabled.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }
}

impl Proof {
    pub(crate) fn of(source: &impl Source) -> Proof {
        match (token(source.headers()), name_in_certificate(source)) {
            (Some(token), _) => Proof::Token(token.into()),
            (None, Some(name)) => Proof::Certificate(name.clone()),
            (None, None) => Proof::Nothing,
        }
    }

    /// The caller of a stream or a waiting request. While authentication is disabled, callers have no names. The name
    /// in a certificate is kept nevertheless, in case authentication is enabled before the call ends.
    pub(crate) fn name(&self, caller: Caller) -> Caller {
        match self {
            Proof::Certificate(name) => certified(name),
            Proof::Token(_) | Proof::Nothing => caller,
        }
    }
}

/// A certificate proves its name whatever happens to users and passwords.
pub(crate) fn certified(name: &Arc<str>) -> Caller {
    Caller::User(name.clone(), Identity::LASTING)
}

pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    let token = headers.get(&TOKEN).or_else(|| headers.get(header::AUTHORIZATION))?.to_str().unwrap_or_default();
    Some(token.strip_prefix("Bearer ").unwrap_or(token))
}

pub(crate) fn name_in_certificate(source: &dyn Source) -> Option<&Arc<str>> {
    // The certificate of a gateway is not that of its clients.
    let is_gateway = || source.headers().contains_key(&FROM_GATEWAY);
    source.account().and_then(Account::user).filter(|_| !is_gateway())
}

fn revision_of(auth: &Auth) -> u64 {
    if auth.is_enabled() { auth.revision() } else { 0 }
}
