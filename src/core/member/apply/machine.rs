//! [`Applier`], the state machine that applies committed entries. The other files in this folder implement the
//! individual requests.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{self as pb, AlarmType, InternalRaftRequest};
use lockstep_proto::raftpb;

use super::alarm::{self, Alarms};
use super::command::Command;
use super::deferred::Executor;
use super::entry::{self, Decoded, Unsupported};
use super::fence::Fence;
use super::rewrites::Rewrites;
use super::sweeping::Sweeping;
use super::{Change, Effect, Input, Operations, Portions, Reply, Response, Timing, kv, lease, range, txn, v2};
use crate::interop::wal::nested;
use crate::interop::wal::request::v2_steps;
use crate::member::auth::{Auth, Identity};
use crate::member::error::EtcdError;
use crate::member::lease::{Change as LeaseChange, Table};
use crate::member::membership::generation::Rules;
use crate::member::membership::{DEFAULT_MAX_LEARNERS, Membership, replica};
use crate::member::raft::SnapshotMeta;
use crate::member::tenants::Tenants;
use crate::member::{portable, skip};
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{Batch, Bucket, CompactProgress, Pass, Store, View, WriteTxn};

/// The replicated store of one member, with its leases, membership and alarms.
pub struct Applier {
    store: Store,
    leases: Table,
    membership: Arc<Membership>,
    alarms: Alarms,
    fence: Fence,
    auth: Arc<Auth>,
    v2: v2::Tree,
    tenants: Arc<Tenants>,
    /// See [`Applier::set_deferring`].
    sweep_keys: Option<usize>,
    sweeping: Sweeping,
    rewrites: Rewrites,
    /// This member's own quota; see [`alarm`].
    quota_bytes: Option<u64>,
    /// This member's own limit on the number of learners; see [`Membership::set_max_learners`].
    max_learners: Option<u64>,
    /// This member's own minimum TTL of a lease; see [`Applier::set_min_lease_ttl`].
    min_lease_ttl_s: i64,
    /// This member's ID, if it runs with `--replica`.
    replica: Option<u64>,
    portions: Portions,
    /// Answers to requests that exceeded the quota. They wait for the `NOSPACE` alarm, or for a compaction.
    out_of_space: Vec<Reply>,
    /// Ids of the requests that wait for the defragmentation in progress.
    defragmenting: Vec<u64>,
    /// Whether a defragmentation must start when the commit in progress is complete.
    defragment_due: bool,
    applied: u64,
    applied_term: u64,
    /// See [`Input::LogDurable`].
    log_durable: Option<u64>,
    held: Option<Held>,
    /// Physical compactions whose deletions are not committed yet, each with its revision and its answer.
    compacting: Vec<(i64, Reply)>,
    /// Whether a compaction step has been requested with [`Effect::Compacting`], but has not run yet.
    compact_step_due: bool,
    /// See [`Applier::take_operations`].
    operations: Operations,
    stopped: bool,
}

/// A sealed batch that waits until its entries are durable in the log.
struct Held {
    batch: Arc<Batch>,
    /// Whether a defragmentation must start after the batch.
    defragments: bool,
}

impl Applier {
    /// Creates the state machine for a store that has just been opened. Only such a store can list the keys that are
    /// attached to leases.
    pub fn new(mut store: Store) -> Result<Applier, StoreError> {
        let membership = Arc::new(Membership::load(&store)?);
        let attachments = store.take_attachments();
        let records = store.bucket_scan(Bucket::Lease)?;
        let records = records.iter().map(|(_, record)| record.as_slice());
        let leases = Table::load(records, attachments).map_err(StoreError::Storage)?;
        let applied = store.consistent_index();
        let alarms = Alarms::load(&store)?;
        let mut auth = Arc::new(Auth::load(&store)?);
        auth.follow(membership.common_rules());
        let v2 = v2::Tree::new(*v2::load(&store.view())?);
        Ok(Applier {
            tenants: Arc::new(Tenants::load(&mut store)?),
            fence: Fence::load(&store)?,
            sweep_keys: None,
            sweeping: Sweeping::default(),
            rewrites: Rewrites::default(),
            store,
            leases,
            membership,
            alarms,
            auth,
            v2,
            quota_bytes: None,
            max_learners: None,
            replica: None,
            min_lease_ttl_s: 1,
            portions: Portions::default(),
            out_of_space: Vec::new(),
            defragmenting: Vec::new(),
            defragment_due: false,
            applied,
            applied_term: 0,
            log_durable: None,
            held: None,
            compacting: Vec::new(),
            compact_step_due: false,
            operations: Operations::default(),
            stopped: false,
        })
    }

