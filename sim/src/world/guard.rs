//! Drives the core's [`Guard`] of each member: asks peers, waits, and publishes the member's attributes at each start.
//!
//! A peer answers if it runs, is not paused, and the links in both directions are open. At boot the answers take no
//! time. Nothing here is random.
//!
//! The claims of sender and receiver are compared for each message. All members have one history, so no [`Border`] may
//! refuse one.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::{Border, Claim};
use lockstep_core::member::membership::guard::{
    ASK_TIMEOUT_MS, Answer, Effect, ForeignCluster, Guard, Input, Local, judge, took_part,
};
use lockstep_core::member::raft::Input as RaftInput;
use lockstep_proto::raftpb::Message;

use super::events::What;
use super::repair::demand;
use super::site::{Failure, Site};
use crate::facts::Fact;

/// A publication that has not been applied after this time is proposed again.
const PUBLISH_AGAIN_US: u64 = 1_000_000;
/// A joining member that finds no peer is started again after this time.
const JOIN_AGAIN_US: u64 = 300_000;

pub(super) struct Guards {
    /// Whether members publish their attributes, and have a guard.
    is_on: bool,
    /// The state of each member's newest process.
    of: BTreeMap<u64, Guarded>,
}

struct Guarded {
    guard: Guard,
    border: Border,
    /// The request ids of the publications that this process has proposed; `None` once it has applied one.
    publications: Option<BTreeSet<u64>>,
    /// The peers that have taken this process for that of a new member.
    vouching: BTreeSet<u64>,
    /// A peer's messages may be ignored until 100 ms after its answer. `None` after a refusal.
    ignored_ms: Option<BTreeMap<u64, u64>>,
}

/// Why the guard ends its process.
pub(super) struct Stop(pub String);

/// An event of a running member.
pub(super) enum Step {
    Publish,
    /// The answer of this peer is due.
    Answer(Member),
    Input(Input),
}

impl Guards {
    pub(super) fn new(is_on: bool) -> Guards {
        Guards { is_on, of: BTreeMap::new() }
    }

    /// A process has booted. If it has no data, it asks its peers. Returns false if the process has ended, to try
    /// again later.
    pub(super) fn guard_boot(&mut self, site: &mut Site, id: u64) -> Result<bool, Stop> {
        let member = &site.machines[&id].member;
        let Some(status) = member.status().filter(|_| self.is_on) else { return Ok(true) };
        let (local, joins) = (site.local(id), member.setup().joins);
        if !took_part(&status) && (joins || member.epoch() == Some(1)) {
            let peers = site.ids().into_iter().filter(|peer| *peer != id && (joins || *peer <= site.knobs.members));
            let answers: Vec<(u64, Answer)> = peers.map(|peer| (peer, answer_of(site, peer, id))).collect();
            let foreign = if joins { ForeignCluster::Refuse } else { ForeignCluster::Tolerate { token: "" } };
            for (peer, answer) in &answers {
                judge(local, &Member { id: *peer, ..Member::default() }, answer, foreign)
                    .map_err(|reason| Stop(format!("does not start: {reason}")))?;
            }
            if joins && site.was_wiped(id) && answers.iter().any(|(_, answer)| vouches(id, answer)) {
                site.tell(id, Fact::WipedIsUnknown);
            }
            // A joining member learns its id from a peer that its flags name.
            let tells_id = |(peer, answer): &(u64, Answer)| {
                let is_listed = matches!(answer, Answer::Cluster { members, .. } if members.iter().any(|m| m.id == id));
                is_listed && (!site.was_wiped(id) || site.is_in_flags(*peer, id))
            };
            if joins && !answers.iter().any(tells_id) {
                site.say(&format!("{id:x} does not start: no peer lists it"));
                site.machine(id).member.kill();
                site.start_after(id, JOIN_AGAIN_US);
                return Ok(false);
            }
        }
        let guard = Guard::new(local, &status, joins);
        site.machine(id).is_guarded = !guard.is_open();
        let (publications, ignored_ms) = (Some(BTreeSet::new()), Some(BTreeMap::new()));
        let border = Border::new(site.files_of(id));
        self.of.insert(id, Guarded { guard, border, publications, vouching: BTreeSet::new(), ignored_ms });
        site.after(0, id, site.boot_of(id) + 1, What::Guard(Step::Publish));
        Ok(true)
    }

