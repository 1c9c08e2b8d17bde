//! A membership that changes without a log.

use std::sync::Arc;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::generation::{Generation, announcement};
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::membership::{Member, Membership, replica};
use lockstep_core::mvcc::{Backend, Options, Store};
use lockstep_proto::etcdserverpb::Attributes;
use lockstep_sim::disk::MemDisk;

pub struct Members {
    pub membership: Membership,
    store: Store,
    _backend: Backend,
}

pub fn url(machine: u64) -> String {
    format!("http://m{machine}:2380")
}

impl Members {
    /// All members have run. Their IDs count from 1, and those of the learners come last.
    pub fn new(voters: u64, learners: u64) -> Members {
        let (store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
        let mut members = Members { membership: Membership::default(), store, _backend };
        for id in 1..=voters + learners {
            let member = Member { id, peer_urls: vec![url(id)], is_learner: id > voters, ..Member::default() };
            members.change(&Change::Add { member, max_learners: None }).expect("a valid change");
            members.publish(id, id);
        }
        members
    }

    pub fn with_replica(mut self, id: u64) -> Members {
        let member = Member { id, peer_urls: vec![url(id)], is_learner: true, ..Member::default() };
        let mut change = Change::Add { member, max_learners: None }.to_conf_change();
        replica::mark(&mut change);
        self.membership.apply_conf_change(&mut self.store, &change).expect("a valid change");
        self
    }

    pub fn change(&mut self, change: &Change) -> Result<(), EtcdError> {
        self.membership.apply_conf_change(&mut self.store, &change.to_conf_change())
    }

    pub fn publish(&mut self, id: u64, machine: u64) {
        let attributes =
            Attributes { name: format!("m{machine}"), client_urls: vec![format!("http://m{machine}:2379")] };
        self.membership.set_attributes(&mut self.store, id, &attributes);
    }

    pub fn announce(&mut self, id: u64) {
        self.membership.announce(&mut self.store, id, &announcement(Generation::NEWEST, false));
    }
}
