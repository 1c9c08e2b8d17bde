//! `GET /lockstep/log/COMMIT/LAST`: a follower asks its leader for a [`Sample`] of the log. The answer has no keys and
//! no values. An etcd answers 404.

use http::{Method, Response, StatusCode};
use lockstep_core::member::jobs::log_check::{End, Sample};

use super::client::{RequestError, get_with};
use super::http::{Answer, only};
use super::{READ_TIMEOUT, Shared, Transport};

pub(super) const PREFIX: &str = "/lockstep/log/";

/// `rest` follows the prefix in the path.
pub(super) async fn serve(shared: &Shared, method: Method, rest: &str) -> Response<Answer> {
    if let Err(answer) = only(Method::GET, &method) {
        return *answer;
    }
    let parse =
        |(commit, last): (&str, &str)| Some(End { commit: commit.parse().ok()?, last_index: last.parse().ok()? });
    let Some(end) = rest.split_once('/').and_then(parse) else {
        return Answer::refuse(StatusCode::BAD_REQUEST, "the path must end with two indexes");
    };
    let sample = async { shared.helper.get()?.upgrade()?.log_sample(end).await };
    match sample.await {
        Some(sample) => Answer::ok("application/json", serde_json::to_vec(&sample).expect("numbers")),
        None => Answer::refuse(StatusCode::SERVICE_UNAVAILABLE, "this member does not lead"),
    }
}

impl Transport {
    /// `None` if that member gives no samples. A member of another history refuses this request, as it does a stream.
    pub(crate) async fn log_sample(&self, leader: u64, end: End) -> Result<Option<Sample>, String> {
        let shared = &self.shared;
        let url = shared.peer(leader).and_then(|peer| peer.urls.pick()).ok_or("its peer URLs are not known yet")?;
        let path = format!("{PREFIX}{}/{}", end.commit, end.last_index);
        match get_with(&shared.dialer, &url, &path, shared.headers_for(leader), READ_TIMEOUT).await {
            Ok((headers, _)) if !shared.is_of_cluster(&headers) => Err("another cluster has answered".to_owned()),
            Ok((_, body)) => serde_json::from_slice(&body).map(Some).map_err(|error| error.to_string()),
            Err(RequestError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}
