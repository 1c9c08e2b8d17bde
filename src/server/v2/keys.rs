//! `/v2/keys`: checks the fields of a request, passes it to the member, and prints the answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt, stream};
use lockstep_core::member::v2::{Action, Code, Error, Event, KEYS, path};
use lockstep_host::golang::{parse_bool, uint};
use lockstep_proto::etcdserverpb::V2Request;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::auth::access::Client;
use super::form::{Form, is_form};
use super::print::{self, Listing, Nodes};
use super::source::Watching;
use super::v2v3::EventStream;
use super::{Api, allow, read_body};
use crate::api::Permit;
use crate::connection::limits::Account;
use crate::environment;
use crate::http::drain;
use crate::node::v2::{Lost, Wanted};

/// Go reads a form only up to this size.
const MOST_FORM_BYTES: usize = 10 << 20;
/// A key can have this many names. etcd has no limit, and needs memory and time for the square of this number.
const MOST_NAMES: usize = 1_000;
/// An answer ends if the client takes nothing for this long, because it keeps former values in memory.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

/// A request after its fields were checked.
struct Asked {
    request: V2Request,
    /// Whether the answer to a write has its nodes.
    has_nodes: bool,
}

/// Answers a request for the key `key`, which is the decoded path after `/v2/keys`.
pub(super) async fn answer(api: Api, key: Vec<u8>, request: Request) -> Response {
    let methods = [Method::HEAD, Method::GET, Method::PUT, Method::POST, Method::DELETE];
    if let Err(refused) = allow(&methods, request.method()) {
        return *refused;
    }
    let account = request.extensions().get::<Account>().cloned();
    let (head, body) = request.into_parts();
    let asked = match fields(&head, body, account.as_ref()).await {
        Ok(form) => check(&head.method, &key, &form),
        Err(error) => Err(error),
    };
    let answered = match asked {
        Ok(asked) => match permit(&api, &head, &key, asked.request.recursive).await {
            Ok(()) => run(&api, asked, account, (head, key)).await,
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    };
    let mut response = answered.unwrap_or_else(|error| refusal(&error));
    api.add_cluster(&mut response);
    response
}

/// Fails if the user of a request may not carry it out.
async fn permit(api: &Api, head: &Parts, key: &[u8], is_recursive: bool) -> Result<(), Error> {
    let users = api.users().await?;
    match (Client { head, api }).may_access(&users, key, is_recursive).await {
        true => Ok(()),
        false => Err(invalid(Code::Unauthorized, "Insufficient credentials")),
    }
}

/// Ends a watch at the first event for which its user lacks the login or the right.
fn while_permitted(events: EventStream, api: Api, origin: (Parts, Vec<u8>), is_recursive: bool) -> EventStream {
    let shared = Arc::new((api, origin));
    let check = move |event| {
        let shared = shared.clone();
        async move {
            let (api, (head, key)) = &*shared;
            permit(api, head, key, is_recursive).await.map_err(|_| Lost).and(event)
        }
    };
    events.then(check).boxed()
}

async fn run(api: &Api, asked: Asked, account: Option<Account>, origin: (Parts, Vec<u8>)) -> Result<Response, Error> {
    let Asked { request, has_nodes } = asked;
    let is_recursive = request.recursive;
    match &*request.method {
        "GET" if request.wait && !request.quorum => {
            let V2Request { path: key, since, stream: is_stream, .. } = request;
            let wanted = Wanted { key, is_recursive, is_stream, since };
            let Watching { index, event, events } = api.watch(wanted, account).await?;
            let events = while_permitted(events, api.clone(), origin, is_recursive);
            Ok(succeeded(api, StatusCode::OK, index, watched(event, events, is_stream)))
        }
        "GET" | "HEAD" => {
            // As in etcd, reads of the v3 store always have the newest keys, and also those that are hidden.
            let is_emulated = api.v3_keys.is_some();
            let (found, permit) = api.read(request.path, is_recursive, request.quorum || is_emulated).await?;
            let index = found.index;
            let listing = Listing::new(found, is_recursive, is_emulated, environment::unix_ns());
            Ok(succeeded(api, StatusCode::OK, index, listed(listing, permit)))
        }
        _ => {
            let event = api.write_in_turn(request, account).await?;
            let status = if event.is_created() { StatusCode::CREATED } else { StatusCode::OK };
            let is_removal = matches!(event.action, Action::Delete | Action::CompareAndDelete);
            let nodes = match api.v3_keys.is_some() && is_removal && event.node.is_dir {
                // As in etcd.
                true => Nodes::OnlyPrevious,
                false if has_nodes || is_removal => Nodes::Both,
                false => Nodes::None,
            };
            Ok(succeeded(api, status, event.index(), print::event(&event, nodes).into()))
        }
    }
}

fn succeeded(api: &Api, status: StatusCode, index: u64, body: Body) -> Response {
    let mut response = (status, body).into_response();
    let raft = api.node.status();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    for (name, number) in [("x-etcd-index", index), ("x-raft-index", raft.commit), ("x-raft-term", raft.term)] {
        headers.insert(name, number.into());
    }
    response
}

fn refusal(error: &Error) -> Response {
    let status = StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if status.is_server_error() {
        tracing::warn!("internal-server-error" = %String::from_utf8_lossy(&error.cause), "v2 response error");
    }
    let mut response = (status, print::error(error)).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("x-etcd-index", error.index.into());
    response
}

/// The body of a watch: the event of the past, or the events from now on.
fn watched(event: Option<Arc<Event>>, events: EventStream, is_stream: bool) -> Body {
    let print = |event: &Event| Bytes::from(print::event(event, Nodes::Both));
    // As in etcd, a stream that begins with an event of the past stays open, but has no other events.
    let count = if is_stream { usize::MAX } else { usize::from(event.is_none()) };
    let later = events.take(count).map(move |event| event.map(|event| print(&event)));
    Body::from_stream(stream::iter(event.map(|event| Ok::<_, Lost>(print(&event)))).chain(later))
}

/// The body of an answer to a read.
fn listed(mut listing: Listing, permit: Permit) -> Body {
    let first = Bytes::from(listing.chunk());
    if listing.is_done() {
        return Body::from(first);
    }
    Body::from_stream(stream::iter([Ok(first)]).chain(rest(listing, permit)))
}

fn rest(listing: Listing, permit: Permit) -> impl Stream<Item = Result<Bytes, &'static str>> {
    let held = Held::new(listing, permit);
    stream::unfold(held, |held| async move {
        let chunk = match &mut *held.listing.lock() {
            None => Err("the client has read nothing for too long"),
            Some(Kept { listing, .. }) if listing.is_done() => return None,
            Some(Kept { listing, taken, .. }) => {
                *taken = Instant::now();
                Ok(Bytes::from(listing.chunk()))
            }
        };
        Some((chunk, held))
    })
}

