//! Short-lived credentials that a service issues in exchange for others.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use http::header::CONTENT_TYPE;
use object_store::CredentialProvider;
use object_store::client::{HttpClient, HttpRequest};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::archive::transport::{Failure, text_of};

/// A token is renewed after this time, or after half of its lifetime. If the store finds one expired all the same, the
/// session makes a new client.
const RENEWAL: Duration = Duration::from_secs(300);
/// How long a request waits for the first token. It is below the request's own time limit, which blames the store.
const FIRST_TOKEN_TIMEOUT: Duration = Duration::from_secs(9);

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

/// A service that issues tokens.
#[async_trait]
pub(super) trait Issuer: Send + Sync + 'static {
    type Token: Send + Sync;

    /// What the request for a token does, for errors.
    fn purpose(&self) -> String;

    async fn issue(&self) -> Result<IssuedToken<Self::Token>, Error>;
}

/// A token from an issuer, and when it expires.
pub(super) struct IssuedToken<T> {
    pub token: T,
    pub expiry: Option<SystemTime>,
}

/// Caches the token of an issuer. Requests wait only for the first one: later ones are fetched beside them.
pub(super) struct Renewed<I: Issuer> {
    issuer: Arc<I>,
    cached: OnceCell<Arc<Mutex<Cached<I::Token>>>>,
}

struct Cached<T> {
    token: Arc<T>,
    renew_at: Instant,
}

impl<I: Issuer> Renewed<I> {
    pub(super) fn new(issuer: I) -> Arc<Renewed<I>> {
        Arc::new(Renewed { issuer: Arc::new(issuer), cached: OnceCell::new() })
    }

    async fn first(&self) -> Result<&Arc<Mutex<Cached<I::Token>>>, Error> {
        let issue = || async { Ok(Arc::new(Mutex::new(Cached::of(self.issuer.issue().await?)))) };
        let late = |_| Failure::Interrupted(format!("no answer within {} s", FIRST_TOKEN_TIMEOUT.as_secs()));
        timeout(FIRST_TOKEN_TIMEOUT, self.cached.get_or_try_init(issue)).await.map_err(late)?
    }
}

impl<T> Cached<T> {
    fn of(IssuedToken { token, expiry }: IssuedToken<T>) -> Cached<T> {
        let lifetime = expiry.and_then(|expiry| expiry.duration_since(SystemTime::now()).ok());
        let pause = lifetime.map_or(RENEWAL, |lifetime| RENEWAL.min(lifetime / 2));
        Cached { token: Arc::new(token), renew_at: Instant::now() + pause }
    }
}

#[async_trait]
impl<I: Issuer> CredentialProvider for Renewed<I> {
    type Credential = I::Token;

    async fn get_credential(&self) -> object_store::Result<Arc<I::Token>> {
        let failed = |error: Error| {
            // The issuer's status must not pass for an answer of the bucket.
            let failure = Failure::of(&*error);
            let text = format!("{}: {failure}", self.issuer.purpose());
            let failure = if failure.is_transient() { Failure::Interrupted(text) } else { Failure::Other(text) };
            object_store::Error::Generic { store: "credentials", source: Box::new(failure) }
        };
        let shared = self.first().await.map_err(failed)?;
        let mut cached = shared.lock();
        if Instant::now() >= cached.renew_at {
            cached.renew_at = Instant::now() + RENEWAL;
            let issuer = self.issuer.clone();
            let shared = shared.clone();
            // While the issuer fails or hangs, the former token stays in use.
            tokio::spawn(async move {
                if let Ok(Ok(issued)) = timeout(RENEWAL, issuer.issue()).await {
                    *shared.lock() = Cached::of(issued);
                }
            });
        }
        Ok(cached.token.clone())
    }
}

impl<I: Issuer> fmt::Debug for Renewed<I> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Renewed(..)")
    }
}

/// A POST of the fields that are not empty.
pub(super) fn form(url: &str, fields: &[(&str, &str)]) -> Result<HttpRequest, Error> {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let body = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    Ok(http::Request::post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(body.into())?)
}

pub(super) async fn ask(client: &HttpClient, request: HttpRequest) -> Result<String, Error> {
    Ok(text_of(client.execute(request).await?.into_body()).await?)
}