    /// A message arrives at a running member.
    pub(super) fn receive(&mut self, site: &mut Site, id: u64, message: Box<Message>) -> Result<(), Stop> {
        if self.claim(site, message.from(), id).is_some_and(|claim| self.refuses(site, id, message.from(), &claim)) {
            return Ok(());
        }
        if self.of.get(&id).is_some_and(|guarded| !guarded.guard.is_open()) {
            return self.guard_input(site, id, Input::Message(message));
        }
        deliver(site, id, message);
        Ok(())
    }

    /// Whether the member `id` takes a peer with this claim for a stranger. Only a wiped member can be one.
    pub(super) fn refuses(&self, site: &mut Site, id: u64, peer: u64, theirs: &Claim) -> bool {
        let Some(own) = self.claim(site, id, peer).filter(|own| own.is_stranger_to(theirs)) else { return false };
        if !site.was_wiped(id) && !site.was_wiped(peer) {
            let story = format!("member {id} with {own:?} refuses member {peer} with {theirs:?}");
            site.note(Err(Failure { checker: "admission", place: "members of one history are strangers", story }));
        }
        true
    }

    pub(super) fn guard_step(&mut self, site: &mut Site, id: u64, step: Step) -> Result<(), Stop> {
        match step {
            Step::Publish if site.keepers_rest() => {}
            Step::Publish if is_called_removed(site, id) => {
                return Err(Stop("stops: a peer calls it removed".to_owned()));
            }
            Step::Publish => self.publish(site, id),
            Step::Answer(peer) => {
                let answer = answer_of(site, peer.id, id);
                if let Some(guarded) = self.of.get_mut(&id).filter(|_| vouches(id, &answer)) {
                    guarded.vouching.insert(peer.id);
                }
                self.guard_input(site, id, Input::Answer { peer, answer })?;
            }
            Step::Input(input) => self.guard_input(site, id, input)?,
        }
        site.wake(id);
        Ok(())
    }

    /// A member has applied its request with this id, without an error.
    pub(super) fn guard_applied(&mut self, site: &mut Site, id: u64, request: u64) -> Result<(), Stop> {
        let guarded = self.of.get_mut(&id);
        if guarded.and_then(|guarded| guarded.publications.take_if(|ids| ids.contains(&request))).is_none() {
            return Ok(());
        }
        site.say(&format!("{id:x} has published its attributes"));
        self.guard_input(site, id, Input::Published)
    }

    fn claim(&self, site: &Site, id: u64, peer: u64) -> Option<Claim> {
        let (member, Guarded { border, guard, .. }) = (&site.machines.get(&id)?.member, self.of.get(&id)?);
        Some(border.claim(guard, &member.status()?, member.membership()?, peer))
    }

    fn publish(&mut self, site: &mut Site, id: u64) {
        let Some(publications) = self.of.get_mut(&id).and_then(|of| of.publications.as_mut()) else { return };
        let expires = site.expires_at(id);
        publications.extend(site.machine(id).member.publish(id, expires));
        site.after(PUBLISH_AGAIN_US, id, site.boot_of(id), What::Guard(Step::Publish));
    }

