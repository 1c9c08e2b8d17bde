//! The head of a request: its fields, checked as RFC 9113, section 8 demands.

use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header};

use crate::hpack::{Field, Name};

/// The size of a request's fields, above which it is answered with status 431. It is enough for tokens and tracing
/// headers.
pub(crate) const MOST_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub struct Head {
    pub method: Method,
    pub path: Uri,
    /// What the client calls the server. Clients of gRPC may send any text.
    pub authority: Option<HeaderValue>,
    pub headers: HeaderMap,
    /// The announced length of the body.
    pub length: Option<u64>,
    /// The size of all fields.
    pub bytes: usize,
}

impl Head {
    /// A request with this head.
    pub fn request<B>(&self, body: B) -> Request<B> {
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.path.clone();
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = self.headers.clone();
        if let Some(authority) = &self.authority {
            request.headers_mut().entry(header::HOST).or_insert_with(|| authority.clone());
        }
        request
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.bytes > MOST_BYTES
    }
}

/// Collects the fields of a block.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    method: Option<Method>,
    has_scheme: bool,
    path: Option<Uri>,
    authority: Option<HeaderValue>,
    headers: HeaderMap,
    has_pseudo: bool,
    bytes: usize,
    is_malformed: bool,
}

impl Fields {
    pub(crate) fn add(&mut self, field: &Field) {
        self.bytes += field.size;
        if self.bytes > MOST_BYTES {
            return;
        }
        let Some(value) = &field.value else {
            self.is_malformed = true;
            return;
        };
        let is_first = match &field.name {
            Name::Header(name) => {
                self.is_malformed |= is_of_http1(name, value);
                self.headers.append(name.clone(), value.clone());
                return;
            }
            Name::Method => {
                let method = Method::from_bytes(value.as_bytes());
                self.is_malformed |= method.is_err();
                self.method.replace(method.unwrap_or_default()).is_none()
            }
            Name::Path => {
                let path = Uri::try_from(value.as_bytes()).ok().filter(|path| path.authority().is_none());
                self.is_malformed |= path.is_none();
                self.path.replace(path.unwrap_or_default()).is_none()
            }
            Name::Scheme => !std::mem::replace(&mut self.has_scheme, true),
            Name::Authority => self.authority.replace(value.clone()).is_none(),
            Name::Invalid(_) => false,
        };
        // Pseudo-headers come first, and each only once.
        self.is_malformed |= !is_first || !self.headers.is_empty();
        self.has_pseudo = true;
    }

    /// `None` if the request is malformed.
    pub(crate) fn request(self) -> Option<Head> {
        let Fields { method, path, authority, headers, bytes, .. } = self;
        if bytes > MOST_BYTES {
            // What is missing in it does not matter.
            let (method, path) = (method.unwrap_or_default(), path.unwrap_or_default());
            return Some(Head { method, path, authority, headers, length: None, bytes });
        }
        let method = method?;
        let is_complete =
            if method == Method::CONNECT { authority.is_some() } else { self.has_scheme && path.is_some() };
        if self.is_malformed || !is_complete {
            return None;
        }
        let length = match headers.get(header::CONTENT_LENGTH) {
            Some(length) => Some(length.to_str().ok()?.parse().ok()?),
            None => None,
        };
        Some(Head { method, path: path.unwrap_or_default(), authority, headers, length, bytes })
    }

    /// Whether these can be trailers, which have no pseudo-headers.
    pub(crate) fn are_trailers(&self) -> bool {
        !self.is_malformed && !self.has_pseudo
    }
}

/// Whether a field belongs to connections of HTTP/1.
fn is_of_http1(name: &http::HeaderName, value: &HeaderValue) -> bool {
    match *name {
        header::CONNECTION | header::TRANSFER_ENCODING | header::UPGRADE => true,
        header::TE => value != "trailers",
        _ => matches!(name.as_str(), "keep-alive" | "proxy-connection"),
    }
}
