//! `/v2/stats`: what a member and its leader exchange, and how often each kind of request succeeded.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::http::{Method, StatusCode};
use axum::response::Response;
use lockstep_core::member::v2::Tally;
use lockstep_host::golang::v2::time;
use lockstep_host::golang::{format_duration, json_string};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Api, allow, json};
use crate::node::Node;
use crate::node::v2::unix_ns;
use crate::peer::{PeerStats, Transport};
use crate::pool::beat;

/// The interval over which rates are computed.
const INTERVAL: Duration = Duration::from_secs(1);

/// What the pages show about the member.
pub(crate) struct Stats {
    name: String,
    started: SystemTime,
    transport: Transport,
    /// The leader, and since when it leads.
    leader: Mutex<(u64, SystemTime)>,
    rates: Mutex<Rates>,
}

/// Appends, and bytes to and from all peers.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    received: u64,
    received_bytes: u64,
    sent: u64,
    sent_bytes: u64,
}

/// The traffic in the last interval, for each second.
#[derive(Clone, Copy, Debug, Default)]
struct Rates {
    received: f64,
    received_bytes: f64,
    sent: f64,
    sent_bytes: f64,
}

impl Stats {
    pub(crate) fn new(name: String, transport: Transport) -> Stats {
        let now = SystemTime::now();
        Stats { name, started: now, transport, leader: Mutex::new((0, now)), rates: Mutex::default() }
    }

    /// Follows the leader and measures rates, until the member stops.
    pub(crate) async fn run(self: Arc<Stats>, node: Arc<Node>) {
        let (mut leader, mut stopping) = (node.watch_leader(), node.watch_stopping());
        let (mut before, mut measured) = (Traffic::default(), Instant::now());
        loop {
            let now = *leader.borrow_and_update();
            if now != 0 && now != self.leader.lock().0 {
                *self.leader.lock() = (now, SystemTime::now());
            }
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = leader.changed() => {}
                _ = tokio::time::sleep_until(beat::nearest(measured + INTERVAL)) => {
                    let (traffic, seconds) = (self.traffic(&node), measured.elapsed().as_secs_f64());
                    let rate = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
                    *self.rates.lock() = Rates {
                        received: rate(traffic.received, before.received),
                        received_bytes: rate(traffic.received_bytes, before.received_bytes),
                        sent: rate(traffic.sent, before.sent),
                        sent_bytes: rate(traffic.sent_bytes, before.sent_bytes),
                    };
                    (before, measured) = (traffic, Instant::now());
                }
            }
        }
    }

    fn peers(&self, node: &Node) -> Vec<(u64, PeerStats)> {
        let membership = node.membership();
        let others = membership.members().filter(|member| member.id != node.member_id);
        others.filter_map(|member| Some((member.id, self.transport.stats(member.id)?))).collect()
    }

    fn traffic(&self, node: &Node) -> Traffic {
        self.peers(node).iter().fold(Traffic::default(), |sum, (_, peer)| Traffic {
            received: sum.received + peer.received_appends,
            received_bytes: sum.received_bytes + peer.received_bytes,
            sent: sum.sent + peer.sent_appends,
            sent_bytes: sum.sent_bytes + peer.sent_bytes,
        })
    }

    fn of_member(&self, node: &Node) -> String {
        let ((leader, since), traffic, rates) = (*self.leader.lock(), self.traffic(node), *self.rates.lock());
        let state = if node.status().leader == node.member_id { "StateLeader" } else { "StateFollower" };
        let leader = if leader == 0 { String::new() } else { format!("{leader:x}") };
        let uptime = since.elapsed().unwrap_or_default().as_nanos() as i64;
        let rate = |name: &str, rate: f64| if rate == 0.0 { String::new() } else { format!(",\"{name}\":{rate}") };
        // Like etcd, a member shows rates only while there are appends.
        let rates_of = |kind: &str, packages: f64, bytes: f64| {
            let bytes = if packages == 0.0 { 0.0 } else { bytes };
            rate(&format!("{kind}PkgRate"), packages) + &rate(&format!("{kind}BandwidthRate"), bytes)
        };
        format!(
            "{{\"name\":{},\"id\":\"{:x}\",\"state\":\"{state}\",\"startTime\":\"{}\",\"leaderInfo\":{{\"leader\":\
             \"{leader}\",\"uptime\":\"{}\",\"startTime\":\"{}\"}},\"recvAppendRequestCnt\":{}{},\
             \"sendAppendRequestCnt\":{}{}}}",
            json_string(self.name.as_bytes()),
            node.member_id,
            time(unix_ns(self.started)),
            format_duration(uptime),
            time(unix_ns(since)),
            traffic.received,
            rates_of("recv", rates.received, rates.received_bytes),
            traffic.sent,
            rates_of("send", rates.sent, rates.sent_bytes),
        )
    }

    /// Describes the followers. The latencies are those of probes, in milliseconds.
    fn of_leader(&self, node: &Node) -> String {
        let follower = |(id, peer): &(u64, PeerStats)| {
            let latency = peer.latency;
            let ms = |duration: Duration| duration.as_secs_f64() * 1e3;
            format!(
                "\"{id:x}\":{{\"latency\":{{\"current\":{},\"average\":{},\"standardDeviation\":{},\"minimum\":{},\
                 \"maximum\":{}}},\"counts\":{{\"fail\":{},\"success\":{}}}}}",
                ms(peer.round_trip.unwrap_or_default()),
                ms(latency.average),
                ms(latency.deviation),
                ms(latency.minimum),
                ms(latency.maximum),
                peer.sent_failures,
                peer.sent_appends,
            )
        };
        let followers: Vec<String> = self.peers(node).iter().map(follower).collect();
        format!("{{\"leader\":\"{:x}\",\"followers\":{{{}}}}}", node.member_id, followers.join(","))
    }
}

/// `page` is `store`, `self` or `leader`.
pub(super) async fn answer(api: &Api, page: &[u8], method: &Method) -> Response {
    if let Err(refused) = allow(&[Method::GET], method) {
        return *refused;
    }
    match page {
        // As in etcd, there are no statistics about keys in the v3 store.
        b"store" | b"self" if api.v3_keys.is_some() => json(StatusCode::OK, ""),
        b"leader" if api.v3_keys.is_some() => not_leader(),
        b"self" => json(StatusCode::OK, api.stats.of_member(&api.node)),
        b"leader" if api.node.status().leader != api.node.member_id => not_leader(),
        b"leader" => json(StatusCode::OK, api.stats.of_leader(&api.node)),
        _ => store(api),
    }
}

fn not_leader() -> Response {
    json(StatusCode::FORBIDDEN, "{\"message\":\"not current leader\"}")
}

fn store(api: &Api) -> Response {
    let counts = api.node.v2.counts();
    let tallies = [
        ("gets", counts.gets),
        ("sets", counts.sets),
        ("delete", counts.deletes),
        ("update", counts.updates),
        ("create", counts.creates),
        ("compareAndSwap", counts.swaps),
        ("compareAndDelete", counts.compared_deletes),
    ];
    let tallies =
        tallies.map(|(name, Tally { success, fail })| format!("\"{name}Success\":{success},\"{name}Fail\":{fail}"));
    let (expired, watchers) = (counts.expired, counts.watchers);
    let body = format!("{{{},\"expireCount\":{expired},\"watchers\":{watchers}}}", tallies.join(","));
    json(StatusCode::OK, body)
}
