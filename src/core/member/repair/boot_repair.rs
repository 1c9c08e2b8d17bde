//! The state machine of a member that cannot boot: whom it asks for what, how long it pauses, and when it gives up.
//!
//! The host begins with [`Input::Due`], carries out each [`Action`], and passes its result to [`BootRepair::step`]. In
//! one *round*, the member asks its peers one after the other, until one helps.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use super::files::Files;
use super::helper::{Declined, removed};
use super::rejoin::{Admission, Applicant, Blocker, Heard, Plan, Presence, Search, Verdict, awaits_quorum};
use super::store::{Fetcher, Question};
use super::{DOCTOR, Flags, Obstacle, Part};
use crate::member::boot;
use crate::member::membership::guard::Local;
use crate::ports::clock::Instant;
use crate::wal;

/// The time limit for each URL of an [`Action::Listen`].
pub const LISTEN_LIMIT_MS: u64 = 1_000;
const PAUSE_MS: u64 = 250;
/// The pause after a failed transfer doubles up to this.
const LONGEST_PAUSE_MS: u64 = 300_000;
/// A member whose flags name nobody else waits so long for the dials of members that were added later.
const CALLERS_MS: u64 = 3_000;
/// Any other member waits so long for them before it bootstraps.
const REDIAL_MS: u64 = 500;
/// Before it bootstraps, a member waits so long for a silent replica, which may be starting, too.
const REPLICAS_MS: u64 = 60_000;
/// A member whose store may still open waits only so long for another one.
const PATIENCE_MS: u64 = 30_000;
/// An old copy waits so long for a sponsor, before it asks again whether its peers have been rolled back, too.
const OLD_COPY_MS: u64 = 10_000;

/// What a process knows before its boot.
#[derive(Clone, Debug)]
pub struct Setup {
    pub flags: Flags,
    pub files: Files,
    /// Name, peer URLs, token and nonce. The other fields follow from the files.
    pub applicant: Applicant,
    /// The names and peer URLs of the other members in the flags.
    pub others: Vec<(String, Vec<String>)>,
}

/// How the damage was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// The last process has left a note. The files may still open.
    Noted,
    /// Likewise, but the files are sound, and must not vote.
    OldCopy,
    BootFails,
    /// The boot has put an empty store in the place of a missing one. That must not displace what is aside.
    NoStore,
}

pub struct BootRepair {
    setup: Setup,
    goal: Goal,
    search: Search,
    /// The IDs that the flags yield, if they make this an initial member.
    initial: Option<Local>,
    urls: BTreeSet<String>,
    round: Option<Round>,
    began: Option<Instant>,
    has_waited: bool,
    misses_replica: bool,
    /// The last survey has found a restored peer that waits for its first quorum.
    meets_restore: bool,
    /// The age at which a survey last ruled out a bootstrap.
    disagreed_ms: u64,
    blockers: BTreeMap<String, Blocker>,
}

/// What a member tells operators while it waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Waiting {
    pub kind: Obstacle,
    /// The log may only be on a disk that is not mounted.
    pub is_log_missing: bool,
    /// From the last answer at each peer URL.
    pub blockers: BTreeMap<String, Blocker>,
    pub reason: String,
}

