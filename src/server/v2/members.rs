//! `/v2/members` lists and changes the members of the cluster. `/v2/machines` has their client URLs.

use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::Member;
use lockstep_host::golang::{json_scan, parse_id};
use lockstep_host::net::url::Url;
use serde_json::{Value, json as value};

use super::{Api, allow, json, read_body};
use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::http::{drain, plain};

const MOST_BYTES: usize = 1 << 20;

/// An error page: its status and its text.
type Refusal = (StatusCode, String);

pub(super) fn machines(api: &Api, method: &Method) -> Response {
    if let Err(refused) = allow(&[Method::GET, Method::HEAD], method) {
        return *refused;
    }
    let membership = api.node.membership();
    let mut urls: Vec<&str> = membership.members().flat_map(|m| &m.client_urls).map(String::as_str).collect();
    urls.sort_unstable();
    ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], urls.join(", ")).into_response()
}

/// `rest` is the decoded path after `/v2/members`.
pub(super) async fn answer(api: Api, rest: &[u8], request: Request) -> Response {
    if let Err(refused) = allow(&[Method::GET, Method::POST, Method::DELETE, Method::PUT], request.method()) {
        return *refused;
    }
    let (head, body) = request.into_parts();
    if head.method != Method::GET
        && let Err(refused) = api.admit_root(&head).await
    {
        drain(body).await;
        return *refused;
    }
    let request = Request::from_parts(head, body);
    let name = String::from_utf8_lossy(rest.strip_prefix(b"/").unwrap_or(rest)).into_owned();
    let mut response = match *request.method() {
        Method::GET => api.list(&name),
        Method::POST => api.add(request).await,
        _ if name.is_empty() => {
            drain(request.into_body()).await;
            Ok(plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned()))
        }
        _ => api.change(&name, request).await,
    }
    .unwrap_or_else(|(status, text)| json(status, value!({ "message": text }).to_string()));
    api.add_cluster(&mut response);
    response
}

impl Api {
    fn list(&self, name: &str) -> Result<Response, Refusal> {
        let membership = self.node.membership();
        let shown = match name {
            "" => value!({ "members": membership.members().map(shown).collect::<Vec<_>>() }),
            "leader" => {
                let leader = membership.member(self.node.shown_status().leader);
                shown(leader.ok_or_else(|| refuse(StatusCode::SERVICE_UNAVAILABLE, "During election"))?)
            }
            _ => return Err(refuse(StatusCode::NOT_FOUND, "Not found")),
        };
        Ok(json(StatusCode::OK, format!("{shown}\n")))
    }

    async fn add(&self, request: Request) -> Result<Response, Refusal> {
        let peer_urls = peer_urls(request).await?;
        self.require_root()?;
        let member = self.reconfigure.newcomer(peer_urls, false);
        self.reconfigure.add(member.clone()).await.map_err(|error| of_change(error, ""))?;
        Ok(json(StatusCode::CREATED, format!("{}\n", shown(&member))))
    }

    async fn change(&self, name: &str, request: Request) -> Result<Response, Refusal> {
        let is_removal = request.method() == Method::DELETE;
        let Ok(id) = parse_id(name.as_bytes()) else {
            drain(request.into_body()).await;
            return Err(unknown(name));
        };
        let shown = format!("{id:x}");
        let changed = if is_removal {
            drain(request.into_body()).await;
            self.require_root()?;
            if self.node.membership().is_removed(id) {
                return Err(refuse(StatusCode::GONE, &format!("Member permanently removed: {shown}")));
            }
            self.reconfigure.remove(id).await
        } else {
            let peer_urls = peer_urls(request).await?;
            self.require_root()?;
            self.reconfigure.update(id, peer_urls).await
        };
        changed.map(|_| StatusCode::NO_CONTENT.into_response()).map_err(|error| of_change(error, &shown))
    }

    /// As in etcd, the v2 API cannot change members while there are users of the v3 API.
    fn require_root(&self) -> Result<(), Refusal> {
        self.node.require_root(&Caller::Client).map_err(|error| of_change(error, ""))
    }
}

fn shown(member: &Member) -> Value {
    let Member { id, name, peer_urls, client_urls, .. } = member;
    value!({ "id": format!("{id:x}"), "name": name, "peerURLs": peer_urls, "clientURLs": client_urls })
}

fn refuse(status: StatusCode, text: &str) -> Refusal {
    (status, text.to_owned())
}

fn unknown(id: &str) -> Refusal {
    refuse(StatusCode::NOT_FOUND, &format!("No such member: {id}"))
}

fn of_change(error: EtcdError, id: &str) -> Refusal {
    match error {
        EtcdError::MemberExists => refuse(StatusCode::CONFLICT, "membership: ID exists"),
        EtcdError::PeerUrlExists => refuse(StatusCode::CONFLICT, "membership: peerURL exists"),
        EtcdError::MemberNotFound => unknown(id),
        error => {
            tracing::warn!("internal-server-error" = %error, "v2 response error");
            refuse(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")
        }
    }
}

/// The peer URLs in the JSON of a request.
async fn peer_urls(request: Request) -> Result<Vec<String>, Refusal> {
    let kind = request.headers().get(header::CONTENT_TYPE).map_or("", |kind| kind.to_str().unwrap_or_default());
    // As in etcd, the name is case-sensitive unless a semicolon follows.
    let kind = kind.split_once(';').map_or(kind.to_owned(), |(name, _)| name.trim().to_lowercase());
    if kind != "application/json" {
        drain(request.into_body()).await;
        let text = format!("Bad Content-Type {kind}, accept application/json");
        return Err(refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, &text));
    }
    let account = request.extensions().get::<Account>().cloned();
    let read = match read_body(request.into_body(), MOST_BYTES, account.as_ref()).await {
        Ok(Some(body)) => parse(&body),
        Ok(None) => Err("http: request body too large".to_owned()),
        Err(error) => Err(error),
    };
    read.map_err(|text| refuse(StatusCode::BAD_REQUEST, &text))
}

/// Reads `{"peerURLs": […]}`, with the errors of Go and of etcd.
fn parse(json: &[u8]) -> Result<Vec<String>, String> {
    json_scan::check(json)?;
    let value: Value = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    let wrong = |value: &Value, kind: &str| {
        let found = match value {
            Value::Null => "null",
            Value::Bool(_) => "bool",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        format!("json: cannot unmarshal {found} into Go struct field .peerURLs of type {kind}")
    };
    let mut fields = value.as_object().into_iter().flatten();
    let texts = match fields.rfind(|(name, _)| name.eq_ignore_ascii_case("peerURLs")) {
        None | Some((_, Value::Null)) => &Vec::new(),
        Some((_, Value::Array(texts))) => texts,
        Some((_, other)) => return Err(wrong(other, "[]string")),
    };
    let texts = texts.iter().map(|text| text.as_str().ok_or_else(|| wrong(text, "string")));
    let texts = texts.collect::<Result<Vec<_>, _>>()?;
    if texts.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    let mut urls = texts.into_iter().map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    Ok(urls.iter().map(Url::to_string).collect())
}