    /// The keys of the v2 API, also after a snapshot has replaced them.
    pub fn v2_tree(&self) -> v2::Tree {
        self.v2.clone()
    }

    /// Returns the first effects after boot. They publish the initial view, and request a compaction step, because
    /// a crash may have interrupted a compaction.
    pub fn start(&mut self) -> Vec<Effect> {
        self.compact_step_due = true;
        let mut effects = vec![
            Effect::Leases(self.leases.take_changes().into()),
            Effect::Auth(self.auth.clone()),
            Effect::Tenants(self.tenants.clone()),
            Effect::Membership(self.membership.clone()),
            Effect::Publish { view: self.store.publish(self.applied), changes: Arc::default() },
            Effect::Alarms(self.alarms.list(AlarmType::None as i32)),
            Effect::V2(v2::news(&mut self.v2.lock())),
            Effect::Compacting,
        ];
        effects.extend(self.fence.obsolete_log(&self.membership, self.applied).map(Effect::ObsoleteLog));
        effects
    }

    /// Replaces the store by the store of a received snapshot. Clients that wait for an answer from this member get
    /// none: the snapshot contains the changes of the skipped entries, but not their results.
    pub fn replace(&mut self, store: Store) -> Result<Vec<Effect>, StoreError> {
        let gone: Arc<[LeaseChange]> = self.leases.ids().map(|id| LeaseChange::Revoked { id }).collect();
        let term = store.view().term();
        let (quota_bytes, max_learners, portions) = (self.quota_bytes, self.max_learners, self.portions);
        let (min_lease_ttl_s, replica) = (self.min_lease_ttl_s, self.replica);
        let defragmenting = std::mem::take(&mut self.defragmenting);
        let mut next = Applier { quota_bytes, replica, min_lease_ttl_s, portions, ..Applier::new(store)? };
        next.v2.succeed(&self.v2);
        let logged_out = Arc::make_mut(&mut next.auth).succeed(&self.auth);
        Arc::make_mut(&mut next.membership).succeed(&self.membership);
        Arc::make_mut(&mut next.membership).keep_history(&mut next.store, &self.membership);
        Arc::make_mut(&mut next.tenants).succeed(&self.tenants);
        next.set_deferring(self.sweep_keys);
        let swept = std::mem::replace(self, next).sweeping.replies;
        self.set_max_learners(max_learners);
        let mut effects = vec![Effect::Leases(gone)];
        effects.extend(logged_out.into_iter().map(|user| Effect::LoggedOut(Some(user))));
        // The new store has no unused space, so the requested defragmentations are complete.
        effects.extend(defragmenting.into_iter().map(|id| defragmented(id, Ok(()))));
        effects.extend(self.start());
        effects.extend(swept.into_iter().map(Effect::Reply));
        effects.push(Effect::Removed(self.membership.removed().collect()));
        effects.push(Effect::Applied { index: self.applied, term });
        effects.push(Effect::StoreDurable(self.store.durable_index()));
        Ok(effects)
    }

    /// Sets this member's quota: the maximum size of the store. It applies from the next entry on. `None` means that
    /// there is no limit.
    pub fn set_quota(&mut self, bytes: Option<u64>) {
        self.quota_bytes = bytes;
    }

    /// Keeps long work out of the way of later entries, for a member with clients. Answers with rows become
    /// [`Response::Deferred`], and deletions of `sweep_keys` keys or more cause [`Effect::Sweeping`].
    pub fn set_deferring(&mut self, sweep_keys: Option<usize>) {
        self.sweep_keys = sweep_keys;
        self.store.set_sweep_keys(sweep_keys);
    }

    pub fn set_portions(&mut self, portions: Portions) {
        self.portions = portions;
    }

    /// Sets `--replica` for the member with this ID. Until it has a vote, only the voters' quotas raise `NOSPACE`.
    pub fn set_replica(&mut self, id: u64) {
        self.replica = Some(id);
    }

    /// Sets this member's `--max-learners`. It applies to membership changes that do not contain a limit
    /// themselves, because an etcd has proposed them.
    pub fn set_max_learners(&mut self, most: Option<u64>) {
        self.max_learners = most;
        Arc::make_mut(&mut self.membership).set_max_learners(most);
    }

    /// Sets the minimum TTL of a lease that follows from this member's flags. It applies to grants that an etcd has
    /// proposed: every etcd raises a shorter TTL when it applies the grant, and its client is told the raised one. A
    /// Lockstep member raises the TTL before it proposes the grant, so that members with different flags agree.
    pub fn set_min_lease_ttl(&mut self, seconds: i64) {
        self.min_lease_ttl_s = seconds;
    }

