//! A neighbour that sends many writes at once, to one member after the other. Now and then it deletes all its keys.

use lockstep_core::mvcc::read::prefix_end;
use lockstep_proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest};
use lockstep_proto::locksteppb::{Tenant, TenantChange};

use super::events::What;
use super::site::Site;
use crate::check::fairness::FLOOD_PREFIX as PREFIX;
use crate::grpc;
use crate::member::{Caller, Origin};
use crate::requests::put;

const ROUND_US: u64 = 1_000_000;
const DELETES_EVERY: u64 = 4;
/// More than a round has.
const MOST_WRITES: u64 = 1 << 32;
const TENANT: &str = "neighbour";
/// No other client has this number.
const CLIENT: u64 = u64::MAX;

pub(super) fn plan_flood(site: &mut Site, round: u64) {
    if site.knobs.flood_writes > 0 {
        site.after(ROUND_US, 0, 0, What::Flood { round });
    }
}

pub(super) fn flood(site: &mut Site, round: u64) {
    if site.clients_rest() {
        return;
    }
    plan_flood(site, round + 1);
    let among: Vec<u64> = site.endpoints().into_iter().filter(|id| site.is_up(*id)).collect();
    let Some(&id) = among.iter().cycle().nth(round as usize) else { return };
    let requests = if site.knobs.tenant_keys > 0 && site.machines[&id].member.tenants().named(TENANT).is_err() {
        let (name, prefixes) = (TENANT.to_owned(), vec![PREFIX.into()]);
        let tenant = Some(Tenant { name, prefixes, max_keys: site.knobs.tenant_keys, weight: 2, ..Tenant::default() });
        let tenant_change = Some(Box::new(TenantChange { tenant, ..Default::default() }));
        vec![InternalRaftRequest { tenant_change, ..Default::default() }]
    } else if (round + 1).is_multiple_of(DELETES_EVERY) {
        let delete = DeleteRangeRequest { key: PREFIX.into(), range_end: prefix_end(PREFIX.as_bytes()), prev_kv: true };
        vec![InternalRaftRequest { delete_range: Some(delete), ..Default::default() }]
    } else {
        (0..site.knobs.flood_writes).map(|nth| put(&format!("{PREFIX}{round}.{nth}"), "1")).collect()
    };
    site.say(&format!("the neighbour sends {} writes to {id:x}", requests.len()));
    let caller = Caller { client: CLIENT, certificate: Some("root".to_owned()), ..Caller::default() };
    for (number, request) in (round * MOST_WRITES..).zip(requests) {
        let (path, message) = grpc::call(&request);
        site.at_server(id, |server| server.call(Origin::Flood(number), &caller, path, message));
    }
}

/// The neighbour gives some writes up as soon as they have reached their service.
pub(super) fn arrived(site: &mut Site, member: u64, number: u64) {
    if number % MOST_WRITES < site.knobs.flood_gives_up {
        site.at_server(member, |server| server.hang_up(Origin::Flood(number)));
    }
}