/// A long answer, until [`IDLE_LIMIT`] has passed.
struct Held {
    listing: Arc<Mutex<Option<Kept>>>,
    timer: JoinHandle<()>,
}

struct Kept {
    listing: Listing,
    /// When the client took the last chunk.
    taken: Instant,
    _permit: Permit,
}

impl Held {
    fn new(listing: Listing, permit: Permit) -> Held {
        let kept = Kept { listing, taken: Instant::now(), _permit: permit };
        let listing = Arc::new(Mutex::new(Some(kept)));
        let of_timer = listing.clone();
        let timer = tokio::spawn(async move {
            loop {
                tokio::time::sleep(IDLE_LIMIT / 4).await;
                let mut held = of_timer.lock();
                if held.as_ref().is_none_or(|kept| kept.taken.elapsed() >= IDLE_LIMIT) {
                    *held = None;
                    return;
                }
            }
        });
        Held { listing, timer }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.timer.abort();
    }
}

/// Reads the fields of the body and of the URL.
async fn fields(head: &Parts, body: Body, account: Option<&Account>) -> Result<Form, Error> {
    let mut form = Form::default();
    let content_type =
        head.headers.get(header::CONTENT_TYPE).map_or(&b"application/octet-stream"[..], |v| v.as_bytes());
    let (takes_body, mut result) = match head.method == Method::PUT || head.method == Method::POST {
        true => is_form(content_type),
        false => (false, Ok(())),
    };
    if takes_body {
        match read_body(body, MOST_FORM_BYTES, account).await {
            Ok(Some(bytes)) => result = result.and(form.add(&bytes)),
            Ok(None) => result = Err("http: POST too large".to_owned()),
            Err(error) => result = result.and(Err(error)),
        }
    } else {
        drain(body).await;
    }
    let query = form.add(head.uri.query().unwrap_or_default().as_bytes());
    match result.and(query) {
        Ok(()) => Ok(form),
        Err(error) => Err(invalid(Code::InvalidForm, error)),
    }
}

