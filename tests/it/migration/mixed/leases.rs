//! Leases in mixed clusters: every member gives a lease the TTL that the client was told.

use lockstep::proto::etcdserverpb::*;

use super::start::{clients, lead, mixed};
use crate::util::oracle::Etcd;
use crate::util::soak;

/// The minimum TTL of these flags is one and a half election timeouts: 7.5 s, rounded up.
const FLAGS: [&str; 2] = ["--heartbeat-interval=500", "--election-timeout=5000"];
const MIN_TTL_S: i64 = 8;

#[test]
fn short_leases_live_as_long_as_their_client_was_told() {
    for (release, ours) in soak::cases([(Etcd::V37, &[2][..])], [(Etcd::V36, &[1, 2][..])]) {
        let Some(cluster) = mixed(release, ours, &FLAGS, |_| ()) else { continue };
        let clients = clients(&cluster);
        let grant = |(i, id): (usize, i64)| {
            let told = clients[i].lease_grant(LeaseGrantRequest { id, ttl: 1 }).expect("a lease");
            assert_eq!(told.ttl, MIN_TTL_S, "{release:?}, member {i}");
            id
        };
        let ids: Vec<i64> = (0..clients.len()).zip(101..).map(grant).collect();
        // The leader answers from its own table.
        for leader in 0..clients.len() {
            lead(&clients, leader);
            for id in &ids {
                let found = clients[leader].lease_time_to_live(LeaseTimeToLiveRequest { id: *id, keys: false });
                let ttl = found.expect("the leader knows it").granted_ttl;
                assert_eq!(ttl, MIN_TTL_S, "{release:?}, {ours:?} are lockstepd, {leader} leads, lease {id}");
            }
            for renewed in clients[leader].keep_alive(&ids).expect("renewals") {
                assert_eq!(renewed.ttl, MIN_TTL_S, "{release:?}, {ours:?} are lockstepd, {leader} leads");
            }
        }
    }
}
