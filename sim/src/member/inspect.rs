//! Looks into a member for an audit: at what it has in memory, and at what it has left unfinished.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::apply::v2::Question;
use lockstep_core::member::apply::{Change, Effect, Input, Reply, Response};
use lockstep_core::member::driver::ToApply;
use lockstep_core::member::driver::ToBackend;
use lockstep_core::member::snapshot;
use lockstep_core::member::tenants::Tenants;
use lockstep_core::member::v2::{Answer, Found};
use lockstep_core::mvcc::read::{Error, Read, Revision};
use lockstep_core::mvcc::{Bucket, View};
use lockstep_core::ports::dice::SeededDice;

use super::server::{Memory, SimServer};
use super::{Process, SimMember};
use crate::disk::MemDisk;

/// No compaction or defragmentation of a simulated store takes so many steps.
const MOST_STEPS: usize = 200_000;

impl SimMember {
    /// A member like this one on another disk. It is down, and shares nothing with this one.
    pub(crate) fn twin(&self, disk: MemDisk) -> SimMember {
        let mut setup = self.setup.clone();
        setup.raft.dice = Arc::new(SeededDice::new(1));
        SimMember { disk, ..SimMember::new(self.id, setup) }
    }

    /// Lets apply and the store finish their work, and commits it. The events are lost.
    pub(crate) fn finish_store(&mut self) {
        // A compaction waits for the watchers of a large deletion.
        self.server().into_iter().for_each(SimServer::hang_up_all);
        // The first commit may be skipped, because it meets one that has waited for the log.
        for _ in 0..3 {
            for _ in 0..MOST_STEPS {
                let queues = self.queues();
                if queues.apply + queues.batches + queues.jobs == 0 && !queues.defragments && !queues.compaction {
                    break;
                }
                self.compaction_due();
                self.apply(usize::MAX);
                self.store_commit();
            }
            self.commit_due();
        }
    }

    pub(crate) fn memory(&self) -> Option<Memory> {
        let process = self.process.as_ref()?;
        let (index, is_swept) = (process.view.applied_index(), process.is_swept());
        Some(process.server.as_ref()?.memory(index, is_swept, is_swept && !process.apply.compacts()))
    }

    pub(crate) fn is_swept(&self) -> bool {
        self.process.as_ref().is_some_and(Process::is_swept)
    }

    pub(crate) fn tenants(&self) -> Arc<Tenants> {
        self.process.as_ref().map_or_else(Arc::default, |process| process.tenants.clone())
    }

    /// The whole tree of the v2 API as it is now, and the index that this member has applied.
    pub(crate) fn v2_tree(&self) -> Option<(u64, Found)> {
        let applier = self.process.as_ref()?.apply.applier();
        match applier.v2_tree().try_ask(Question::Get { path: b"/".to_vec() }) {
            Ok(Ok(Answer::Found(found))) => Some((applier.applied(), found)),
            _ => unreachable!("the tree has a root, and no other thread"),
        }
    }

    /// The store of a received snapshot, between its installation and its first entry.
    pub(crate) fn received_view(&self) -> Option<Arc<View>> {
        match self.process.as_ref()?.to_apply.messages.back()? {
            ToApply::Installed(store) => Some(store.view()),
            _ => None,
        }
    }

    /// A commit that has failed may be durable all the same, and does not report the damage that it has met.
    pub(crate) fn note_failed_commit(&mut self) {
        self.may_have_left_rows = true;
    }

    pub(crate) fn may_have_left_rows(&self) -> bool {
        self.may_have_left_rows
    }

