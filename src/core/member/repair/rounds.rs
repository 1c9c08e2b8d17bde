//! The state machine of `--auto-repair` in a running member. Each round does one step of the [`Mender`], and asks the
//! peers if that step needs them.

use std::collections::VecDeque;

use super::rows::{Answer, Mender, Question, Step, may_restart};
use crate::member::membership::{Member, Membership, replica};
use crate::mvcc::{LostRows, View};
use crate::ports::clock::Instant;

/// Reads of clients begin a round. Damage that watchers and jobs find waits for this interval.
pub(crate) const INTERVAL_MS: u64 = 500;
/// The pause after no peer has helped doubles between these bounds. It ends when another peer connects.
const FIRST_PAUSE_MS: u64 = 250;
const LONGEST_PAUSE_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub struct Rounds {
    can_restart: bool,
    mender: Mender,
    round: Round,
    pause_ms: u64,
    pause_left_ms: u64,
    connected: Vec<u64>,
}

/// What the member knows of its cluster at the time of a call.
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    pub member_id: u64,
    pub leader: u64,
    pub membership: &'a Membership,
}

#[derive(Debug)]
pub enum Action {
    /// Then call [`Rounds::answered`].
    Ask { peer: Member, question: Question },
    /// The next round begins after the pause.
    End { outcome: Outcome, pause_ms: u64 },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A read that meets damage may end this pause early.
    Idle,
    /// So many rows and pages more can be read.
    Progress(usize),
    /// Defragment the store, unless that is under way.
    Rewrite,
    Waiting,
    /// The reasons of the peers.
    NoRows(String),
    /// The member needs a store, but the cluster cannot do without it.
    Indispensable,
    /// Note this damage and restart, if the disk has space for a second store.
    Restart(&'static str),
}

#[derive(Debug, Default)]
struct Round {
    /// `None` if the member only asks who could give it a store.
    lost: Option<LostRows>,
    /// The first one is being asked.
    peers: VecDeque<Member>,
    mended: usize,
    sound: Vec<u64>,
    refusals: Vec<String>,
}

impl Outcome {
    /// Whether a read that has met damage should wait for the next round.
    pub fn is_hopeful(&self) -> bool {
        matches!(self, Outcome::Idle | Outcome::Progress(_) | Outcome::Rewrite)
    }
}

impl Rounds {
    /// An embedded member cannot restart.
    pub fn new(can_restart: bool) -> Rounds {
        Rounds { can_restart, ..Rounds::default() }
    }

    /// Reads the disk, unless the newest `view` [is sound](is_sound).
    pub fn begin(&mut self, now: Instant, cluster: Cluster, connected: &[u64], view: &View) -> Action {
        if is_sound(view) {
            self.mender.file_is_sound();
            return self.end(Outcome::Idle);
        }
        if connected.iter().any(|peer| !self.connected.contains(peer)) {
            (self.pause_ms, self.pause_left_ms) = (0, 0);
        }
        self.connected = connected.to_vec();
        if self.pause_left_ms > 0 {
            return self.pause(Outcome::Waiting);
        }
        let others = replica::sources(cluster.membership, cluster.member_id).cloned();
        let (mut peers, unconnected): (VecDeque<_>, _) = others.partition(|peer| connected.contains(&peer.id));
        self.round = match self.mender.next(now, view) {
            Step::Rest => return self.end(Outcome::Idle),
            Step::Continue => return self.end(Outcome::Progress(0)),
            Step::Rewrite => return self.end(Outcome::Rewrite),
            Step::Replace if !self.can_restart => return self.end(Outcome::Waiting),
            Step::Replace => Round { peers, ..Round::default() },
            Step::Fetch(mut lost) => {
                peers.extend(unconnected);
                Round { mended: lost.accept(Vec::new()), lost: Some(lost), peers, ..Round::default() }
            }
        };
        self.ask_next(cluster)
    }

    /// Also returns by how many rows and pages more can be read with this answer.
    pub fn answered(&mut self, cluster: Cluster, answer: Result<Answer, String>) -> (usize, Action) {
        let round = &mut self.round;
        let peer = round.peers.pop_front().expect("a peer was asked");
        round.sound.extend(answer.as_ref().is_ok_and(|answer| answer.is_sound).then_some(peer.id));
        let (rows, why) = match answer {
            Ok(answer) => (round.lost.as_mut().map_or(0, |lost| answer.mend(lost)), "it lacks these rows".to_owned()),
            Err(why) => (0, why),
        };
        sometimes!(rows > 0, "rows fetched");
        round.mended += rows;
        round.refusals.extend((rows == 0).then(|| format!("{}: {why}", peer.shown())));
        (rows, self.ask_next(cluster))
    }

    fn ask_next(&mut self, cluster: Cluster) -> Action {
        let lost = self.round.lost.as_ref();
        if let Some(peer) = self.round.peers.front()
            && lost.is_none_or(|lost| lost.wanted().next().is_some())
        {
            return Action::Ask { peer: peer.clone(), question: lost.map(Question::of).unwrap_or_default() };
        }
        let Round { lost, mended, sound, refusals, .. } = std::mem::take(&mut self.round);
        self.end(match lost {
            Some(_) if mended > 0 => Outcome::Progress(mended),
            Some(_) if refusals.is_empty() => Outcome::Waiting,
            Some(_) => Outcome::NoRows(refusals.join("; ")),
            // A member that restarts must get a store, and must not be missed meanwhile.
            None if !may_restart(cluster.membership, &sound) || cluster.leader == cluster.member_id => {
                Outcome::Indispensable
            }
            None => Outcome::Restart("the store is damaged in a place that copies of rows cannot replace"),
        })
    }

    fn end(&mut self, outcome: Outcome) -> Action {
        if outcome.is_hopeful() {
            (self.pause_ms, self.pause_left_ms) = (0, 0);
            return Action::End { pause_ms: if outcome == Outcome::Idle { INTERVAL_MS } else { 0 }, outcome };
        }
        self.pause_ms = (2 * self.pause_ms).clamp(FIRST_PAUSE_MS, LONGEST_PAUSE_MS);
        self.pause_left_ms = self.pause_ms;
        self.pause(outcome)
    }

    /// A long pause passes in intervals, so that the member notices a peer that connects.
    fn pause(&mut self, outcome: Outcome) -> Action {
        let pause_ms = self.pause_left_ms.min(INTERVAL_MS);
        self.pause_left_ms -= pause_ms;
        Action::End { outcome, pause_ms }
    }
}

/// Whether the file of this view has no known damage, with or without copies of its rows.
pub fn is_sound(view: &View) -> bool {
    view.known_damage() == 0 && !view.is_mended()
}
