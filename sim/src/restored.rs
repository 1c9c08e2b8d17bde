//! Initial members that start from a snapshot of another cluster. Their disks are like those that the command
//! `cluster restore` writes: the store contains the data of the snapshot, and the log starts after the snapshot's
//! index ([`boot::restored_at`]). So no log entry contains the restored data.

use std::collections::BTreeSet;
use std::sync::Arc;

use lockstep_core::interop::restore::NewCluster;
use lockstep_core::interop::store::{self, Export, For};
use lockstep_core::member::boot::{self, STORE_PATH, WAL_DIR};
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::Stamp;
use lockstep_core::member::skip::Plan;
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{Metadata, Wal};
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::{Entry, HardState};

use crate::disk::MemDisk;
use crate::knobs::Knobs;
use crate::member::{Setup, SimMember};
use crate::quiet_cluster::QuietCluster;
use crate::requests::put;

/// The prefix of all keys in the snapshot. No workload uses it.
pub const PREFIX: &str = "saved/";

/// The nonce of members that have former clients, and that of the members which they replace.
pub(crate) const NONCE: Nonce = Nonce(0xd1b5_4a32_d192_ed03);
const FORMER_NONCE: Nonce = Nonce(0x9e37_79b9_7f4a_7c15);
/// The TTL of the leases whose ids the members choose.
pub(crate) const LEASE_TTL_S: i64 = 3;

/// The ids that the former cluster has used.
#[derive(Clone, Debug, Default)]
pub struct Former {
    pub requests: BTreeSet<u64>,
    /// The leases that were granted after the snapshot was saved.
    pub leases: BTreeSet<i64>,
    pub stamps: BTreeSet<Stamp>,
}

/// Returns a snapshot of a single-member cluster that has applied this number of puts. Every fifth put overwrites
/// an earlier key.
pub fn saved(puts: u64) -> Vec<u8> {
    save(&mut QuietCluster::new(&Setup::default()), puts, &mut BTreeSet::new())
}

/// Like [`saved`], for a cluster with the same members as the restored one. After the snapshot, it grants a lease to
/// each former client.
pub(crate) fn outlived(knobs: &Knobs) -> (Vec<u8>, Former) {
    let mut cluster = QuietCluster::new(&Setup { members: knobs.members, nonce: FORMER_NONCE, ..Setup::default() });
    let mut former = Former::default();
    let database = save(&mut cluster, knobs.restored_puts, &mut former.requests);
    for client in 0..knobs.former_clients {
        let (lease, request) = cluster.grant_any(client % knobs.members + 1, LEASE_TTL_S).expect("it runs");
        former.leases.insert(lease);
        former.requests.insert(request);
        cluster.settle();
    }
    former.stamps.clone_from(cluster.stamps());
    (database, former)
}

/// The requests that have made the data of a snapshot.
pub(crate) fn puts(count: u64) -> impl Iterator<Item = InternalRaftRequest> {
    (0..count).map(|number| {
        let key = if number % 5 == 4 { number / 5 } else { number };
        put(&format!("{PREFIX}{key}"), &number.to_string())
    })
}

/// Starts a cluster, and saves it after this number of puts. Their ids are added to `requests`.
fn save(cluster: &mut QuietCluster, puts: u64, requests: &mut BTreeSet<u64>) -> Vec<u8> {
    for id in cluster.ids() {
        cluster.boot(id).expect("a new member starts");
    }
    cluster.elect().expect("no member stops");
    for request in self::puts(puts) {
        let proposed = cluster.propose(1, request);
        requests.extend(proposed.map(|(_, request)| request));
    }
    cluster.settle();
    let view = cluster.member(1).view().expect("it runs");
    let mut database = Vec::new();
    Export::new(view, For::Restore)
        .and_then(|export| export.write(&mut database))
        .expect("a quiet member can be saved");
    database
}

/// The disk on which the restored initial member `id` starts for the first time.
pub fn disk(setup: &Setup, id: u64, database: &[u8]) -> MemDisk {
    // As with `--keep-revision`. Only the fleet skips revisions.
    disk_of(setup.boot_config(id), database, Plan::Keep)
}

pub(crate) fn disk_of(config: boot::Config, database: &[u8], plan: Plan) -> MemDisk {
    let boot::Config { member_id, cluster_id, initial_members, wal, .. } = config;
    let begins = boot::restored_at(initial_members.len());
    let built = MemDisk::new();
    let disk: Arc<dyn Disk> = Arc::new(built.clone());
    let metadata = Metadata { member_id, cluster_id };
    let state = HardState { term: Some(begins.term), vote: Some(0), commit: Some(begins.index) };
    let mut log = Wal::create(disk.clone(), WAL_DIR, metadata, wal).expect("an empty disk takes a log");
    log.append_snapshot(begins).and_then(|()| log.append(Some(&state), &[])).expect("it has room");
    log.sync().expect("it works");
    drop(log);
    disk.create_dir_all(boot::SNAP_DIR).expect("it has room");
    let members = initial_members.iter().map(|member| (member.id, member.to_json().into())).collect();
    let mut keep = NewCluster::new(0, (begins.index, begins.term), members).with_plan(plan);
    let image = bytes::Bytes::copy_from_slice(database);
    store::load(&disk, STORE_PATH, image, database.len() as u64, &mut keep).expect("what was saved can be restored");
    // The command `cluster restore` finally syncs all files and directories. Here the files are copied instead, to
    // a disk on which all data and names are durable.
    let whole = MemDisk::new();
    for path in built.files() {
        whole.plant(&path, &built.contents(&path).expect("it is there")).expect("it has room");
    }
    whole
}

/// The log entries that the restored cluster does not have, because its log starts after them. Checkers that follow
/// the log from index 1 need these entries: first the bootstrap entries, as an initial member without restored data
/// writes them, then an empty entry that stands for the restored data.
pub fn before(setup: &Setup) -> Vec<Entry> {
    let mut initial_member = SimMember::new(1, setup.clone());
    initial_member.boot().expect("a new member starts");
    let mut entries = initial_member.log_entries().expect("it was just written");
    let begins = boot::restored_at(setup.members as usize);
    entries.truncate(begins.index as usize - 1);
    entries.push(Entry { index: Some(begins.index), term: Some(begins.term), ..Entry::default() });
    entries
}