    fn guard_input(&mut self, site: &mut Site, id: u64, input: Input) -> Result<(), Stop> {
        let machine = &site.machines[&id];
        let (Some(guarded), Some(membership)) = (self.of.get_mut(&id), machine.member.membership()) else {
            return Ok(());
        };
        let (boot, now) = (machine.boot, site.clock_of(id));
        let mut is_due = matches!(input, Input::Wake) && !guarded.guard.is_open();
        match (&input, &mut guarded.ignored_ms) {
            (Input::Answer { peer, .. }, Some(until)) => drop(until.insert(peer.id, now.0 + 100)),
            (Input::Message(it), Some(until)) => is_due = until.get(&it.from()).is_some_and(|ms| *ms <= now.0),
            _ => {}
        }
        let may_be_open = guarded.guard.is_open() || matches!(input, Input::Published);
        let effects = guarded.guard.step(now, membership, input);
        site.note(demand(!is_due || !effects.is_empty(), id, "a guard neither asks, delivers nor stops"));
        site.machine(id).is_guarded = !guarded.guard.is_open();
        if guarded.guard.is_open() && !may_be_open {
            let type_of = |effect: &Effect| if let Effect::Deliver(it) = effect { Some(it.r#type()) } else { None };
            site.tell(id, Fact::GuardOpens(&effects.iter().filter_map(type_of).collect::<Vec<_>>()));
        }
        // The message that opens the guard also releases those of other peers.
        let sender = effects.iter().find_map(|it| if let Effect::Deliver(it) = it { Some(it.from()) } else { None });
        if let Some(peer) = sender.filter(|peer| !may_be_open && !guarded.vouching.contains(peer)) {
            let story = format!("member {id} hears member {peer}, which has not answered that it is new");
            site.note(Err(Failure { checker: "admission", place: "guard opens too early", story }));
        }
        for effect in effects {
            match effect {
                Effect::Deliver(message) => {
                    if site.was_wiped(id) && guarded.vouching.contains(&message.from()) {
                        site.tell(id, Fact::WipedIsUnknown);
                    }
                    deliver(site, id, message);
                }
                Effect::Ask(peer) => {
                    guarded.ignored_ms.as_mut().and_then(|until| until.remove(&peer.id));
                    site.say(&format!("{id:x} asks {:x} for its members", peer.id));
                    // A machine without a process refuses the connection at once.
                    let (wait_us, step) = match can_ask(site, id, peer.id) || !site.is_running(peer.id) {
                        true => (2 * site.knobs.delay_us, Step::Answer(peer)),
                        false => (ASK_TIMEOUT_MS * 1_000, Step::Input(Input::Answer { peer, answer: Answer::Silent })),
                    };
                    site.after(wait_us, id, boot, What::Guard(step));
                }
                Effect::WakeAfter { delay_ms } => {
                    guarded.ignored_ms = None;
                    site.after(delay_ms * 1_000, id, boot, What::Guard(Step::Input(Input::Wake)));
                }
                Effect::Stop(reason) => return Err(Stop(format!("stops: {reason}"))),
            }
        }
        Ok(())
    }
}

fn deliver(site: &mut Site, id: u64, message: Box<Message>) {
    if site.was_wiped(id) {
        site.tell(id, Fact::WipedHears { from: message.from() });
    }
    site.machine(id).member.input(RaftInput::Message(message));
}

/// A wiped member never applies its removal. It learns of that when it dials a peer.
fn is_called_removed(site: &Site, id: u64) -> bool {
    let knows = |peer: &u64| site.machines[peer].member.membership().is_some_and(|members| members.is_removed(id));
    site.was_wiped(id)
        && site.ids().iter().any(|peer| site.is_in_flags(*peer, id) && knows(peer) && site.can_ask(id, *peer))
}

fn vouches(id: u64, answer: &Answer) -> bool {
    match answer {
        Answer::Silent => false,
        Answer::NoMembers => true,
        Answer::Cluster { members, .. } => members.iter().all(|m| m.id != id || m.client_urls.is_empty()),
    }
}

/// The question takes the detour of Raft's messages, if they have one.
fn can_ask(site: &Site, by: u64, peer: u64) -> bool {
    site.via(by, peer).map_or(site.can_ask(by, peer), |via| site.can_ask(by, via) && site.can_ask(via, peer))
}

pub(super) fn answer_of(site: &Site, peer: u64, by: u64) -> Answer {
    let membership = site.machines.get(&peer).and_then(|machine| machine.member.membership());
    let Some(membership) = membership.filter(|_| can_ask(site, by, peer)) else { return Answer::Silent };
    let members: Vec<Member> = membership.members().cloned().collect();
    let cluster_id = site.local(peer).cluster_id;
    if members.is_empty() { Answer::NoMembers } else { Answer::Cluster { cluster_id, members } }
}

impl Site {
    pub(super) fn local(&self, id: u64) -> Local {
        Local { member_id: id, cluster_id: self.machines[&id].member.setup().boot_config(id).cluster_id }
    }
}