fn invalid(code: Code, cause: impl Into<Vec<u8>>) -> Error {
    Error::new(code, cause, 0)
}

/// Checks the fields in etcd's order.
fn check(method: &Method, key: &[u8], form: &Form) -> Result<Asked, Error> {
    let number = |name: &str, code| match form.first(name) {
        None => Ok(0),
        Some(text) => {
            let number = std::str::from_utf8(text).ok().and_then(|text| uint(text, 10).ok());
            number.ok_or_else(|| invalid(code, format!("invalid value for \"{name}\"")))
        }
    };
    let flag = |name: &str| match form.first(name).map(parse_bool) {
        None => Ok(None),
        Some(Ok(flag)) => Ok(Some(flag)),
        Some(Err(_)) => Err(name.to_owned()),
    };
    let switch = |name: &str| match flag(name) {
        Ok(flag) => Ok(flag.unwrap_or_default()),
        Err(name) => Err(invalid(Code::InvalidField, format!("invalid value for \"{name}\""))),
    };
    let text = |name: &str| form.first(name).unwrap_or_default().to_vec();

    let key = path::clean(&[KEYS.as_bytes(), key].concat());
    if path::steps(&key).count() > MOST_NAMES {
        return Err(invalid(Code::InvalidForm, format!("the key has more than {MOST_NAMES} names")));
    }
    let (prev_index, since) = (number("prevIndex", Code::IndexNotNumber)?, number("waitIndex", Code::IndexNotNumber)?);
    let (recursive, sorted, wait) = (switch("recursive")?, switch("sorted")?, switch("wait")?);
    let (dir, quorum, stream) = (switch("dir")?, switch("quorum")?, switch("stream")?);
    if wait && method != Method::GET {
        return Err(invalid(Code::InvalidField, "\"wait\" can only be used with GET requests"));
    }
    if form.first("prevValue").is_some_and(<[u8]>::is_empty) {
        return Err(invalid(Code::PrevValueRequired, "\"prevValue\" cannot be empty"));
    }
    let has_nodes = !switch("noValueOnSuccess")?;
    let ttl_s = match form.first("ttl") {
        None | Some(b"") => None,
        Some(_) => Some(number("ttl", Code::TtlNotNumber)?),
    };
    let plain = |name: String| invalid(Code::InvalidField, format!("invalid value for {name}"));
    let (prev_exist, refresh) = (flag("prevExist").map_err(plain)?, flag("refresh").map_err(plain)?);
    if refresh == Some(true) {
        if form.first("value").is_some_and(|value| !value.is_empty()) {
            return Err(invalid(Code::RefreshValue, "A value was provided on a refresh"));
        }
        if ttl_s.is_none() {
            return Err(invalid(Code::RefreshTtlRequired, "No TTL value set"));
        }
    }
    // As in Go, a TTL that is too long for a duration overflows.
    let expiration = ttl_s.map_or(0, |s| environment::unix_ns().wrapping_add((s as i64).wrapping_mul(1_000_000_000)));
    let request = V2Request {
        method: method.as_str().to_owned(),
        path: key,
        val: text("value"),
        dir,
        prev_value: text("prevValue"),
        prev_index,
        prev_exist,
        expiration,
        wait,
        since,
        recursive,
        sorted,
        quorum,
        stream,
        refresh,
        ..V2Request::default()
    };
    Ok(Asked { request, has_nodes })
}
