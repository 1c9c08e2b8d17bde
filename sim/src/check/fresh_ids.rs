//! Checks that a restored cluster repeats no request id, lease id or stamp of the cluster that it replaces, and that
//! a client from before the restore cannot renew a lease of the new cluster.
//!
//! Only a world with the knob `former_clients` has such a past. Within one cluster, [`super::at_most_once`] finds
//! repeated request ids.

use lockstep_core::member::raft::Stamp;
use lockstep_proto::raftpb::Entry;

use super::{Checker, Objection, Seen, object, request_of, unseen};
use crate::restored::Former;

#[derive(Debug, Default)]
pub(crate) struct FreshIds {
    former: Option<Former>,
    /// The index of the last committed entry that was checked.
    looked: u64,
}

impl Checker for FreshIds {
    fn name(&self) -> &'static str {
        "fresh-ids"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        if let Seen::Former(former) = seen {
            self.former = Some((*former).clone());
        }
        let Some(former) = &self.former else { return Ok(()) };
        match seen {
            Seen::Committed { entries, .. } => {
                unseen(&mut self.looked, entries).iter().try_for_each(|entry| committed(former, entry))
            }
            Seen::Sent { message, .. } => match Stamp::decode(message.context()) {
                Some(stamp) if former.stamps.contains(&stamp) => {
                    object("stamp from before the restore", format!("the former cluster has used {stamp:?}"))
                }
                _ => Ok(()),
            },
            Seen::Renewed { number, lease, ttl_s } if *ttl_s > 0 && former.leases.contains(lease) => object(
                "former client renews a new lease",
                format!("keep-alive {number} renews lease {lease}, which was granted after the snapshot was saved"),
            ),
            _ => Ok(()),
        }
    }
}

fn committed(former: &Former, entry: &Entry) -> Result<(), Objection> {
    let Some(request) = request_of(entry) else { return Ok(()) };
    let index = entry.index();
    if let Some(grant) = request.lease_grant.filter(|grant| former.leases.contains(&grant.id)) {
        let story = format!("entry {index} grants lease {}, which a client of the former cluster holds", grant.id);
        return object("lease id from before the restore", story);
    }
    match request.header.filter(|header| former.requests.contains(&header.id)) {
        Some(header) => object(
            "request id from before the restore",
            format!("entry {index} has the request id {:x}, which the former cluster has used", header.id),
        ),
        None => Ok(()),
    }
}
