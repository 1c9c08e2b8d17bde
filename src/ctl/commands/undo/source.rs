//! Finds the state to return to: in the cluster's history, in an archive, or in a snapshot.

use lockstep_core::member::archive::catalog::{Contents, Plan, Target};
use lockstep_core::mvcc::Bucket;
use lockstep_core::mvcc::read::Read;
use lockstep_host::text::time;

use super::archived::Archived;
use super::commands::{absolute, word};
use super::kubernetes::deletion::{DeletionSearch, LaterWrites};
use super::selection::Selection;
use super::states::{self, State};
use super::{clocks, reader, shown};
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::replay::Replay;
use crate::progress::Stages;
use crate::{Failure, code, say_error};

pub(super) const OTHER_HISTORY: Flag =
    flag("allow-other-history", Kind::Bool, "false", "take the state in --source even if this cluster never had it");

/// The places that the flags name.
pub(super) struct Sources<'a> {
    client: &'a Client,
    flags: &'a Flags,
    selection: &'a Selection,
    /// The flag that names the old state, and its value, which is empty without one.
    from: (&'static str, &'a [u8]),
    cluster_id: u64,
    member_ids: Vec<u64>,
}

pub(super) struct Old {
    pub revision: i64,
    /// The store of an archive or a snapshot. `None` for the cluster's own history.
    store: Option<Replay>,
    /// The flags that name exactly this state.
    pub flags: String,
    /// Whether the user has asked for a state of this very cluster, and not for that of an archive or a snapshot.
    pub must_be_own: bool,
    /// The timeline of an archive that the state is from.
    timeline: Option<u64>,
    /// Whether no moment was named, and this is the one before a deletion.
    pub is_before_deletion: bool,
    /// Whether the object of that deletion has returned already.
    pub is_back: bool,
}

impl Old {
    pub(super) fn state<'a>(&self, client: &'a Client) -> State<'a> {
        match &self.store {
            Some(store) => State::Store(store.applier.view(), self.revision),
            None => State::Cluster(client, self.revision),
        }
    }
}

