//! Builds the state machines of a booted member. The server and the simulator differ only in their [`Settings`].

use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use super::{Snapshots, Stages};
use crate::member::apply::Portions;
use crate::member::boot::Booted;
use crate::member::nonce::Nonce;
use crate::member::watch::{self, Feed, Subscriber, Watchers};
use crate::mvcc::read::Read;

/// Most fields are named after flags of the server.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub nonce: Nonce,
    pub leader_priority: u64,
    pub early_election: bool,
    pub propose_again: bool,
    pub quota_bytes: Option<u64>,
    pub is_replica: bool,
    pub max_learners: u64,
    /// Of the leases that an etcd proposes.
    pub min_lease_ttl_s: i64,
    /// A deletion of so many keys is left to a sweep.
    pub sweep_keys: usize,
    pub portions: Portions,
    /// The number of threads that serve watch streams.
    pub lanes: usize,
    /// While more changes wait for a lane, it gets only the newest view.
    pub lane_backlog: usize,
    pub watch: watch::Options,
    pub early_progress: bool,
    pub auto_repair: bool,
}

pub struct Machines {
    pub stages: Stages,
    /// It must get each view that the apply stage publishes.
    pub feed: Arc<Feed>,
    pub lanes: Vec<Subscriber>,
}

impl Machines {
    pub fn build(mut booted: Booted, settings: &Settings, snapshots: Arc<Snapshots>) -> Machines {
        let Booted { consensus, applier, member_id, epoch, .. } = &mut booted;
        consensus.set_nonce(settings.nonce);
        consensus.set_priority(settings.leader_priority);
        consensus.set_early_election(settings.early_election);
        consensus.set_propose_again(settings.propose_again);
        applier.set_quota(settings.quota_bytes);
        if settings.is_replica {
            applier.set_replica(*member_id);
        }
        applier.set_max_learners(Some(settings.max_learners));
        applier.set_min_lease_ttl(settings.min_lease_ttl_s);
        applier.set_deferring(Some(settings.sweep_keys));
        applier.set_portions(settings.portions);

        let feed = Arc::new(Feed::with_backlog(settings.lanes, applier.view().rev(), settings.lane_backlog));
        // The jitter of progress notifications differs between members, boots and lanes.
        let lanes = (0..settings.lanes).map(|lane| subscriber(settings, &feed, lane, *member_id ^ *epoch)).collect();
        Machines { stages: Stages::start(booted, snapshots), feed, lanes }
    }
}

fn subscriber(settings: &Settings, feed: &Arc<Feed>, lane: usize, seed: u64) -> Subscriber {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    random.set_stream(lane as u64);
    let mut subscriber = Subscriber::new(Watchers::new(settings.watch, random), feed.clone(), lane);
    if settings.auto_repair {
        subscriber.wait_for_repairs();
    }
    subscriber.leave_events_unread();
    subscriber.set_early_progress(settings.early_progress);
    subscriber
}
