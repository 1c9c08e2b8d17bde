//! One start of a member: examines its directory, and turns the rows of the table into steps for the host.
//!
//! The host calls [`Start::step`], carries the step out, reports the result, and asks again.

use std::io;

use super::evidence::{Boot, Cloned, Cluster, Entry, Evidence, Force, Log, Marker};
use super::force::{Bid, Sighting, Survivor};
use super::peers::{self, LogEnd, Reply};
use super::table::{self, Advice, Reason, Row, State};
use crate::member::boot::{self, STORE_PATH};
use crate::member::membership::{Member, Membership};
use crate::member::repair::boot_repair::{Setup, Symptom};
use crate::member::repair::files::{Damage, Files};
use crate::member::repair::{Part, WANTED_BACK, with_doctor};
use crate::wal::Wal;

/// The pause before an unsettled cluster is surveyed again.
const SURVEY_PAUSE_MS: u64 = 250;
/// A peer that has a leader in so many surveys has no dead one.
const LEADER_SURVEYS: u64 = 20;

const IGNORED_FORCE: &str = "ignored --force-new-cluster, which is left over: this member has run with it in a cluster \
                             of several. Remove the flag. To force a cluster again, first start once without it";
const UNSETTLED: &str = "waiting for a peer that has a leader, or is being forced too";
const RIVAL: &str = "another survivor of this cluster was forced too, and this member would be a second cluster beside \
                     the recovered one: remove --force-new-cluster and add this member again on an empty directory, or \
                     stop the other one for good";
const BESIDE_MAJORITY: &str = "--force-new-cluster would stop its voters and lose their later writes, although this \
                               member's cluster has a quorum: remove --force-new-cluster, or stop all other members \
                               first";
const BEHIND_PEER: &str = "--force-new-cluster would lose writes, because a running peer has a longer log: use \
                           `lockstepctl cluster recover`, which chooses the newest, or stop all other members first";
const ELSEWHERE: &str = "--force-new-cluster may be left over: this member has run with it at another peer URL, and a \
                         majority of its cluster runs. To move the member, remove --force-new-cluster. If this is a \
                         copy that shall be a cluster of its own, start its original, or delete member/peers.json";
const UNUSED_LOG: &str = "--wal-dir is empty, but member/wal has a log, as when a store is restored without --wal-dir";
const MOVE_OR_EMPTY: &str = "a new member needs an empty directory; to move a member, give it the new peer URL with \
                             `lockstepctl member update`, stop it, and copy its directory anew";

#[derive(Clone, Debug)]
pub struct Start {
    setup: Setup,
    evidence: Evidence,
    /// The content of `member/damage.json`.
    damage: Option<Damage>,
    /// The text of the marker, or of the boot's error.
    detail: String,
    symptom: Symptom,
    survivor: Option<Survivor>,
    surveys: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Call [`Start::tidy`].
    Tidy,
    /// Pause, find out what runs at each of these URLs, and call [`Start::hear_cluster`]. From now until the member
    /// runs, tell [`Start::bid`] at the peer ports.
    Survey {
        urls: Vec<String>,
        pause_ms: u64,
    },
    /// Ask for the [`LogEnd`] at each of these URLs, and call [`Start::hear_ends`]. Meanwhile, tell the own one. With a
    /// reason to wait, pause first.
    Compare {
        urls: Vec<String>,
        wait: Option<String>,
    },
    /// Run a [`BootRepair`](crate::member::repair::boot_repair::BootRepair). Then call [`Start::end_repair`], also if
    /// it has failed.
    Repair {
        part: Part,
        symptom: Symptom,
        reason: String,
    },
    /// Find the IDs of this member and its cluster, and boot with them. `owner` is the member of an empty log.
    Join {
        owner: Option<u64>,
    },
    /// Boot without any IDs or initial members. After each boot, call [`Start::booted`] or [`Start::failed`].
    Boot {
        forces: bool,
    },
    /// Run the booted member. The text says why it is a second cluster.
    Run {
        doubt: Option<String>,
    },
    Refuse(String),
    /// Exit as a member that a recovery has left out.
    StayOut,
}

