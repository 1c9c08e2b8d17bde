//! The proof that a request for help comes from the process at certain peer URLs.
//!
//! IDs are public, and a certificate may be a client's. So each request carries a random ticket, and the helper shows
//! it at the peer URLs of the supposed sender. Only the sender knows the ticket, and answers where it has sent it.
//!
//! A ticket has 128 bits, and is valid until the answer begins. For rows and stores, the helper takes the sender's URLs
//! from the membership, and the sender's answer must be a listed URL of the helper. So the receiver of a request cannot
//! pass it on.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use lockstep_core::member::repair::helper::TICKET_LIMIT_MS;
use lockstep_host::net::dialer::Dialer;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Help, HelpRequest};
use crate::peer::client::get_with;
use crate::peer::conn::PeerUrl;
use crate::peer::http::Answer;

pub(super) const PATH: &str = "/lockstep/repair/ticket";
pub(super) const HEADER: HeaderName = HeaderName::from_static("x-lockstep-ticket");
const LIMIT: Duration = Duration::from_millis(TICKET_LIMIT_MS);

/// The unanswered requests of this member, by the hashes of their tickets: the time of a lookup reveals no ticket.
#[derive(Default)]
pub(crate) struct Tickets(Mutex<BTreeMap<[u8; 32], Sent>>);

/// Valid until it is dropped.
pub(super) struct Ticket<'a> {
    pub value: HeaderValue,
    of: &'a Tickets,
}

#[derive(Serialize, Deserialize)]
struct Sent {
    to: String,
    path: String,
}

/// Of the answers at several URLs, the greatest counts.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum Unproven {
    #[error("{0}")]
    Unreachable(String),
    #[error("the process there has not sent this request")]
    Denied,
}

impl Tickets {
    pub(super) fn issue(&self, url: &str, help: Help) -> Ticket<'_> {
        let mut bytes = [0; 16];
        aws_lc_rs::rand::fill(&mut bytes).expect("the operating system provides random numbers");
        let value = HeaderValue::try_from(format!("{:032x}", u128::from_le_bytes(bytes))).expect("hexadecimal digits");
        self.0.lock().insert(hash(&value), Sent { to: url.to_owned(), path: help.path().to_owned() });
        Ticket { value, of: self }
    }

    /// Answers a request for [`PATH`]: `null` if the ticket is not this member's.
    pub(super) fn confirm(&self, headers: &HeaderMap) -> Response<Answer> {
        let open = self.0.lock();
        let sent = headers.get(HEADER).and_then(|ticket| open.get(&hash(ticket)));
        Answer::ok("application/json", serde_json::to_vec(&sent).expect("strings"))
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.of.0.lock().remove(&hash(&self.value));
    }
}

impl HelpRequest {
    /// Asks at `urls` whether this plea comes from there. Returns the URL to which it was sent.
    pub(crate) async fn prove(&self, dialer: &Dialer, urls: &[String]) -> Result<String, Unproven> {
        let mut answers = FuturesUnordered::from_iter(urls.iter().map(|url| self.prove_at(dialer, url)));
        let mut failure = None;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(to) => return Ok(to),
                Err(why) => failure = failure.max(Some(why)),
            }
        }
        Err(failure.unwrap_or(Unproven::Denied))
    }

    async fn prove_at(&self, dialer: &Dialer, url: &str) -> Result<String, Unproven> {
        let url = url.parse::<PeerUrl>().map_err(|error| Unproven::Unreachable(error.to_string()))?;
        let headers = HeaderMap::from_iter(self.ticket.clone().map(|ticket| (HEADER, ticket)));
        match get_with(dialer, &url, PATH, headers, LIMIT).await {
            Ok((_, body)) => match serde_json::from_slice(&body) {
                Ok(Sent { to, path }) if path == self.help.path() => Ok(to),
                _ => Err(Unproven::Denied),
            },
            Err(error) => Err(Unproven::Unreachable(error.to_string())),
        }
    }
}

fn hash(ticket: &HeaderValue) -> [u8; 32] {
    Sha256::digest(ticket.as_bytes()).into()
}