pub enum Input {
    Due,
    Heard(Vec<Heard>),
    /// The peer has refused, or has not answered in time.
    Declined(Declined),
    Store(Box<dyn Read + Send>),
    Verdict(Verdict),
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Then [`Input::Due`].
    Pause { pause_ms: u64, why: Delay },
    /// For each list, find out what runs at the first URL that answers. Then [`Input::Heard`].
    Listen(Vec<Vec<String>>),
    /// Then [`Input::Store`] or [`Input::Declined`].
    Fetch { url: String, question: Question },
    /// Then [`Input::Verdict`] or [`Input::Declined`].
    Apply { url: String, applicant: Applicant },
    /// The error says why the process must end without a repair.
    End(Result<Outcome, String>),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Delay {
    Callers,
    Peers(String),
    Transfer { url: String, reason: String },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The store of this entry is in place: boot again.
    Fetched { url: String, index: u64 },
    /// Call [`Files::put_aside`], and start as an empty member.
    PutAside,
    /// Likewise with [`Files::discard`], because the disk is too small for old and new files.
    Discard,
    /// Nothing has changed. Examine the directory again.
    Postponed,
    /// Start as an initial member of a new cluster.
    Bootstrap,
    Enter {
        place: Admission,
        is_replaced: bool,
        /// The flags describe this place, so the member starts as an initial one. Otherwise it joins.
        is_initial: bool,
    },
}

enum Goal {
    Store { fetcher: Box<Fetcher>, symptom: Symptom, pause_ms: u64 },
    PutAside { is_sound: bool },
    Join { others: Vec<(String, Vec<String>)> },
}

#[derive(Default)]
struct Round {
    unasked: BTreeSet<String>,
    asked: String,
    refusals: Vec<String>,
    may_succeed_later: bool,
    /// The place that the member takes if none of these peers will ever be a sponsor.
    unsponsored: Option<Admission>,
}

impl Symptom {
    pub fn of(error: &boot::Error) -> Symptom {
        match error {
            boot::Error::LogTooLate { applied: 0, .. } => Symptom::NoStore,
            _ => Symptom::BootFails,
        }
    }
}

impl Setup {
    /// Whether a member that cannot boot has peers to ask. The flags of a member that was forced into its own cluster
    /// still name its former cluster, so `--auto-repair` asks only noted peers. A repair of freshly restored files
    /// could undo the restore, and repeating the restore loses nothing.
    pub(crate) fn has_helpers(&self) -> bool {
        (self.flags.auto_rejoin || self.flags.auto_repair && self.files.peers().is_some())
            && !self.urls().is_empty()
            && !self.files.is_fresh_restore()
    }

    /// Chooses the cheapest repair. The error is one of the log that the flags do not cover.
    pub fn damaged(&self, part: Part, symptom: Symptom, options: wal::Options) -> Result<BootRepair, boot::Error> {
        let fetches = part == Part::Store && self.flags.auto_repair && self.files.peers().is_some();
        let fetches = fetches && !mutation!(SoundLogGivenUp);
        let goal = match fetches.then(|| Fetcher::open(self.files.clone(), options)) {
            Some(Ok(fetcher)) => Goal::Store { fetcher: Box::new(fetcher), symptom, pause_ms: PAUSE_MS },
            Some(Err(error)) if !self.flags.auto_rejoin || Part::of(&error) != Some(Part::Log) => return Err(error),
            Some(Err(_)) | None => Goal::PutAside { is_sound: symptom == Symptom::OldCopy },
        };
        Ok(self.begin(goal, None, None))
    }

    /// `--auto-rejoin`, for a member without entries. `initial` has the IDs that the flags yield for an initial member.
    /// `owner` is the member whose empty log is in the directory.
    pub fn empty(&self, initial: Option<Local>, owner: Option<u64>) -> BootRepair {
        self.begin(Goal::Join { others: self.others.clone() }, initial, owner)
    }

    fn begin(&self, goal: Goal, initial: Option<Local>, owner: Option<u64>) -> BootRepair {
        let (noted, has_files) = (self.files.peers(), !matches!(goal, Goal::Join { .. }));
        let (lost_id, cluster_id) = noted.as_ref().map_or((0, 0), |noted| (noted.member_id, noted.cluster_id));
        let mut applicant = Applicant { has_files, lost_id, cluster_id, ..self.applicant.clone() };
        if let Goal::PutAside { is_sound } = goal {
            (applicant.history, applicant.is_sound) = (self.files.history(), is_sound);
            applicant.files_bytes = self.files.size_bytes();
        }
        let search = Search::new(applicant, noted.as_ref(), initial.map(|initial| initial.cluster_id), owner);
        let (setup, urls, round, began) = (self.clone(), self.urls(), None, None);
        BootRepair {
            setup,
            goal,
            search,
            initial,
            urls,
            round,
            began,
            has_waited: false,
            misses_replica: false,
            meets_restore: false,
            disagreed_ms: 0,
            blockers: BTreeMap::new(),
        }
    }