impl Start {
    /// Changes nothing in the directory.
    pub fn examine(setup: Setup, force: Force) -> Start {
        let Setup { flags, files, applicant, .. } = &setup;
        let log = match Wal::exists(&*files.wal_disk, &files.wal_dir) {
            Ok(false) if files.peers().is_some_and(|noted| !noted.is_aside) => Log::Lost,
            Ok(false) => Log::Absent,
            // The boot explains a directory that cannot be read.
            Ok(true) | Err(_) => Log::Present,
        };
        let (mut marker, detail, damage) = read_markers(files);
        // A restore that is copied over a directory leaves the markers of the former files. The boot deletes them.
        let is_restored = (marker != Marker::None || force != Force::Off) && files.is_unbooted_restore();
        if is_restored && marker != Marker::PuttingAside {
            marker = Marker::None;
        }
        let survivor = Survivor::examine(&setup, force, marker, is_restored);
        let knows_entry = damage.as_ref().is_some_and(|damage| damage.lacks.is_some());
        let evidence = Evidence {
            flags: *flags,
            force,
            is_replica: applicant.is_replica,
            is_wanted_back: applicant.is_wanted,
            log,
            has_store: files.disk.exists(STORE_PATH).unwrap_or(true),
            has_unused_log: files.has_unused_log(),
            marker,
            has_helpers: (marker != Marker::None || log == Log::Lost) && setup.has_helpers(),
            cluster: if survivor.is_some() && force != Force::Ordered { Cluster::Unasked } else { Cluster::Lost },
            entry: if knows_entry { Entry::Unasked } else { Entry::Kept },
            boot: Boot::Untried,
        };
        Start { setup, evidence, damage, detail, symptom: Symptom::BootFails, survivor, surveys: 0 }
    }

    /// Call this once for each process, even if the member does not get to run. Without the flag, it notes that the
    /// next `--force-new-cluster` is meant. If that fails, the flag only stays spent.
    pub fn note_flags(&self) {
        if self.evidence.force == Force::Off {
            let _ = self.setup.files.forget_force_flag();
        }
    }

    pub fn bid(&self) -> Option<Bid> {
        self.survivor.as_ref().map(|survivor| survivor.bid)
    }

