//! Reads old states and past changes from an archive.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::archive::catalog::{Contents, Plan, Target};
use lockstep_core::member::archive::format::{Header, Kind as ObjectKind, Segment};
use lockstep_core::member::archive::replay::{self, Base, Machine};
use lockstep_core::member::auth::Identity;
use lockstep_core::member::moments::Moment;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Read, Revision};
use lockstep_core::ports::bucket::{self, Bucket, Listed, Object};
use lockstep_host::archive::Archive;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::Entry;
use prost::Message;
use url::Url;

use super::commands::{absolute, archive_access, word};
use super::past::{self, Written};
use crate::Failure;
use crate::commands::archive;
use crate::commands::snapshot::{failed, path_of};
use crate::flags::Flags;
use crate::offline::archive::{Error, Event, contents, plan, rebuild_temporarily};
use crate::offline::interrupt::{self, Deferred};
use crate::offline::replay::{self as store, Replay};
use crate::progress::Stages;

pub(crate) struct Archived {
    bucket: Archive,
    pub timelines: Vec<Contents>,
    /// The timeline of `--timeline`.
    pub named: Option<u64>,
    /// The URL and the flags for access, as a part of a command.
    pub words: String,
}

/// A bucket that keeps the moments of the log object that was read last.
struct Dated<'a> {
    bucket: &'a dyn Bucket,
    moments: RefCell<Vec<Moment>>,
}

/// A store that passes on each change that the log makes to it.
struct Observed<'a> {
    store: Replay,
    next: Revision,
    moments: &'a RefCell<Vec<Moment>>,
    take: &'a mut dyn FnMut(Written),
}

impl Archived {
    /// `place` is a URL or a directory.
    pub(super) fn open(flags: &Flags, place: &[u8]) -> Result<Archived, Failure> {
        if path_of(place).join("member").is_dir() {
            let advice = "start its member, or restore it with `snapshot restore`";
            return Err(failed(format!("{} is a data directory, and no archive: {advice}", word(place))));
        }
        let directory = Url::from_file_path(path_of(&absolute(place))).ok().filter(|_| path_of(place).is_dir());
        let url = directory.as_ref().map_or(place, |url| url.as_str().as_bytes());
        let (bucket, named) = (archive::open(flags, url)?, archive::timeline(flags));
        let timelines = contents(&bucket, named).map_err(failed)?;
        Ok(Archived { bucket, timelines, named, words: word(url) + &archive_access(flags) })
    }

    pub(super) fn plan(&self, timeline: Option<u64>, target: Target) -> Result<Plan, Failure> {
        plan(&self.bucket, &self.timelines, timeline, target).map_err(failed)
    }

    pub(super) fn bucket(&self) -> &dyn Bucket {
        &self.bucket
    }

    /// The timelines with this cluster ID, the newest first.
    pub(super) fn of_cluster(&self, id: u64) -> impl Iterator<Item = &Contents> {
        self.timelines.iter().rev().filter(move |one| one.timeline.cluster_id == id)
    }

    pub(super) fn rebuild(&self, plan: &Plan, stages: &mut Stages) -> Result<Replay, Failure> {
        let _signals = Deferred::begin();
        rebuild_temporarily(&self.bucket, plan, &std::env::temp_dir(), &mut |event| archive::show(stages, event), Ok)
            .map_err(failed)
    }