    /// Until a member announces itself, applies entries as the etcds do that let nested puts pass `NOSPACE`.
    pub fn follow_older_etcds(&mut self) {
        Arc::make_mut(&mut self.membership).assumed_rules = Rules::Former;
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// For offline tools that change the store in a way that no entry does.
    pub fn into_store(self) -> Store {
        self.store
    }

    /// The last published view. Before the first one is published, this is a view of the store as it was read from
    /// disk.
    pub fn view(&self) -> Arc<View> {
        self.store.view()
    }

    /// The compaction pass that the next [`Input::CompactStep`] begins, if it begins one.
    pub(crate) fn pass_to_begin(&self) -> Option<Pass> {
        self.store.pass_to_begin()
    }

    pub(crate) fn has_enough_deletes(&self) -> bool {
        self.store.has_enough_deletes(self.portions.compact_revisions)
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// The operations on the store since the last call.
    pub fn take_operations(&mut self) -> Operations {
        std::mem::take(&mut self.operations)
    }

    pub fn auth(&self) -> &Arc<Auth> {
        &self.auth
    }

    pub fn tenants(&self) -> &Arc<Tenants> {
        &self.tenants
    }

    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Processes inputs in order and returns the resulting effects, in order.
    pub fn step(&mut self, inputs: impl IntoIterator<Item = Input>) -> Vec<Effect> {
        self.step_timed(inputs, &mut ())
    }

    /// Like [`Applier::step`], and tells `timing` about each entry.
    pub(crate) fn step_timed(
        &mut self,
        inputs: impl IntoIterator<Item = Input>,
        timing: &mut impl Timing,
    ) -> Vec<Effect> {
        let mut step = Step::default();
        for input in inputs {
            if self.stopped {
                break;
            }
            if let Err(halt) = self.take(input, &mut step, timing) {
                self.stopped = true;
                step.after.push(Effect::Stop(halt.to_string()));
            }
        }
        self.finish(step)
    }

    fn take(&mut self, input: Input, step: &mut Step, timing: &mut impl Timing) -> Result<(), Halt> {
        match input {
            Input::Entries(entries) => {
                timing.begin();
                for entry in entries {
                    if self.sweep_keys.is_some() && self.rewrites.is_full() {
                        self.rewrites.waiting.push(entry);
                        continue;
                    }
                    let effects = step.after.len();
                    self.apply(&entry, step)?;
                    self.rewrites.applied(&entry);
                    let reply = match step.after.last() {
                        Some(Effect::Reply(reply)) if step.after.len() > effects => Some(reply),
                        _ => None,
                    };
                    timing.applied(&entry, reply);
                }
                if self.store.pending_ops() >= self.portions.batch_operations || self.rewrites.wants_commit() {
                    sometimes!("batch committed because of its size");
                    self.commit(step);
                }
            }
            Input::LogDurable(index) => {
                self.log_durable = index;
                self.commit_held(step);
            }
            Input::Commit => {
                sometimes!(self.store.is_committing(), "commit skipped because one was under way");
                self.commit(step);
            }
            Input::Committed(done) => {
                self.store.committed(done);
                let waiting = self.rewrites.committed();
                step.after.push(Effect::StoreDurable(self.store.durable_index()));
                step.visible = true;
                if self.defragment_due {
                    sometimes!("defragmentation waited for a commit");
                    self.defragment(step);
                }
                self.answer_compactions(step);
                if !waiting.is_empty() || self.rewrites.wants_commit() {
                    self.take(Input::Entries(waiting), step, timing)?;
                }
            }
            Input::CompactStep => {
                self.compact_step_due = false;
                let progress = self.store.compact_step(self.portions.compact_revisions);
                if let CompactProgress::Done(_) = progress {
                    sometimes!("compaction finished");
                    self.answer_compactions(step);
                }
                step.compacting = progress != CompactProgress::Idle;
                step.visible = true;
            }
            Input::SweepStep => {
                self.sweeping.is_due = false;
                if !self.sweeping.step(&mut self.store, &mut self.leases, &mut step.after) {
                    step.visible = true;
                    if self.sweeping.holds_commit {
                        self.commit(step);
                    }
                }
            }
            Input::Snapshot => {
                let view = self.store.publish(self.applied);
                let conf_state = self.membership.conf_state();
                let meta = SnapshotMeta { index: view.applied_index(), term: view.term(), conf_state };
                step.after.push(Effect::Snapshot { view, meta });
            }
            Input::LeaseKeys { id, lease, max_keys } => {
                let keys = || lease::keys(&self.store, &self.leases, lease, b"").take(max_keys).collect();
                let keys = self.leases.exists(lease).then(keys).ok_or(EtcdError::LeaseNotFound);
                step.after.push(Effect::Reply(Reply { id, result: keys.map(Response::LeaseKeys) }));
            }
            Input::DecidingKeys { id, lease, user, writes } => {
                let keys = self.deciding_keys(lease, &user, writes);
                step.after.push(Effect::Reply(Reply { id, result: Ok(Response::LeaseKeys(keys)) }));
            }
            Input::Defragment { id } => {
                sometimes!(!self.defragmenting.is_empty(), "defragmentation asked for while one was under way");
                self.defragmenting.push(id);
                if self.defragmenting.len() == 1 {
                    self.defragment(step);
                }
            }
            Input::Defragmented(done) => {
                let result = done.map(|reopened| self.store.reopened(reopened));
                step.after.extend(self.defragmenting.drain(..).map(|id| defragmented(id, result.clone())));
                step.visible = true;
            }
            Input::V2 { id, question } => {
                let answer = Response::V2(Box::new(v2::ask(&mut self.v2.lock(), *question)));
                step.after.push(Effect::Reply(Reply { id, result: Ok(answer) }));
                step.v2 = true;
            }
            Input::V2Unwatch { id, key } => {
                self.v2.lock().unwatch(&key, id);
                step.v2 = true;
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: &raftpb::Entry, step: &mut Step) -> Result<(), Halt> {
        let index = entry.index();
        assert_eq!(index, self.applied + 1, "committed entries come without gaps");
        let unsupported = |why| Halt::Entry { index, why };
        match entry.r#type() {
            raftpb::EntryType::EntryNormal => match entry::read(entry).map_err(unsupported)? {
                Decoded::Nothing => {}
                Decoded::Request(request) => {
                    let is_about_members = match (&request.cluster_member_attr_set, &request.cluster_version_set) {
                        (Some(set), _) => self.membership.member(set.member_id).is_some(),
                        (None, version) => version.is_some(),
                    };
                    self.apply_request(request, step)?;
                    if is_about_members {
                        self.raise_v2_index(entry);
                    }
                }
                Decoded::Nested => {
                    step.nests_deep = true;
                    let data = entry.data.as_deref().unwrap_or_default();
                    let applied = nested::with(data, |request| self.apply_request(request, step));
                    applied
                        .ok_or_else(|| unsupported(Unsupported::Unknown("a txn that cannot be decoded".into())))??;
                    step.nests_deep = false;
                }
            },
            raftpb::EntryType::EntryConfChange | raftpb::EntryType::EntryConfChangeV2 => {
                if self.apply_conf_change(entry::change(entry).map_err(unsupported)?, step) {
                    self.raise_v2_index(entry);
                }
            }
        }
        step.auth |= step.membership && self.auth.follow(self.membership.common_rules());
        self.store.set_consistent_index(index, entry.term());
        self.applied = index;
        self.applied_term = entry.term();
        step.visible = true;
        step.applied = true;
        Ok(())
    }

    /// Applies a membership change. Consensus receives only accepted changes. The entry of a refused change has no
    /// effect on raft's configuration. Returns whether the change was accepted.
    fn apply_conf_change(&mut self, change: raftpb::ConfChange, step: &mut Step) -> bool {
        let (id, history) = (change.id(), self.membership.history());
        let changed = Arc::make_mut(&mut self.membership).apply_conf_change(&mut self.store, &change);
        step.membership |= self.membership.history() != history;
        if changed.is_ok() {
            step.membership = true;
            let conf_state = self.membership.conf_state();
            let (voters, learners) = (&conf_state.voters, &conf_state.learners);
            let json = serde_json::json!({ "voters": voters, "learners": learners, "auto_leave": false });
            self.store.bucket_put(Bucket::Meta, CONF_STATE_KEY, json.to_string().as_bytes());
            let is_addition = change.r#type() == raftpb::ConfChangeType::ConfChangeAddLearnerNode;
            if is_addition && learners.len() as u64 > DEFAULT_MAX_LEARNERS && !self.membership.has_etcd() {
                // Replicas may have raised the limit. An etcd that joins later would then refuse this change.
                self.set_fence(step);
            }
            step.conf_changes.push(Effect::ConfChange(change));
        }
        if matches!(changed, Err(EtcdError::MemberNotEnoughStarted | EtcdError::MemberBadUrls)) {
            // etcd panics at these changes.
            self.set_fence(step);
        }
        let is_accepted = changed.is_ok();
        // The membership changes that bootstrap a cluster have no request id, and no client waits for their result.
        if id != 0 {
            let result = changed.map(|()| Response::Members(self.membership.members().cloned().collect()));
            step.after.push(Effect::Reply(Reply { id, result }));
        }
        is_accepted
    }

    /// Keeps the entry that is being applied from later members.
    fn set_fence(&mut self, step: &mut Step) {
        step.membership |= self.fence.set(&mut self.store, self.applied + 1) || self.membership.has_etcd();
    }

    /// Counts a change of the membership in the index of the v2 API, if the entry was imported from an etcd's log.
    fn raise_v2_index(&mut self, entry: &raftpb::Entry) {
        let steps = v2_steps(entry.data.as_deref().unwrap_or_default());
        if steps > 0 {
            v2::raise_index(&mut self.v2.lock(), &mut self.store, steps);
        }
    }

    fn apply_request(&mut self, mut request: InternalRaftRequest, step: &mut Step) -> Result<(), StoreError> {
        let id = request.header.as_ref().map_or(0, |h| h.id).max(request.id);
        if portable::has_lax_hash(&request) && self.membership.rules(id) == Rules::Etcd {
            portable::invalidate_hash(&mut request);
        }
        let Some(command) = Command::of(&request) else { unreachable!("entry::read accepts no other request") };
        let by = request.header.as_ref().map(|h| Identity { user: &h.username, revision: h.auth_revision });
        let fits = alarm::fits_quota(self.quota_bytes, self.store.size_bytes(), command)
            || self.replica.is_some_and(|own| replica::lacks_vote(&self.membership, own));
        if Fence::is_needed(command, &self.membership) {
            self.set_fence(step);
        }
        if let Command::SetAttributes(set, announcement) = command {
            skip::settle(&mut self.store, &self.membership, announcement);
            let membership = Arc::make_mut(&mut self.membership);
            membership.learn_history(&mut self.store, set.member_id, request.header.as_ref());
            membership.learn_role(set.member_id, request.header.as_ref());
        }
        let refusal = self.alarms.refusal(command, || self.membership.rules(id));
        let refusal = refusal.or_else(|| self.permit(by.unwrap_or_default(), command).err());
        let sweeps = self.store.sweeps();
        let result = match refusal {
            Some(error) => Err(error.into()),
            None => match self.run(command, id, step) {
                Some(result) => result,
                None => return Ok(()),
            },
        };
        let result = match result {
            // A request that exceeds the quota is still applied, because other members may have a higher quota.
            Ok(_) if !fits => {
                sometimes!("request exceeded the quota");
                Err(EtcdError::NoSpaceLeft)
            }
            Ok(response) => Ok(response),
            Err(kv::KvError::Refused(error)) => {
                sometimes!("request refused when it was applied");
                Err(error)
            }
            Err(kv::KvError::Overtaken) => unreachable!("nothing compacts while an entry is applied"),
            Err(kv::KvError::Storage(error)) => return Err(StoreError::Storage(error)),
        };
        let reply = Reply { id, result };
        if reply.result == Err(EtcdError::NoSpaceLeft) && !self.alarms.is_raised(AlarmType::Nospace) {
            self.out_of_space.push(reply);
            step.after.push(Effect::NoSpace);
        } else if self.store.sweeps() > sweeps {
            self.sweeping.replies.push(reply);
        } else {
            step.after.push(Effect::Reply(reply));
        }
        Ok(())
    }

    /// Whether the user who has proposed a command may run it. A member takes no part in this decision that another one
    /// could take differently.
    fn permit(&self, by: Identity<'_>, command: Command<'_>) -> Result<(), EtcdError> {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        // A lease is checked once, however many puts name it.
        let checked = RefCell::new(BTreeSet::new());
        let keys_of = |lease| match checked.borrow_mut().insert(lease) {
            true => self.deciding_keys(lease, by.user, true),
            false => Vec::new(),
        };
        match command {
            Command::Put(put) => self.auth.may_put(by, &keys_of, put),
            Command::Range(read) => self.auth.may_read(by, &read.key, &read.range_end),
            Command::DeleteRange(delete) => self.auth.may_delete(by, delete),
            Command::Txn(txn) => self.auth.may_run(by, &keys_of, txn),
            Command::LeaseRevoke(revoke) => self.auth.may_change_lease(by, &keys_of, revoke.id),
            Command::ChangeAuth(_) | Command::ChangeTenant(_) => self.auth.may_administrate(by),
            // The proposing member has checked its client, or proposes these itself.
            Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::SetAttributes(..)
            | Command::SetVersion(_)
            | Command::SetDowngrade(_)
            | Command::Skip(_)
            | Command::LogIn(_) => Ok(()),
            // The v2 API has users of its own.
            Command::V2(_) => Ok(()),
        }
    }

    fn deciding_keys(&self, lease: i64, user: &str, writes: bool) -> Vec<Bytes> {
        self.auth.deciding_keys(user, writes, |from| lease::keys(&self.store, &self.leases, lease, from).next())
    }

    /// Runs a command and returns its result. Returns `None` for a physical compaction, which is answered only after
    /// it has deleted its rows.
    fn run(&mut self, command: Command<'_>, id: u64, step: &mut Step) -> Option<Result<Response, kv::KvError>> {
        let result = match command {
            Command::Put(put) => {
                let answer = self.execute(step, |w, executor, leases| {
                    executor.put(w, put, &|id| leases.exists(id)).map(Response::Put)
                });
                match answer {
                    Err(kv::KvError::Refused(EtcdError::LeaseNotFound)) => {}
                    Err(kv::KvError::Refused(EtcdError::KeyNotFound)) => self.operations += Operations::RANGE,
                    _ => self.operations.add_txn(Operations::of_put(put)),
                }
                answer
            }
            Command::Range(read) => {
                self.operations += Operations::RANGE;
                range::range(&self.store.write(), read).map(Response::Range).map_err(kv::for_answer)
            }
            Command::DeleteRange(delete) => {
                self.operations.add_txn(Operations::of_delete(delete));
                self.execute(step, |w, executor, _| executor.delete(w, delete).map(Response::DeleteRange))
            }
            Command::Txn(request) => {
                let request = portable::content(request);
                let (mut count, nests_deep) = (self.operations, step.nests_deep);
                let answer = self.execute(step, |w, executor, leases| {
                    let answer = txn::txn_counted(w, executor, request, &|id| leases.exists(id), &mut count)?;
                    Ok(Response::Txn(if nests_deep { txn::shallow(answer) } else { answer }))
                });
                self.operations = count;
                answer
            }
            Command::Compact(compaction) => return Some(self.compact(compaction, id, step)?.map(Response::Compaction)),
            Command::LeaseGrant(grant) => {
                let min_ttl_s = if self.membership.is_from_etcd(id) { self.min_lease_ttl_s } else { 1 };
                let granted = lease::grant(&mut self.store, &mut self.leases, grant, min_ttl_s);
                granted.map(Response::LeaseGrant).map_err(Into::into)
            }
            Command::LeaseRevoke(revoke) => {
                let deleted = self.write(step, |w, leases| lease::delete_keys(w, leases, revoke));
                let deleted = deleted.map(|deletes| self.operations.add_txn(deletes));
                let revoked = deleted.map(|()| lease::revoke(&mut self.store, &mut self.leases, revoke));
                revoked.map(Response::LeaseRevoke).map_err(Into::into)
            }
            Command::LeaseCheckpoint(checkpoint) => {
                lease::checkpoint(&mut self.store, &mut self.leases, checkpoint);
                Ok(Response::Empty)
            }
            Command::Alarm(request) => {
                let response = self.alarms.apply(&mut self.store, request, self.membership.rules(id));
                step.alarms = true;
                if self.alarms.is_raised(AlarmType::Nospace) {
                    step.after.extend(self.out_of_space.drain(..).map(Effect::Reply));
                }
                Ok(Response::Alarm(response))
            }
            Command::SetAttributes(set, announcement) => {
                let attributes = set.member_attributes.clone().unwrap_or_default();
                let membership = Arc::make_mut(&mut self.membership);
                membership.set_attributes(&mut self.store, set.member_id, &attributes);
                if let Some(announcement) = announcement {
                    membership.announce(&mut self.store, set.member_id, announcement);
                }
                step.membership = true;
                Ok(Response::Empty)
            }
            Command::SetVersion(set) => {
                let membership = Arc::make_mut(&mut self.membership);
                step.membership |= membership.apply_version(&mut self.store, &set.ver, self.applied + 1);
                Ok(Response::Empty)
            }
            Command::SetDowngrade(set) => {
                Arc::make_mut(&mut self.membership).apply_downgrade(&mut self.store, set);
                step.membership = true;
                Ok(Response::Empty)
            }
            Command::ChangeAuth(change) => {
                let changed = Arc::make_mut(&mut self.auth).change(&mut self.store, change);
                step.auth = true;
                if changed.is_ok() && change.ends_tokens() {
                    step.logins.retain(|(user, ..)| change.user().is_some_and(|ended| ended != user));
                    step.logouts.push(change.user().map(str::to_owned));
                }
                changed.map(|()| Response::Empty).map_err(Into::into)
            }
            Command::ChangeTenant(change) => {
                step.tenants = true;
                Ok(Response::TenantChanged(Arc::make_mut(&mut self.tenants).change(&mut self.store, change)))
            }
            Command::Skip(request) => {
                skip::apply(&mut self.store, request);
                Ok(Response::Empty)
            }
            Command::LogIn(request) => self.log_in(request, step).map_err(Into::into),
            Command::V2(request) => {
                step.v2 = true;
                Ok(Response::V2(Box::new(v2::apply(&mut self.v2.lock(), &mut self.store, request))))
            }
        };
        Some(result)
    }

    /// The proposing member has checked the password.
    fn log_in(&mut self, request: &pb::InternalAuthenticateRequest, step: &mut Step) -> Result<Response, EtcdError> {
        if !self.auth.is_enabled() {
            return Err(EtcdError::AuthNotEnabled);
        }
        let user = self.auth.user(&request.name).ok_or(EtcdError::AuthFailed)?;
        if user.options.is_some_and(|options| options.no_password) {
            return Err(EtcdError::AuthFailed);
        }
        // As in etcd, a token has the index of the entry before, so that it is valid at the etcds of a cluster, too.
        let index = self.applied;
        step.logins.push((request.name.clone(), request.simple_token.clone(), index));
        Ok(Response::LoggedIn { index, revision: self.auth.revision() })
    }

    /// Runs a request whose answer may need rows.
    fn execute<F>(&mut self, step: &mut Step, run: F) -> Result<Response, kv::KvError>
    where
        F: for<'a> FnOnce(&mut WriteTxn<'a>, &mut Executor<WriteTxn<'a>>, &Table) -> Result<Response, kv::KvError>,
    {
        let defers = self.sweep_keys.is_some() && !step.nests_deep;
        self.write(step, |w, leases| {
            let mut executor = Executor::new(if defers { Some(WriteTxn::bookmark) } else { None });
            run(w, &mut executor, leases).map(|answer| executor.answer(answer))
        })
    }

    /// Runs one write transaction. Its changes update the lease table, and reach watchers with the next view.
    fn write<T>(&mut self, step: &mut Step, change: impl FnOnce(&mut WriteTxn<'_>, &mut Table) -> T) -> T {
        let revision = self.store.revision() + 1;
        let mut txn = self.store.write();
        let result = change(&mut txn, &mut self.leases);
        let mut events = txn.end();
        if mutation!(TxnEventTwice) && events.len() > 1 {
            events.extend(events.last().cloned());
        }
        self.leases.follow(&events);
        self.rewrites.written_bytes += events.iter().map(|kv| kv.value.len()).sum::<usize>();
        if self.store.revision() == revision {
            step.changes.push(Change { revision, events });
        }
        result
    }

    /// Starts a compaction. Returns `None` for a physical one, which is answered only after it has deleted its rows.
    fn compact(
        &mut self,
        request: &pb::CompactionRequest,
        id: u64,
        step: &mut Step,
    ) -> Option<Result<pb::CompactionResponse, kv::KvError>> {
        if mutation!(CompactionByMember) && self.compact_step_due {
            return Some(Err(EtcdError::Compacted.into()));
        }
        if let Err(error) = self.store.compact(request.revision) {
            return Some(Err(error.into()));
        }
        let header = pb::ResponseHeader { revision: self.store.revision(), ..Default::default() };
        let response = pb::CompactionResponse { header: Some(header) };
        step.compacting = true;
        if request.physical {
            self.compacting.push((request.revision, Reply { id, result: Ok(Response::Compaction(response)) }));
            return None;
        }
        Some(Ok(response))
    }

    /// Answers the physical compactions whose space is free. Only a commit recounts the size, so the batch with the
    /// last deletions does not wait for its interval.
    fn answer_compactions(&mut self, step: &mut Step) {
        let (freed, finished) = (self.store.freed_revision(), self.store.finished_revision());
        for (_, reply) in self.compacting.extract_if(.., |(revision, _)| *revision <= freed) {
            sometimes!("physical compaction answered after its deletions");
            step.after.push(Effect::Reply(reply));
        }
        if self.compacting.iter().any(|(revision, _)| *revision <= finished) {
            self.commit(step);
        }
    }

    /// Starts a defragmentation. If a commit is in progress, the defragmentation starts when the commit is complete.
    /// Pending changes are committed first, so that rows that a compaction has deleted are not copied to the new
    /// file.
    fn defragment(&mut self, step: &mut Step) {
        self.defragment_due = self.store.is_committing();
        if !self.defragment_due {
            while self.sweeping.step(&mut self.store, &mut self.leases, &mut step.after) {}
            self.commit(step);
            match &mut self.held {
                Some(held) => held.defragments = true,
                None => step.after.push(Effect::Defragment),
            }
        }
    }

    fn commit(&mut self, step: &mut Step) {
        self.sweeping.holds_commit = self.store.sweeps() > 0;
        if !self.store.is_committing()
            && let Some(batch) = self.store.seal()
        {
            self.rewrites.sealed();
            self.held = Some(Held { batch, defragments: false });
            self.commit_held(step);
            sometimes!(self.held.is_some(), "commit of the store waited for the log");
        }
    }

    fn commit_held(&mut self, step: &mut Step) {
        let limit = self.log_durable.filter(|_| !mutation!(StoreAheadOfLog)).unwrap_or(u64::MAX);
        if let Some(Held { batch, defragments }) = self.held.take_if(|held| held.batch.consistent_index() <= limit) {
            step.after.push(Effect::Commit(batch));
            step.after.extend(defragments.then_some(Effect::Defragment));
        }
    }

    fn finish(&mut self, mut step: Step) -> Vec<Effect> {
        // The size is about to fall. A faster member may have told the operator so, who has disarmed the alarm.
        if self.store.freed_revision() < self.store.compact_revision() {
            step.after.retain(|effect| !matches!(effect, Effect::NoSpace));
            step.after.extend(self.out_of_space.drain(..).map(Effect::Reply));
        }
        let mut effects = Vec::with_capacity(step.after.len() + 4);
        let leases = self.leases.take_changes();
        if !leases.is_empty() {
            effects.push(Effect::Leases(leases.into()));
        }
        if step.alarms {
            // The alarms come before the view, so that a client that sees the new view in a linearizable read also
            // sees the new alarms.
            effects.push(Effect::Alarms(self.alarms.list(AlarmType::None as i32)));
        }
        // Tokens end before the new users are known. Otherwise an ended token could be identified at the new revision.
        effects.extend(step.logouts.into_iter().map(Effect::LoggedOut));
        if step.auth {
            // As for alarms, a client that sees the new view is held to the new permissions.
            effects.push(Effect::Auth(self.auth.clone()));
        }
        effects.extend(step.tenants.then(|| Effect::Tenants(self.tenants.clone())));
        if step.membership {
            // Likewise for the cluster version and the state of a downgrade.
            effects.push(Effect::Membership(self.membership.clone()));
            effects.extend(self.fence.obsolete_log(&self.membership, self.applied).map(Effect::ObsoleteLog));
        }
        effects.extend(step.logins.into_iter().map(|(user, prefix, index)| Effect::LoggedIn { user, prefix, index }));
        if step.visible {
            let changes = step.changes.into();
            effects.push(Effect::Publish { view: self.store.publish(self.applied), changes });
        }
        let applied = step.applied.then_some(Effect::Applied { index: self.applied, term: self.applied_term });
        effects.extend(step.conf_changes);
        effects.extend(applied);
        if step.v2 {
            effects.push(Effect::V2(v2::news(&mut self.v2.lock())));
        }
        effects.extend(step.after);
        if self.store.sweeps() > 0 && !std::mem::replace(&mut self.sweeping.is_due, true) {
            effects.push(Effect::Sweeping);
        }
        if step.compacting && !self.compact_step_due {
            self.compact_step_due = true;
            effects.push(Effect::Compacting);
        }
        effects
    }
}

fn defragmented(id: u64, result: Result<(), String>) -> Effect {
    Effect::Reply(Reply { id, result: Ok(Response::Defragmented(result)) })
}

/// Why the apply machine stops.
#[derive(Debug, thiserror::Error)]
enum Halt {
    #[error("applying the log: {0}")]
    Store(#[from] StoreError),
    #[error("entry {index} of the log {why}")]
    Entry { index: u64, why: Unsupported },
}

const CONF_STATE_KEY: &[u8] = b"confState";

/// The results that one call of [`Applier::step`] collects.
#[derive(Default)]
struct Step {
    visible: bool,
    applied: bool,
    /// Whether there may be more to compact.
    compacting: bool,
    /// Whether alarms may have changed.
    alarms: bool,
    /// Whether users or roles may have changed.
    auth: bool,
    tenants: bool,
    /// Whether the membership may have changed.
    membership: bool,
    /// The users whose tokens have ended; `None` stands for all.
    logouts: Vec<Option<String>>,
    /// The logins that no later entry of this step has ended: the user, and the prefix and the index of the token.
    logins: Vec<(String, String, u64)>,
    /// Whether the keys of the v2 API, or their watchers, may have changed.
    v2: bool,
    /// Whether the txn that is being applied is nested too deeply for a complete answer; see `txn::shallow`.
    nests_deep: bool,
    changes: Vec<Change>,
    conf_changes: Vec<Effect>,
    after: Vec<Effect>,
}