    pub fn row(&self) -> &'static Row {
        table::decide(&self.evidence)
    }

    /// The text of the marker, or of the boot's error.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    pub fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    pub fn step(&self) -> Step {
        let Row { state, reason, .. } = *self.row();
        let files = &self.setup.files;
        let urls = || files.peers().unwrap_or_default().peer_urls;
        match state {
            State::Tidying => Step::Tidy,
            State::Asking if reason == Reason::Force => Step::Survey {
                urls: self.survivor.iter().flat_map(Survivor::urls).collect(),
                pause_ms: if self.surveys == 0 { 0 } else { SURVEY_PAUSE_MS },
            },
            State::Asking => Step::Compare { urls: urls(), wait: None },
            State::Waiting => Step::Compare { urls: urls(), wait: Some(self.text(reason)) },
            State::Repairing => {
                let (part, symptom) = match (reason, self.evidence.marker, self.evidence.boot) {
                    (Reason::DamageMarker, Marker::Damaged(part), _) => (part, Symptom::Noted),
                    (Reason::Damage, _, Boot::Damaged(part)) => (part, self.symptom),
                    (Reason::LogLost, ..) => (Part::Log, Symptom::BootFails),
                    _ => (Part::Log, Symptom::OldCopy),
                };
                Step::Repair { part, symptom, reason: self.text(reason) }
            }
            State::Joining => {
                Step::Join { owner: Wal::owner(&*files.wal_disk, &files.wal_dir).ok().map(|owner| owner.member_id) }
            }
            State::Booting => Step::Boot { forces: self.evidence.forces() },
            State::Running => Step::Run { doubt: (reason == Reason::SecondCluster).then(|| self.text(reason)) },
            State::Refused(Advice::RemoveForce) => Step::Refuse(self.text(reason)),
            State::Refused(_) => Step::Refuse(with_doctor(self.text(reason))),
            State::Excluded(_) => Step::StayOut,
        }
    }

    pub fn tidy(&mut self) -> io::Result<()> {
        match self.row().reason {
            Reason::PuttingAside => self.setup.files.finish_putting_aside()?,
            _ => self.setup.files.forget_damage()?,
        }
        self.examine_again();
        Ok(())
    }

    /// Returns a warning for the operator.
    pub fn hear_cluster(&mut self, sightings: &[Sighting]) -> Option<&'static str> {
        self.surveys += 1;
        let find = |survivor: &Survivor| survivor.find_cluster(sightings, self.surveys >= LEADER_SURVEYS);
        self.evidence.cluster = self.survivor.as_ref().map_or(Cluster::Lost, find);
        if let Some(survivor) = self.survivor.as_mut().filter(|_| self.evidence.cluster == Cluster::Lost) {
            // Rivals disregard a spent bid, but this force takes effect.
            survivor.bid.is_spent = false;
        }
        match self.evidence.cluster {
            Cluster::Spent => Some(IGNORED_FORCE),
            Cluster::Unsettled if self.surveys == 1 => Some(UNSETTLED),
            _ => None,
        }
    }

    /// `own` is [`LogEnd::of_files`].
    pub fn hear_ends(&mut self, own: Option<LogEnd>, replies: &[Reply]) {
        let known = own.zip(self.damage.as_ref().and_then(|damage| damage.lacks));
        self.evidence.entry = known.map_or(Entry::Kept, |(own, lacked)| peers::find_entry(own, lacked, replies));
    }

    /// A marker about damage is good for one repair: the files may still open.
    pub fn end_repair(&mut self) -> io::Result<()> {
        if matches!(self.evidence.marker, Marker::Damaged(_)) {
            self.setup.files.forget_damage()?;
        }
        self.examine_again();
        Ok(())
    }

    pub fn failed(&mut self, error: &boot::Error) {
        self.evidence.boot = match error {
            boot::Error::NotBootstrapped => Boot::Blank,
            boot::Error::Removed(_) => Boot::Removed,
            _ => Part::of(error).map_or(Boot::Failed, Boot::Damaged),
        };
        self.evidence.has_helpers =
            !matches!(self.evidence.boot, Boot::Blank | Boot::Failed) && self.setup.has_helpers();
        self.detail = error.to_string();
        self.symptom = Symptom::of(error);
    }

    /// Deletes the markers that a force has overruled, and notes where rivals could run.
    pub fn booted(&mut self) -> io::Result<()> {
        let (files, has_joined) = (&self.setup.files, self.row().state == State::Joining);
        self.evidence.boot = Boot::Sound;
        if !self.evidence.forces() {
            return Ok(());
        }
        let survivor = self.survivor.as_ref().filter(|_| !has_joined && self.evidence.cluster != Cluster::OfCopy);
        files.set_rivals(&Vec::from_iter(survivor.into_iter().flat_map(|it| it.peer_urls.clone())))?;
        files.forget_left_out().and_then(|()| files.forget_damage())
    }

    /// The booted member's entry, if the flags have neither its name nor its URLs. After `member update`, the URLs
    /// alone may differ. Call [`Start::hear_original`] if that member runs at the URLs of the entry.
    pub fn original<'a>(&self, member_id: u64, membership: &'a Membership) -> Option<&'a Member> {
        let is_other = |own: &&Member| own.name != self.setup.applicant.name && !self.is_advertised(own);
        membership.member(member_id).filter(is_other).filter(|_| !self.evidence.forces())
    }

    /// Two processes with one ID could vote twice, and acknowledge entries for each other. `known` are the members that
    /// the original lists, and `membership` is that of the copy.
    pub fn hear_original(&mut self, original: &Member, known: &[Member], membership: &Membership) {
        let kind = match known.iter().any(|member| member.id != original.id && self.is_advertised(member)) {
            true => Cloned::OverMember,
            false if membership.members().count() > 1 => Cloned::Elsewhere,
            false => Cloned::FromSingle,
        };
        self.evidence.boot = Boot::Cloned(kind);
        self.evidence.has_helpers = self.setup.has_helpers();
        let urls = original.peer_urls.join(",");
        self.detail = format!("--data-dir is a copy of member {:x}, which runs at {urls}", original.id);
    }

    fn is_advertised(&self, member: &Member) -> bool {
        self.setup.applicant.among([member]).is_some()
    }

    /// The files have changed. What the peers have said about the force still counts.
    fn examine_again(&mut self) {
        let Evidence { force, cluster, .. } = self.evidence;
        *self = Start::examine(self.setup.clone(), force);
        if cluster != Cluster::Unasked {
            self.evidence.cluster = cluster;
        }
    }

    fn text(&self, reason: Reason) -> String {
        let detail = &self.detail;
        match reason {
            Reason::Rival => RIVAL.to_owned(),
            Reason::ForceBesideMajority => BESIDE_MAJORITY.to_owned(),
            Reason::ForceBehindPeer => BEHIND_PEER.to_owned(),
            Reason::ForceElsewhere => ELSEWHERE.to_owned(),
            Reason::Diverged => format!("member/diverged.json keeps this member from starting: {detail}"),
            Reason::OldCopy => format!("this data directory is an old copy, and must not vote again ({detail})"),
            Reason::LogLost => boot::Error::LogMissing(self.setup.files.wal_dir.clone()).to_string(),
            Reason::UnusedLog => UNUSED_LOG.to_owned(),
            Reason::WantedBack => WANTED_BACK.to_owned(),
            Reason::Cloned if self.evidence.boot != Boot::Cloned(Cloned::OverMember) => {
                format!("{detail}: {MOVE_OR_EMPTY}")
            }
            _ => detail.clone(),
        }
    }
}

/// The strongest marker, its text, and the content of `member/damage.json` if that is the one.
fn read_markers(files: &Files) -> (Marker, String, Option<Damage>) {
    if files.is_putting_aside() {
        return (Marker::PuttingAside, String::new(), None);
    }
    if let Some(reason) = files.divergence() {
        return (Marker::Diverged, reason, None);
    }
    if files.is_left_out() {
        return (Marker::LeftOut, String::new(), None);
    }
    match files.damage() {
        Some(damage) if damage.forbids_boot() => (Marker::OldCopy, damage.reason.clone(), Some(damage)),
        Some(damage) if !damage.is_old_copy => (Marker::Damaged(damage.part), damage.reason.clone(), Some(damage)),
        _ => (Marker::None, String::new(), None),
    }
}