    /// The peers that the member has noted, or else those of its flags.
    fn urls(&self) -> BTreeSet<String> {
        let urls = match self.files.peers().filter(|noted| noted.member_id != 0) {
            Some(noted) => noted.peer_urls,
            None => self.others.iter().flat_map(|(_, urls)| urls.clone()).collect(),
        };
        urls.into_iter().filter(|url| !self.applicant.peer_urls.contains(url)).collect()
    }
}

impl BootRepair {
    /// What the member tells at its peer URLs. Each step may change it.
    pub fn presence(&self) -> Presence {
        self.search.presence()
    }

    /// The IDs under which it asks; `None` if it does not keep its log.
    pub fn local(&self) -> Option<Local> {
        let Goal::Store { fetcher, .. } = &self.goal else { return None };
        let wal::Metadata { member_id, cluster_id } = fetcher.owner();
        Some(Local { member_id, cluster_id })
    }

    /// What the member lacks.
    pub fn kind(&self) -> Obstacle {
        match self.goal {
            Goal::Store { .. } => Obstacle::Store,
            Goal::PutAside { is_sound: true } => Obstacle::OldCopy,
            Goal::PutAside { .. } => Obstacle::Log,
            Goal::Join { .. } => Obstacle::Empty,
        }
    }

    pub fn blockers(&self) -> BTreeMap<String, Blocker> {
        self.blockers.clone()
    }

    /// A member with this peer URL has called. Members that were added later are not in the flags, and a restore may
    /// have given their cluster another ID than the flags yield.
    pub fn called_by(&mut self, cluster_id: u64, url: &str) {
        let is_ignored = mutation!(ForeignCallerIgnored) && self.search.founds != Some(cluster_id);
        if let Goal::Join { others } = &mut self.goal
            && self.search.founds.is_some()
            && !is_ignored
            && !others.iter().flat_map(|(_, known)| known).any(|known| known == url)
        {
            others.push((url.to_owned(), vec![url.to_owned()]));
        }
    }

    /// Whether the host should ask at `--replica-peer-urls` before the next [`Input::Due`].
    pub fn may_bootstrap(&self) -> bool {
        self.search.founds.is_some()
    }

    /// A replica may not call in time, as when its DNS has this member's former address.
    pub fn hear_replicas(&mut self, urls: &[String], answers: &[Heard]) {
        self.misses_replica = answers.contains(&Heard::Silent);
        for (url, heard) in urls.iter().zip(answers) {
            self.search.replicas.insert(url.clone());
            match heard {
                Heard::Cluster { cluster_id, .. } => self.called_by(*cluster_id, url),
                // After a crash, a store may list no members until the log has been applied again.
                Heard::Newcomer | Heard::Applicant(Presence { has_data: true, .. }) => self.called_by(0, url),
                Heard::Silent | Heard::Applicant(_) => {}
            }
        }
    }

    /// May use the disk, and reads an [`Input::Store`] to its end.
    pub fn step(&mut self, now: Instant, input: Input) -> Action {
        let age_ms = now.saturating_since(*self.began.get_or_insert(now));
        if let (Input::Verdict(_) | Input::Declined(_), Some(round)) = (&input, &self.round) {
            match &input {
                Input::Verdict(Verdict::Blocked(_, blocker)) => self.blockers.insert(round.asked.clone(), *blocker),
                _ => self.blockers.remove(&round.asked),
            };
        }
        let action = match input {
            Input::Due if self.round.is_some() => None,
            Input::Due => self.survey(age_ms),
            Input::Heard(heard) => self.hear(heard, age_ms),
            Input::Store(mut body) => Some(self.receive(&mut body)),
            Input::Verdict(verdict) => self.obey(verdict),
            Input::Declined(declined) => {
                let is_removed = self.local().is_some_and(|local| declined == removed(local.member_id));
                self.round().note(declined);
                // No store helps a removed ID. A sponsor decides whether the member returns, as with a damaged log.
                if is_removed && self.setup.flags.auto_rejoin {
                    let removal = self.round().refusals.pop();
                    *self = self.setup.begin(Goal::PutAside { is_sound: false }, None, None);
                    self.round().refusals.extend(removal);
                }
                None
            }
        };
        action.unwrap_or_else(|| self.ask_next(age_ms))
    }