    /// Like [`Archived::rebuild`], but begins no later than at the revision `since` if the plan allows that. `take`
    /// gets the changes in the snapshot, which have no times and users, and then those in the log. Before
    /// those, it gets what `begin` returns for the snapshot.
    pub(super) fn walk(
        &self,
        plan: &Plan,
        since: i64,
        begin: &dyn Fn(&View) -> Result<Option<Written>, Error>,
        stages: &mut Stages,
        take: &mut dyn FnMut(Written),
    ) -> Result<Replay, Failure> {
        let snapshot = *plan.snapshots.iter().rfind(|one| one.moment.revision <= since).unwrap_or(&plan.snapshots[0]);
        let (first, last) = (snapshot.moment.index, plan.last_index);
        let stages = RefCell::new(stages);
        let show = |event: Event<'_>| archive::show(&mut stages.borrow_mut(), event);
        let follow = |store: Replay| {
            begin(&store.applier.view())?.into_iter().for_each(&mut *take);
            let bucket = Dated { bucket: &self.bucket, moments: RefCell::default() };
            let mut observed = Observed { store, next: Revision::default(), moments: &bucket.moments, take };
            observed.pass_on(i64::MAX, None)?;
            let mut report = |index: u64| show(Event::Applying { entries: index.min(last) - first, of: last - first });
            replay::apply(&bucket, plan, Base::open(&bucket, plan.timeline, snapshot)?, &mut observed, &mut report)?;
            Ok(observed.store)
        };
        let start = Plan { snapshots: vec![snapshot], last_index: first, revision: None, timeline: plan.timeline };
        let _signals = Deferred::begin();
        rebuild_temporarily(&self.bucket, &start, &std::env::temp_dir(), &mut &show, follow).map_err(failed)
    }
}

impl Observed<'_> {
    /// `user` has made the changes after the revision `before`.
    fn pass_on(&mut self, before: i64, user: Option<Arc<str>>) -> Result<(), store::Error> {
        let (view, moments) = (self.store.applier.view(), self.moments.borrow());
        Ok(past::rows(&view, &mut self.next, &mut |change| {
            let revision = change.kv.mod_revision;
            let moment = moments.get(moments.partition_point(|moment| moment.revision < revision));
            let (unix_ms, user) = (moment.map(|moment| moment.unix_ms), user.clone().filter(|_| revision > before));
            (self.take)(Written { unix_ms, user, ..change });
        })?)
    }
}

impl Machine for Observed<'_> {
    type Error = Error;

    fn revision(&self) -> i64 {
        self.store.applier.view().rev()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        interrupt::check().map_err(|error| Error::Refused(error.to_string()))?;
        let entries = Vec::from_iter(entries.into_iter().map(|entry| {
            let request = InternalRaftRequest::decode(entry.data()).unwrap_or_default();
            (entry, request.compaction.is_some(), user_of(request))
        }));
        // Changes must be passed on before a compaction removes them.
        for some in entries.chunk_by(|(_, _, user), (_, compacts, next)| user == next && !compacts) {
            let before = self.revision();
            self.store.follow(some.iter().map(|(entry, ..)| entry.clone()).collect())?;
            self.pass_on(before, some[0].2.as_deref().map(Arc::from))?;
        }
        Ok(())
    }
}

impl Bucket for Dated<'_> {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, bucket::Error> {
        self.bucket.list(folder, after, limit)
    }

    fn header(&self, name: &str) -> Result<Bytes, bucket::Error> {
        self.bucket.header(name)
    }

    fn get(&self, name: &str) -> Result<Object, bucket::Error> {
        self.bucket.get(name)
    }

    fn get_all<'a>(&'a self, names: Vec<String>) -> Box<dyn Iterator<Item = Result<Object, bucket::Error>> + 'a> {
        Box::new(self.bucket.get_all(names).inspect(|object| {
            self.moments.replace(object.as_ref().ok().and_then(moments_in).unwrap_or_default());
        }))
    }

    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), bucket::Error> {
        self.bucket.create(name, header, body)
    }

    fn delete(&self, names: &[String]) -> Result<(), bucket::Error> {
        self.bucket.delete(names)
    }
}

/// A member revokes expired leases in the name of `root`, which would mislead.
fn user_of(request: InternalRaftRequest) -> Option<String> {
    let header = request.header?;
    let is_member = (&*header.username, header.auth_revision) == (Identity::MEMBER.user, Identity::MEMBER.revision);
    let is_expiry = is_member && request.lease_revoke.is_some();
    Some(header.username).filter(|user| !user.is_empty() && !is_expiry)
}

/// The replay reports a damaged object.
fn moments_in(object: &Object) -> Option<Vec<Moment>> {
    let ObjectKind::Log { first, .. } = Header::decode("", &object.header).ok()?.kind else { return None };
    Some(Segment::decode(first, object.body.clone()?).ok()?.moments)
}
