//! The credentials of a client: a user with a password, and the token that is sent with every call.

use std::sync::Arc;

use parking_lot::Mutex;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::watch::require_leader;

/// The metadata header of the token.
const TOKEN_HEADER: &str = "token";
pub(crate) const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

/// A user with a password, and the token as soon as there is one. Clones share the token.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    user: Option<(String, String)>,
    token: Token,
    /// Held by the call that fetches a new token.
    pub renewing: Arc<tokio::sync::Mutex<()>>,
}

type Value = MetadataValue<Ascii>;

/// Adds the token to each call, as soon as there is a token.
#[derive(Clone, Debug, Default)]
pub struct Token {
    value: Arc<Mutex<Option<Value>>>,
    requires_leader: bool,
}

impl Identity {
    pub fn new(user: Option<(String, String)>) -> Identity {
        Identity { user, ..Identity::default() }
    }

    /// The user and password to log in with; `None` if there is no user, or if there is a token already.
    pub(crate) fn user(&self) -> Option<(String, String)> {
        if self.token.value.lock().is_some() { None } else { self.user.clone() }
    }

    /// The user and password, whether or not there is a token.
    pub fn credentials(&self) -> Option<(String, String)> {
        self.user.clone()
    }

    pub fn take(&self, token: &str) -> Result<(), String> {
        let value =
            MetadataValue::try_from(token).map_err(|_| "the token has characters that are not allowed in a header")?;
        *self.token.value.lock() = Some(value);
        Ok(())
    }

    pub fn token(&self) -> Token {
        self.token.clone()
    }

    /// The header that an HTTP request needs, with its line end. It is empty if there is no token.
    pub fn http_header(&self) -> String {
        let token = self.token.value.lock();
        let text = token.as_ref().and_then(|token| token.to_str().ok()).filter(|token| !token.is_empty());
        text.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default()
    }
}

impl Token {
    pub fn current(&self) -> Option<Value> {
        self.value.lock().clone()
    }

    /// The same token, for calls that a member without a leader shall refuse.
    pub(super) fn requiring_leader(self) -> Token {
        Token { requires_leader: true, ..self }
    }
}

/// Whether the same request may succeed with a new token: the old one has expired, users have changed since, or
/// authentication was enabled after the login.
pub fn needs_login(error: &str) -> bool {
    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old", "etcdserver: user name is empty"]
        .iter()
        .any(|text| error.ends_with(text))
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = self.value.lock().as_ref().filter(|token| !token.is_empty()) {
            request.metadata_mut().insert(TOKEN_HEADER, token.clone());
        }
        if self.requires_leader {
            require_leader(&mut request);
        }
        Ok(request)
    }
}
