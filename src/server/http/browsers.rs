//! Keeps web pages away from a member's keys. A browser inside the network reaches ports that the page's author cannot.
//!
//! A page of another site names itself in `Origin`. But if its own host name resolves to the member (DNS rebinding),
//! it has the member's origin, and its reads have no such header. TLS rules that out, because the browser would refuse
//! the certificate. Without TLS, a browser is therefore served only under a name that no stranger controls.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use lockstep_host::net::http1::is_browser;

use super::access::{Access, host_name};
use super::gateway::websocket::is_handshake;
use crate::connection::limits::Account;

/// These pages name no keys and change nothing, so operators may open them under any name.
const FOR_OPERATORS: [&str; 5] = ["/health", "/livez", "/readyz", "/version", "/metrics"];

impl Access {
    /// The value of `Access-Control-Allow-Origin`, if `--cors` names the request's origin.
    pub(super) fn named_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if self.origins.contains("*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = headers.get(header::ORIGIN)?;
        self.origins.contains(origin.to_str().ok()?).then(|| origin.clone())
    }

    /// Why a request is refused whose origin `--cors` does not name.
    pub(super) fn refuses_page(&self, request: &Request) -> Option<&'static str> {
        let headers = request.headers();
        let is_of_page = match headers.get(header::ORIGIN) {
            Some(origin) if !is_same_origin(origin, request) => {
                return Some("this request comes from a web page whose origin is not in --cors\n");
            }
            // Libraries for websockets send the server's origin. A page cannot change the headers of its handshake.
            Some(_) if is_handshake(headers) => {
                headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
            }
            Some(_) => true,
            // A browser sends `Origin` with all other methods. A page may set `Accept-Language` to any value, so the
            // `*` that Deno sends proves nothing.
            None if !matches!(*request.method(), Method::GET | Method::HEAD) => false,
            None => is_browser(headers) && !FOR_OPERATORS.iter().any(|page| request.uri().path().starts_with(page)),
        };
        (is_of_page && !self.is_own_name(request)).then_some(
            "a browser uses a name that is not in this member's URLs, as a web page does in a DNS rebinding attack: \
             use the member's address, or add the name to --host-whitelist\n",
        )
    }

    fn is_own_name(&self, request: &Request) -> bool {
        let host = host_name(request).to_ascii_lowercase();
        request.extensions().get::<Account>().is_some_and(Account::is_encrypted)
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || host == "localhost"
            || self.own_hosts.iter().chain(&self.hosts).any(|own| own != "*" && own.eq_ignore_ascii_case(&host))
    }
}

fn is_same_origin(origin: &HeaderValue, request: &Request) -> bool {
    let in_header = || request.headers().get(header::HOST)?.to_str().ok();
    let own = request.uri().authority().map(|authority| authority.as_str()).or_else(in_header);
    let named = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    named.zip(own).is_some_and(|((_, named), own)| named.eq_ignore_ascii_case(own))
}