    /// What an idle member should have finished or given back.
    pub(crate) fn leftover(&self, may_keep_snapshot: bool) -> Option<&'static str> {
        let process = self.process.as_ref()?;
        // The empty file that records a failed fsync stays until the next start.
        let is_temporary =
            |path: &String| snapshot::is_unfinished(path) && !path.ends_with(".suspect") || path.ends_with(".defrag");
        let keeps_view = (0..=process.view.applied_index()).any(|index| process.snapshots.view(index).is_some());
        let leftovers = [
            (process.apply.compacts(), "a compaction that does not end"),
            (process.open_defragmentations > 0, "a defragmentation without an answer"),
            (keeps_view && !may_keep_snapshot, "a snapshot for its followers"),
            (process.snapshots.wanted() != Some(Revision::default()), "an unfinished snapshot transfer"),
            (self.disk.files().iter().any(is_temporary), "a temporary copy of a store"),
        ];
        leftovers.into_iter().find(|(is_left, _)| *is_left).map(|(_, what)| what)
    }

    /// Describes each part of the state that a start derives from the store. Without `with_rows`, only the parts
    /// that compacted rows cannot change.
    pub(crate) fn derived_state(&mut self, with_rows: bool) -> Result<Vec<String>, Error> {
        let Some(process) = &mut self.process else { return Ok(vec!["no process".to_owned()]) };
        let (view, auth, members) = (&process.view, &process.auth, process.apply.applier().membership());
        let tenants = process.tenants.all().map(|tenant| (&tenant.settings, tenant.used()));
        let mut parts = vec![
            format!("entry {} of term {}", view.applied_index(), view.term()),
            format!("revisions {} to {}", view.compact_rev(), view.rev()),
            format!("members {:?}", Vec::from_iter(members.members())),
            format!("removed members {:?}", Vec::from_iter(members.removed())),
            format!("alarms {:?}", process.alarms),
            format!("{auth:?}"),
        ];
        parts.extend(auth.users().map(|name| format!("user {name}: {:?}", auth.user(name))));
        parts.extend(auth.roles().map(|name| format!("role {name}: {:?}", auth.role(name))));
        if !with_rows {
            return Ok(parts);
        }
        parts.extend([
            format!("hash {:08x}", view.hash()?),
            format!("{} keys, {} of them live", view.key_count(), view.live_key_count()),
            format!("{} bytes in use, {} packed", view.size_in_use_bytes(), view.packed_size_bytes()),
            format!("tenants {:?}", Vec::from_iter(tenants)),
        ]);
        for (key, _) in view.bucket_scan(Bucket::Lease)? {
            let lease = i64::from_be_bytes(key.try_into().expect("the key of a lease is its id"));
            parts.push(format!("lease {lease}: {:?}", process.keys_of(lease)));
        }
        Ok(parts)
    }
}

impl Process {
    /// A sweep always has its next step in the queue of apply, unless the installation of a snapshot holds it back.
    fn is_swept(&self) -> bool {
        self.to_apply.due == 0 && !self.to_backend.iter().any(|message| matches!(message, ToBackend::Install(_)))
    }

    pub(super) fn note_attached(&mut self, changes: &[Change]) {
        for kv in changes.iter().flat_map(|change| &change.events) {
            match kv.lease {
                0 => self.attached.remove(&kv.key),
                lease => self.attached.insert(kv.key.clone(), (kv.mod_revision, lease)),
            };
        }
    }

    /// Compares the table of leases with the newest puts. Most keys are overwritten before a revocation would show a
    /// difference.
    pub(super) fn check_attached(&mut self) {
        while self.is_swept()
            && let Some((key, (revision, lease))) = self.attached.pop_first()
        {
            let located = self.view.locate(&key, b"", 0, 1);
            let is_newest = located.is_ok_and(|(rows, _)| rows.iter().any(|row| row.main == revision));
            assert!(!is_newest || self.keys_of(lease).contains(&key), "lease {lease} lacks its key {key:?}");
        }
    }

    /// A restart would hide a request that was forgotten.
    pub(super) fn check_defragmentations(&self) {
        let may_wait = !self.to_apply.messages.is_empty() || !self.to_backend.is_empty() || self.log_durable.is_some();
        let goes_on = may_wait || self.backend.backend().is_defragmenting();
        assert!(goes_on || self.open_defragmentations == 0, "a requested defragmentation runs, or waits for a stage");
    }

    fn keys_of(&mut self, lease: i64) -> Vec<Bytes> {
        match self.apply.applier_mut().step([Input::LeaseKeys { id: 0, lease, max_keys: usize::MAX }]).pop() {
            Some(Effect::Reply(Reply { result: Ok(Response::LeaseKeys(keys)), .. })) => keys,
            _ => Vec::new(),
        }
    }
}