impl<'a> Sources<'a> {
    pub(super) fn new(client: &'a Client, flags: &'a Flags, selection: &'a Selection) -> Result<Sources<'a>, Failure> {
        let name = reader::given(flags, "from")?.unwrap_or("from");
        let from = (name, flags.bytes(name));
        let has_source = !from.1.is_empty() || flags.changed("archive-url");
        let list = if has_source { client.member_list(false)? } else { Default::default() };
        let member_ids = list.members.iter().map(|member| member.id).collect();
        Ok(Sources {
            client,
            flags,
            selection,
            from,
            cluster_id: list.header.unwrap_or_default().cluster_id,
            member_ids,
        })
    }

    pub(super) fn archive(&self) -> Result<Option<Archived>, Failure> {
        let name = match (self.is_from_archive(), self.flags.changed("archive-url")) {
            (true, true) => return Err(Failure::new(code::BAD_ARGS, "give one archive: --source, or --archive-url")),
            (true, false) => self.from.0,
            (false, true) => "archive-url",
            (false, false) => return Ok(None),
        };
        Archived::open(self.flags, self.flags.bytes(name)).map(Some)
    }

    pub(super) fn old(&self, archive: Option<&Archived>, target: Target, stages: &mut Stages) -> Result<Old, Failure> {
        let refuse = |text: &str| Err(Failure::new(code::BAD_ARGS, text));
        let is_snapshot = !self.from.1.is_empty() && !self.is_from_archive();
        match (target, archive) {
            (Target::Newest, _) if is_snapshot => self.in_snapshot(archive, None, stages),
            (Target::Revision(revision), _) if is_snapshot => self.in_snapshot(archive, Some(revision), stages),
            (Target::Time { .. }, _) if is_snapshot => {
                refuse("a snapshot has no times: give --to-revision, or neither flag")
            }
            (Target::Newest, _) => self.before_deletion(archive, stages),
            (_, Some(archive)) if self.is_from_archive() => self.in_archive(archive, target, stages),
            (Target::Time { .. }, Some(archive)) => self.in_archive(archive, target, stages),
            (Target::Index(_), _) => refuse("--to-index needs an archive in --source"),
            (Target::Revision(revision), _) => self.own(archive, revision, stages),
            (Target::Time { unix_ms }, None) => {
                let advised = |why| {
                    failed(format!("{why}. Give a revision as --to-revision, or use `undo --source` with an archive"))
                };
                self.own(None, self.revision_at(unix_ms).map_err(advised)?, stages)
            }
        }
    }

    /// The writes between the old state and the plan.
    pub(super) fn later<'b>(&'b self, archive: Option<&'b Archived>, old: &Old, until: i64) -> LaterWrites<'b> {
        LaterWrites { client: self.client, archive: archive.zip(old.timeline), since: Some(old.revision), until }
    }

    /// The state before the last deletion of the one object, namespace or definition that is named.
    fn before_deletion(&self, archive: Option<&Archived>, stages: &mut Stages) -> Result<Old, Failure> {
        const NEEDS_MOMENT: &str = "undo needs --to-revision or --to-time";
        let scope = &self.selection.kubernetes;
        let mut named = scope.containers();
        named.extend(self.selection.key.clone().filter(|key| scope.locate(key).is_some()));
        let key = match &named[..] {
            [key] => key,
            [] => return Err(Failure::new(code::BAD_ARGS, NEEDS_MOMENT)),
            _ => return Err(Failure::new(code::BAD_ARGS, format!("{NEEDS_MOMENT}, or one deletion at a time"))),
        };
        let own = archive.and_then(|archive| archive.of_cluster(self.cluster_id).next()).map(|it| it.timeline.number);
        let timeline = archive.and_then(|archive| archive.named).or(own);
        let asks_cluster = !self.is_from_archive() || (own.is_some() && timeline == own);
        let in_cluster =
            if asks_cluster { DeletionSearch::in_cluster(self.client, key)? } else { DeletionSearch::default() };
        let (newest, search) = match archive.filter(|_| in_cluster.found.is_none()) {
            Some(archive) => {
                let newest = archive.plan(timeline, Target::Newest)?;
                let search = DeletionSearch::in_archive(archive, &newest, key, stages)?;
                (Some((archive, newest.timeline.number)), search)
            }
            None => (None, in_cluster),
        };
        let Some((revision, value)) = search.found else {
            let (place, advice) = match archive {
                Some(_) => ("the archive has", "--timeline, or a snapshot with --source"),
                None => ("the history since the last compaction has", "the archive, or a snapshot, with --source"),
            };
            return Err(failed(format!("{place} no deletion of {}. Check the name; or give {advice}", shown(key))));
        };
        // Its deletion may have begun, and taken much along, long before its key went. Secrets seldom have finalizers.
        let hides_start = value.is_opaque() && scope.locate(key).is_some_and(|key| key.object.resource != b"secrets");
        if hides_start || value.is_foreign() {
            let text = format!("{} is {}, so {NEEDS_MOMENT}; `history` shows its writes", shown(key), value.summary());
            return Err(Failure::new(code::BAD_ARGS, text));
        }
        if let Some(earlier) = search.earlier {
            stages.clear();
            say_error(&format!(
                "This is its last deletion. For the one before, give --only-missing --to-revision {earlier}."
            ));
        }
        let now = State::Cluster(self.client, 0).value(key)?.map(|now| scope.read(key, &now));
        let uids = [Some(&value), now.as_ref().filter(|now| !now.is_terminating())];
        let [then, now] = uids.map(|it| Some(&it?.object()?.metadata.uid));
        let old = match newest {
            Some((archive, it)) => self.rebuilt(archive, &archive.plan(Some(it), Target::Revision(revision))?, stages),
            None => self.own(archive, revision, stages),
        };
        Ok(Old { is_before_deletion: true, is_back: then.is_some() && then == now, ..old? })
    }

    /// The state that the plan was made for. `None` if it is compacted and not archived. A failure to read it is no
    /// sign of that.
    pub(super) fn planned(
        &self,
        archive: Option<&Archived>,
        revision: i64,
        stages: &mut Stages,
    ) -> Result<Option<Old>, Failure> {
        let may_have = |one: &Contents| {
            one.damage.is_some()
                || one.stretches.iter().any(|it| (it.from().revision..=it.to.revision).contains(&revision))
        };
        let is_archived = archive.and_then(|archive| self.timeline_of(archive, revision)).is_some_and(may_have);
        if !is_archived && states::is_compacted(self.client, self.selection, revision)? {
            return Ok(None);
        }
        self.own(archive, revision, stages).map(Some).map_err(|failure| {
            let (advice, why) =
                ("Try again, or make a new plan without --planned-at", failure.message.unwrap_or_default());
            failed(format!("revision {revision}, at which the plan was made, cannot be read. {advice}: {why}"))
        })
    }

    /// A revision of this cluster: from its history, or else from its own timeline.
    fn own(&self, archive: Option<&Archived>, revision: i64, stages: &mut Stages) -> Result<Old, Failure> {
        let store = match (states::is_compacted(self.client, self.selection, revision)?, archive) {
            (false, _) => None,
            (true, None) => return Err(states::compacted(revision)),
            (true, Some(archive)) => {
                let number = self.timeline_of(archive, revision).map(|one| one.timeline.number).ok_or_else(|| {
                    let advice = "`--source URL --timeline N` reads another one";
                    failed(format!("revision {revision} is compacted, and in no timeline of this cluster; {advice}"))
                })?;
                Some(archive.rebuild(&archive.plan(Some(number), Target::Revision(revision))?, stages)?)
            }
        };
        let flags = format!("{}--to-revision {revision}", self.fallback(archive));
        let timeline = archive.and_then(|archive| self.timeline_of(archive, revision)).map(|one| one.timeline.number);
        Ok(Old { revision, store, flags, must_be_own: true, timeline, is_before_deletion: false, is_back: false })
    }

    /// The flags with which a command finds this cluster's revisions after a compaction, and a blank. May be empty.
    pub(super) fn fallback(&self, archive: Option<&Archived>) -> String {
        let own = archive.filter(|archive| archive.of_cluster(self.cluster_id).next().is_some());
        own.map_or_else(String::new, |archive| format!("--archive-url {} ", archive.words))
    }

    /// Refuses a state that this cluster has never had, unless the flags ask for one.
    pub(super) fn check_foreign(&self, why: &str, must_be_own: bool) -> Result<(), Failure> {
        if !must_be_own && self.flags.bool(OTHER_HISTORY.name) {
            return Ok(());
        }
        let source = if must_be_own { "--source instead of --archive-url, and " } else { "" };
        let flag = OTHER_HISTORY.name;
        Err(failed(format!("{why}. If you want that state, as after a restore of this cluster, give {source}--{flag}")))
    }

    /// An older timeline may have used the revisions of a newer one for other writes.
    fn timeline_of<'b>(&self, archive: &'b Archived, revision: i64) -> Option<&'b Contents> {
        let start = |one: &Contents| one.stretches.first().map_or(one.newest, |stretch| stretch.from());
        archive.of_cluster(self.cluster_id).find(|one| start(one).revision <= revision)
    }

    fn is_from_archive(&self) -> bool {
        reader::is_archive(self.from.1)
    }

    fn revision_at(&self, unix_ms: u64) -> Result<i64, clocks::Unknown> {
        clocks::revision_at(self.client, unix_ms, time::is_relative(&self.flags.text("to-time")))
    }

    /// The running cluster is asked first for a time: an archive lags, and has the times of one clock only.
    fn in_archive(&self, archive: &Archived, target: Target, stages: &mut Stages) -> Result<Old, Failure> {
        let newest = archive.of_cluster(self.cluster_id).next();
        let is_own = !self.is_from_archive()
            || newest.is_some_and(|one| archive.named.is_none_or(|named| named == one.timeline.number));
        let plan = || archive.plan(archive.named, target);
        let (true, Target::Time { unix_ms }) = (is_own, target) else { return self.rebuilt(archive, &plan()?, stages) };
        match self.revision_at(unix_ms) {
            Ok(revision) => self.own(Some(archive), revision, stages),
            // The archive's times may be those of the same clock.
            Err(why) if why.is_ambiguous => Err(failed(format!("{why}. Give a revision"))),
            Err(why) => {
                let plan = plan().inspect_err(|_| say_error(&format!("The cluster cannot help: {why}.")))?;
                self.rebuilt(archive, &plan, stages)
            }
        }
    }

    fn rebuilt(&self, archive: &Archived, plan: &Plan, stages: &mut Stages) -> Result<Old, Failure> {
        let (theirs, ours) = (plan.timeline.cluster_id, self.cluster_id);
        let must_be_own = !self.is_from_archive();
        if theirs != ours {
            self.check_foreign(&format!("the old state is of cluster {theirs:x}, and this is {ours:x}"), must_be_own)?;
        }
        let store = archive.rebuild(plan, stages)?;
        let (timeline, index, revision) = (plan.timeline.number, store.applier.applied(), store.applier.view().rev());
        // A cluster that is built anew with the same flags has the same ID.
        if must_be_own && self.timeline_of(archive, revision).is_some_and(|own| own.timeline.number != timeline) {
            return Err(failed(format!(
                "the old state is of timeline {timeline}, and this cluster has used revision {revision} for other \
                 writes since. `--source URL --timeline {timeline} --allow-other-history` instead of --archive-url \
                 takes it anyway"
            )));
        }
        let flags = format!("--source {} --timeline {timeline} --to-index {index}", archive.words);
        Ok(Old {
            revision,
            store: Some(store),
            flags,
            must_be_own,
            timeline: Some(timeline),
            is_before_deletion: false,
            is_back: false,
        })
    }

    fn in_snapshot(
        &self,
        archive: Option<&Archived>,
        revision: Option<i64>,
        stages: &mut Stages,
    ) -> Result<Old, Failure> {
        let (name, from) = self.from;
        let broken = |why| failed(format!("--{name} {} is not an intact file of `snapshot save` ({why})", word(from)));
        let store = reader::load(name, from, |snapshot| snapshot.verify(false).map_err(broken), stages)?;
        let view = store.applier.view();
        let revision = reader::revision_in(&view, revision)?;
        // A snapshot has no cluster ID.
        let members = view.bucket_scan(Bucket::Members).map_err(failed)?;
        let is_listed = |id: &u64| members.iter().any(|(key, _)| key[..] == *format!("{id:x}").as_bytes());
        if !members.is_empty() && !self.member_ids.iter().any(is_listed) {
            self.check_foreign("by its members, the snapshot is of another cluster", false)?;
        }
        let flags = format!("--source {} {}--to-revision {revision}", word(&absolute(from)), self.fallback(archive));
        Ok(Old {
            revision,
            store: Some(store),
            flags,
            must_be_own: false,
            timeline: None,
            is_before_deletion: false,
            is_back: false,
        })
    }
}
