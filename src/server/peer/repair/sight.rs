//! Finds out what runs at a peer URL, for the core's decisions about `--force-new-cluster`.

use std::time::{Duration, Instant};

use lockstep_core::member::life_cycle::Reply;
use lockstep_core::member::life_cycle::force::{Runner, Sighting};
use lockstep_core::member::repair::boot_repair::LISTEN_LIMIT_MS;
use lockstep_host::net::dialer::Dialer;

use super::{BID_PATH, ask_for_log_end};
use crate::peer::border::claim_in;
use crate::peer::client::{RequestError, get};
use crate::peer::conn::PeerUrl;
use crate::peer::identity::{X_ETCD_CLUSTER_ID, X_SERVER_FROM, parse_hex, text};

const LIMIT: Duration = Duration::from_millis(LISTEN_LIMIT_MS);

pub(crate) async fn sight(dialer: &Dialer, url: &str) -> Sighting {
    let began = Instant::now();
    match look(dialer, url).await {
        Some(sighting) => sighting,
        // A member drops its visitors when it goes from one step of its start to the next.
        None if began.elapsed() < LIMIT => look(dialer, url).await.unwrap_or(Sighting::Nobody),
        None => Sighting::Nobody,
    }
}

async fn look(dialer: &Dialer, url: &str) -> Option<Sighting> {
    let parsed = url.parse::<PeerUrl>().ok()?;
    let (headers, body) = match get(dialer, &parsed, "/members", LIMIT).await {
        Err(RequestError::Refused { .. }) => {
            let (_, body) = get(dialer, &parsed, BID_PATH, LIMIT).await.ok()?;
            return serde_json::from_slice(&body).ok().map(Sighting::Bids);
        }
        answer => answer.ok()?,
    };
    let claim = claim_in(&headers).unwrap_or_default();
    Some(Sighting::Runs(Runner {
        member_id: text(&headers, &X_SERVER_FROM).and_then(parse_hex),
        cluster_id: text(&headers, &X_ETCD_CLUSTER_ID).and_then(parse_hex)?,
        members: serde_json::from_slice(&body).ok()?,
        history: claim.history,
        has_leader: claim.has_leader,
        log_end: if let Reply::End(end) = ask_for_log_end(dialer, url).await { Some(end) } else { None },
    }))
}