    /// The current round, or a new one with all known peers.
    fn round(&mut self) -> &mut Round {
        self.round.get_or_insert_with(|| Round { unasked: self.urls.clone(), ..Round::default() })
    }

    /// What precedes a round. Here and below, `None` means that the next peer is asked.
    fn survey(&self, age_ms: u64) -> Option<Action> {
        match &self.goal {
            Goal::Join { others } if others.is_empty() && age_ms < CALLERS_MS => {
                Some(Action::Pause { pause_ms: PAUSE_MS, why: Delay::Callers })
            }
            Goal::Join { others } => Some(Action::Listen(others.iter().map(|(_, urls)| urls.clone()).collect())),
            // A peer answers only at its listed URLs, which may have changed while this member was down.
            Goal::Store { .. } if self.has_waited => Some(Action::Listen(vec![Vec::from_iter(self.urls.clone())])),
            Goal::Store { .. } | Goal::PutAside { .. } => None,
        }
    }

    fn hear(&mut self, answers: Vec<Heard>, age_ms: u64) -> Option<Action> {
        let Goal::Join { others } = &self.goal else {
            if let (Some(local), [Heard::Cluster { cluster_id, members, .. }]) = (self.local(), &answers[..])
                && *cluster_id == local.cluster_id
            {
                let peers = members.iter().filter(|peer| peer.id != local.member_id);
                self.round().unasked.extend(peers.flat_map(|peer| peer.peer_urls.clone()));
            }
            return None;
        };
        let mut heard = Vec::from_iter(others.iter().map(|(name, _)| name.clone()).zip(answers));
        self.search.drop_former_replicas(&mut heard);
        let mut running = BTreeSet::new();
        for (name, urls) in others {
            let Some((_, Heard::Cluster { members, .. })) = heard.iter().find(|(it, _)| it == name) else { continue };
            running.extend(urls.first().cloned());
            self.urls.extend(members.iter().flat_map(|member| member.peer_urls.clone()));
        }
        self.urls.retain(|url| !self.search.applicant.peer_urls.contains(url));
        let is_restored = |it: &Heard| matches!(it, &Heard::Cluster { cluster_id: id, .. } if awaits_quorum(id, it));
        self.meets_restore = heard.iter().any(|(_, it)| is_restored(it));
        let plan = self.search.hear(&heard);
        if plan != Plan::Found {
            self.disagreed_ms = age_ms;
        }
        match plan {
            Plan::Found if age_ms < REDIAL_MS => Some(Action::Pause { pause_ms: PAUSE_MS, why: Delay::Callers }),
            Plan::Found if self.misses_replica && age_ms < self.disagreed_ms + REPLICAS_MS => {
                Some(self.wait("a replica does not answer, and may have the cluster's data".to_owned()))
            }
            Plan::Found => Some(Action::End(Ok(Outcome::Bootstrap))),
            Plan::Enter(place) => Some(self.enter(place)),
            Plan::Wait(why) => Some(self.wait(why)),
            Plan::Apply => {
                let is_own = |place: &Admission| [0, place.cluster_id].contains(&self.search.applicant.cluster_id);
                if let Some(place) = self.search.unsponsored_place(&heard).filter(is_own) {
                    self.round = Some(Round { unasked: running, unsponsored: Some(place), ..Round::default() });
                }
                None
            }
        }
    }

    fn ask_next(&mut self, age_ms: u64) -> Action {
        let round = self.round();
        if let Some(url) = round.unasked.pop_first()
            && (round.asked.is_empty() || !mutation!(OnlyFirstPeerAsked))
        {
            round.asked.clone_from(&url);
            return match &self.goal {
                Goal::Store { fetcher, .. } => Action::Fetch { url, question: fetcher.question() },
                Goal::PutAside { .. } | Goal::Join { .. } => {
                    Action::Apply { url, applicant: self.search.applicant.clone() }
                }
            };
        }
        let why = round.refusals.join("; ");
        if !round.may_succeed_later {
            return self.give_up(why);
        }
        if self.round.take().is_some_and(|round| round.unsponsored.is_some()) {
            // Even if all peers refuse now, the next survey may find that place again.
            self.round().may_succeed_later = true;
            return self.ask_next(age_ms);
        }
        match self.goal {
            Goal::Store { symptom: Symptom::Noted, .. } if age_ms > PATIENCE_MS => self.give_up(why),
            Goal::PutAside { is_sound: true } if age_ms > OLD_COPY_MS && self.lacks_known_entry() => {
                Action::End(Ok(Outcome::Postponed))
            }
            _ => self.wait(why),
        }
    }

