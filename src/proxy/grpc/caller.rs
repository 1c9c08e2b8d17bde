//! On whose behalf a call is made: the metadata that a client has sent, with its token.

use http::{HeaderMap, HeaderValue};
use tonic::Request;
use tonic::metadata::MetadataMap;

/// Headers about the connection to the proxy, which differ on the connection to a member. A client that has waited
/// long enough cancels its call, so its time limit need not be passed on.
const OF_CONNECTION: [&str; 9] = [
    "accept-encoding",
    "content-length",
    "content-type",
    "grpc-accept-encoding",
    "grpc-encoding",
    "grpc-timeout",
    "host",
    "te",
    "user-agent",
];

/// Requests without any metadata come from the proxy itself.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    metadata: HeaderMap,
}

/// Calls with the same rights. A proxy never gives one of them what it has received for another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rights(Option<HeaderValue>);

impl Caller {
    pub fn of<T>(request: &Request<T>) -> Caller {
        let mut metadata = request.metadata().clone().into_headers();
        OF_CONNECTION.iter().for_each(|name| drop(metadata.remove(*name)));
        Caller { metadata }
    }

    /// A caller of which only this is known.
    pub fn with(rights: &Rights, needs_leader: bool) -> Caller {
        let mut metadata = HeaderMap::new();
        if let Some(token) = &rights.0 {
            metadata.insert("token", token.clone());
        }
        if needs_leader {
            metadata.insert("hasleader", HeaderValue::from_static("true"));
        }
        Caller { metadata }
    }

    /// The token of the client's user. Two logins of the same user have different rights, because the proxy does not
    /// know that they are the same.
    pub(crate) fn rights(&self) -> Rights {
        Rights(self.metadata.get("token").or(self.metadata.get("authorization")).cloned())
    }

    /// Whether the call must fail if there is no leader.
    pub(crate) fn needs_leader(&self) -> bool {
        self.metadata.get("hasleader").is_some_and(|value| value == "true")
    }

    pub fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(MetadataMap::from_headers(self.metadata.clone()), Default::default(), message)
    }
}

impl Rights {
    /// Whether there is no token, so that the call works only while authentication is disabled.
    pub(crate) fn are_anonymous(&self) -> bool {
        self.0.is_none()
    }
}
