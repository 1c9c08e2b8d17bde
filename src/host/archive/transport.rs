//! HTTP to an object store, and what its answers mean.
//!
//! `object_store` reads every 404 as "no such object", every 409 as "exists", and any XML as a listing. This layer lies
//! below it, and turns each refusal into an error that keeps the service's own code.

use std::fmt;

use async_trait::async_trait;
use http::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use object_store::path::Path;
use object_store::{Certificate, ClientOptions};

/// The limit for all answers but objects.
const MOST_TEXT_BYTES: usize = 16 << 20;
const MOST_MESSAGE_CHARS: usize = 300;

/// Makes clients that trust these CAs, besides those of the system.
#[derive(Clone, Debug, Default)]
pub(super) struct Connector(pub Vec<Certificate>);

/// An answer that is no success.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub method: Method,
    pub status: StatusCode,
    /// Such as `NoSuchKey`. The answer of a proxy has none.
    pub code: String,
    message: String,
    /// Without the query, which may have a secret.
    url: String,
    is_conditional: bool,
    region: Option<String>,
}

/// An extension of a listing that says that there are more names.
#[derive(Clone)]
pub(super) struct Truncated;

/// Why a request has failed.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    Refused(Box<Refusal>),
    /// No answer, or only a part of it.
    Interrupted(String),
    Other(String),
}

#[derive(Debug)]
struct Checked(HttpClient);

impl Connector {
    /// A client that passes on all answers as they are, for a library that judges them itself.
    pub(super) fn plain(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = self.0.iter().cloned().fold(options.clone(), ClientOptions::with_root_certificate);
        ReqwestConnector::default().connect(&options)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // The callers have time limits of their own, which grow with the size of an object.
        Ok(HttpClient::new(Checked(self.plain(&options.clone().with_timeout_disabled())?)))
    }
}

#[async_trait]
impl HttpService for Checked {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let is_conditional = request.headers().contains_key(IF_NONE_MATCH);
        let is_listing = uri.query().unwrap_or("").split('&').any(|pair| ["list-type=2", "comp=list"].contains(&pair));
        let (mut head, body) = self.0.execute(request).await?.into_parts();
        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let is_html = header(CONTENT_TYPE.as_str()).is_some_and(|kind| kind.starts_with("text/html"));
        let is_web_page = is_html && method == Method::GET && !head.headers.contains_key(ETAG);
        let status = head.status;
        if status.is_success() && !is_listing && !is_web_page {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let text = text_of(body).await?;
        let roots = ["ListBucket", "ListObjects", "EnumerationResults"];
        if status.is_success() && is_listing && roots.iter().any(|root| text.contains(root)) {
            if element(&text, "IsTruncated") == Some("true") {
                head.extensions.insert(Truncated);
            }
            let text = without_odd_names(&without_odd_names(&text, "Contents", "Key"), "Blob", "Name");
            return Ok(HttpResponse::from_parts(head, text.into()));
        }
        // A proxy's page may repeat the URL with its signature. Services that issue tokens answer in JSON.
        let message = element(&text, "Message").or((!text.contains(['<', '?'])).then_some(&text)).unwrap_or("");
        let server = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or("");
        let refusal = Refusal {
            method,
            status,
            code: element(&text, "Code").or(header("x-ms-error-code")).unwrap_or("").to_owned(),
            message: message.trim().chars().take(MOST_MESSAGE_CHARS).collect(),
            url: format!("{}://{server}{}", uri.scheme_str().unwrap_or(""), uri.path()),
            is_conditional,
            region: header("x-amz-bucket-region").or(element(&text, "Region")).map(str::to_owned),
        };
        Err(HttpError::new(HttpErrorKind::Unknown, Failure::Refused(Box::new(refusal))))
    }
}

impl Refusal {
    pub(super) fn says_no_object(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && ["NoSuchKey", "BlobNotFound"].contains(&self.code.as_str())
    }

    /// Whether an upload may have been refused because its name is taken.
    pub(super) fn is_conflict(&self) -> bool {
        self.method == Method::PUT && matches!(self.status.as_u16(), 304 | 409 | 412)
    }

    pub(super) fn says_expired(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED || ["ExpiredToken", "TokenRefreshRequired"].contains(&&*self.code)
    }