    fn lacks_known_entry(&self) -> bool {
        self.setup.files.damage().is_some_and(|damage| damage.lacks.is_some())
    }

    fn obey(&mut self, verdict: Verdict) -> Option<Action> {
        let files = &self.setup.files;
        match (verdict, &self.goal) {
            (Verdict::Wait(why) | Verdict::Blocked(why, _), _) => {
                self.round().note(Declined::Later(why));
                None
            }
            (Verdict::Refused(why), _) => {
                sometimes!("applicant refused");
                Some(self.give_up(why))
            }
            (Verdict::Redundant { store_bytes }, Goal::PutAside { .. }) => {
                let lacks_space = files.are_in_the_way(store_bytes) && !mutation!(AsideFillsDisk);
                Some(Action::End(Ok(if lacks_space { Outcome::Discard } else { Outcome::PutAside })))
            }
            (Verdict::PutAside, Goal::PutAside { .. }) => {
                let is_waste = files.are_blank() && files.are_in_the_way(0);
                Some(Action::End(Ok(if is_waste { Outcome::Discard } else { Outcome::PutAside })))
            }
            (Verdict::Enter(place), Goal::Join { .. }) => Some(self.enter(place)),
            (other, _) => Some(Action::End(Err(format!("a peer has answered {other:?}")))),
        }
    }

    fn receive(&mut self, body: &mut dyn Read) -> Action {
        let url = self.round().asked.clone();
        let Goal::Store { fetcher, symptom, pause_ms } = &mut self.goal else { unreachable!("no store was asked for") };
        let error = match fetcher.receive(body, *symptom != Symptom::NoStore) {
            Ok(index) => {
                sometimes!("store fetched");
                return Action::End(Ok(Outcome::Fetched { url, index }));
            }
            Err(error) => error,
        };
        // A log that has failed refuses all writes until the next process opens it.
        if error.get_ref().is_some_and(|source| source.is::<wal::Error>()) {
            return Action::End(Err(error.to_string()));
        }
        // A full or failing disk is as likely as a broken connection, and neither gets better at once.
        let pause_ms = std::mem::replace(pause_ms, LONGEST_PAUSE_MS.min(2 * *pause_ms));
        let reason = format!("receiving its store: {error}");
        self.round().note(Declined::Later(reason.clone()));
        Action::Pause { pause_ms, why: Delay::Transfer { url, reason } }
    }

    fn wait(&mut self, why: String) -> Action {
        self.has_waited = true;
        Action::Pause { pause_ms: PAUSE_MS, why: Delay::Peers(why) }
    }

    fn enter(&self, place: Admission) -> Action {
        // Beside a restored peer, even an initial member joins, whether that peer still answers or not.
        let local = Local { member_id: place.member_id, cluster_id: place.cluster_id };
        let is_initial = self.initial == Some(local) && !self.meets_restore;
        Action::End(Ok(Outcome::Enter { place, is_replaced: self.search.is_replaced, is_initial }))
    }

    fn give_up(&mut self, why: String) -> Action {
        match (self.round.take().and_then(|round| round.unsponsored), &self.goal) {
            (Some(place), _) => self.enter(place),
            (None, Goal::Join { .. }) => {
                Action::End(Err(format!("the data directory is empty, and this member cannot rejoin: {why}; {DOCTOR}")))
            }
            (None, _) => Action::End(Err(why)),
        }
    }
}

impl Round {
    fn note(&mut self, declined: Declined) {
        self.may_succeed_later |= matches!(declined, Declined::Later(_));
        self.refusals.push(format!("{}: {declined}", self.asked));
    }
}
