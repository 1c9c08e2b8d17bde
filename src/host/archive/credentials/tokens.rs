//! Short-lived credentials that a service issues in exchange for others.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use http::header::CONTENT_TYPE;
use object_store::CredentialProvider;
use object_store::client::{HttpClient, HttpRequest};
use tokio::sync::Mutex;

use crate::archive::transport::{Failure, text_of};

/// Tokens last an hour by default. If the store finds one expired earlier, the session makes a new client.
const RENEWAL: Duration = Duration::from_secs(300);

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

#[async_trait]
pub(super) trait Issuer: Send + Sync {
    type Token: Send + Sync;

    /// What the request for a token does, for errors.
    fn purpose(&self) -> String;

    async fn issue(&self) -> Result<Self::Token, Error>;
}

/// Caches the token of an issuer.
pub(super) struct Renewed<I: Issuer> {
    issuer: I,
    cached: Mutex<Option<(Arc<I::Token>, Instant)>>,
}

impl<I: Issuer> Renewed<I> {
    pub(super) fn new(issuer: I) -> Arc<Renewed<I>> {
        Arc::new(Renewed { issuer, cached: Mutex::new(None) })
    }
}

#[async_trait]
impl<I: Issuer> CredentialProvider for Renewed<I> {
    type Credential = I::Token;

    async fn get_credential(&self) -> object_store::Result<Arc<I::Token>> {
        let mut cached = self.cached.lock().await;
        if let Some((token, asked_at)) = &mut *cached {
            // While the issuer fails or hangs, the former token stays in use.
            if asked_at.elapsed() >= RENEWAL {
                *asked_at = Instant::now();
                *token = self.issuer.issue().await.map_or_else(|_| token.clone(), Arc::new);
            }
            return Ok(token.clone());
        }
        let failed = |error: Error| {
            // The issuer's status must not pass for an answer of the bucket.
            let failure = Failure::of(&*error);
            let text = format!("{}: {failure}", self.issuer.purpose());
            let failure = if failure.is_transient() { Failure::Interrupted(text) } else { Failure::Other(text) };
            object_store::Error::Generic { store: "credentials", source: Box::new(failure) }
        };
        let token = Arc::new(self.issuer.issue().await.map_err(failed)?);
        *cached = Some((token.clone(), Instant::now()));
        Ok(token)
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