    fn is_transient(&self) -> bool {
        let codes = ["RequestTimeout", "IncompleteBody", "BadDigest", "SlowDown", "InternalError", "Throttling"];
        matches!(self.status.as_u16(), 408 | 429 | 499 | 500 | 502..=504 | 509 | 520..=529)
            || self.is_conflict()
            || self.code == "OperationAborted"
            || codes.contains(&self.code.as_str())
    }

    fn advice(&self) -> Option<String> {
        let advice = match (self.status.as_u16(), self.code.as_str()) {
            (301, _) | (_, "AuthorizationHeaderMalformed") => {
                return Some(format!("set AWS_REGION to {}", self.region.as_deref().unwrap_or("the bucket's region")));
            }
            (501, _) | (_, "NotImplemented") if self.is_conditional => {
                "the store seems to lack conditional writes (If-None-Match), which an archive needs; use another store"
            }
            (200..=299, "") => "this is not the answer of a bucket; check the endpoint and the proxy",
            (_, "NoSuchBucket" | "ContainerNotFound") => "create the bucket, or correct the URL or the endpoint",
            (_, "RequestTimeTooSkewed") => "correct this machine's clock",
            (_, "InvalidObjectState" | "BlobArchived") => "bring the object back from cold storage",
            _ if self.says_expired() => "renew the credentials; files are read again, variables are not",
            _ => return None,
        };
        Some(advice.to_owned())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Refusal { method, status, code, message, url, .. } = self;
        match (code.as_str(), message.as_str()) {
            ("", "") => write!(out, "{method} {url}: {status}")?,
            ("", text) | (text, "") => write!(out, "{text} ({method} {url}: {status})")?,
            _ => write!(out, "{code}: {message} ({method} {url}: {status})")?,
        }
        self.advice().map_or(Ok(()), |advice| write!(out, "; {advice}"))
    }
}

impl Failure {
    pub(super) fn is_refusal(&self, test: impl FnOnce(&Refusal) -> bool) -> bool {
        matches!(self, Failure::Refused(refusal) if test(refusal))
    }

    /// Whether the same request may succeed soon.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Failure::Interrupted(_)) || self.is_refusal(Refusal::is_transient)
    }

    pub(super) fn of(error: &(dyn std::error::Error + 'static)) -> Failure {
        let causes = || std::iter::successors(Some(error), |cause| cause.source());
        if let Some(failure) = causes().find_map(|cause| cause.downcast_ref::<Failure>()) {
            return failure.clone();
        }
        // The error's own text often lacks the root cause.
        let mut text = error.to_string();
        if let Some(cause) = causes().last().map(ToString::to_string).filter(|cause| !text.contains(cause)) {
            text = format!("{text}: {cause}");
        }
        if text.contains("UnknownIssuer") {
            return Failure::Other(format!("{text}; name the CA's file in SSL_CERT_FILE, or for S3 in AWS_CA_BUNDLE"));
        }
        // A bulk deletion reports the errors of single objects within a success.
        let is_partial = ["InternalError", "SlowDown", "(code: 50"].iter().any(|code| text.contains(code));
        let is_interrupted = is_partial || causes().any(|cause| cause.is::<HttpError>());
        if is_interrupted { Failure::Interrupted(text) } else { Failure::Other(text) }
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        Failure::of(&error)
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Refused(refusal) => refusal.fmt(out),
            Failure::Interrupted(text) | Failure::Other(text) => out.write_str(text),
        }
    }
}

pub(super) async fn text_of(body: HttpResponseBody) -> Result<String, HttpError> {
    let collected = Limited::new(body, MOST_TEXT_BYTES).collect().await;
    let bytes = collected.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?.to_bytes();
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The text of the first XML element of this name.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim())
}

/// Removes the rows of other programs' objects, such as `logs//a`, for which `object_store` refuses a whole listing.
fn without_odd_names(listing: &str, row: &str, name: &str) -> String {
    let (start, end) = (format!("<{row}>"), format!("</{row}>"));
    let is_odd = |row: &str| row.ends_with(&end) && element(row, name).is_some_and(|name| Path::parse(name).is_err());
    let kept = listing.split_inclusive(&end).map(|part| match part.split_once(&start) {
        Some((before, row)) if is_odd(row) => before,
        _ => part,
    });
    kept.collect()
}
