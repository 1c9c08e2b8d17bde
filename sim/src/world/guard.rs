//! Drives the core's guard of each member: asks peers, and waits until the member has published itself.
//! Nothing here is random.

use lockstep_core::member::membership::guard::{ASK_TIMEOUT_MS, Answer, Effect, Input};
use lockstep_core::member::raft::Input as RaftInput;
use lockstep_proto::raftpb::Message;
use lockstep_server::simulated::Startup;

use super::Simulation;
use super::events::{GuardStep, What};
use super::fleet::deeds::Deed;
use super::site::{Failure, demand};
use super::state::peering::Peering;
use crate::facts::Fact;

impl Simulation {
    /// A message arrives at a running member, whose transport has taken it.
    pub(super) fn receive(&mut self, at: u64, message: Box<Message>) -> Option<()> {
        let (running, from) = (self.site.running(at)?, message.from());
        let is_open = running.guard.is_open();
        if !is_open && running.border.disregards(running.membership(), from) {
            return None;
        }
        if running.border.refuses(&message, || running.status()) {
            return self.call(at, from);
        }
        if is_open { self.deliver(at, message) } else { self.tell_guard(at, Input::Message(message)) }
    }

    pub(super) fn guard_step(&mut self, at: u64, step: GuardStep) -> Option<()> {
        match step {
            GuardStep::Answer(peer) => {
                let (site, own) = (&self.site, self.site.running(at)?);
                let (id, claim) = (own.local.member_id, own.claim(peer.id));
                let theirs = site.process_at(&peer.peer_urls[0]).and_then(|it| Some(site.running(it)?.claim(id)));
                let is_refused = !claim.history.is_unknown() && theirs.is_some_and(|it| it.is_stranger_to(&claim));
                let answer = if is_refused { Answer::Silent } else { site.members_at(at, &peer) };
                if vouches(id, &answer) {
                    self.site.running_mut(at)?.0.answers.vouching.insert(peer.id);
                }
                self.tell_guard(at, Input::Answer { peer, answer })
            }
            GuardStep::Input(input) => self.tell_guard(at, input),
        }
    }

    pub(super) fn reach(&mut self, at: u64, step: Startup) -> Option<()> {
        let (peering, member) = self.site.running_mut(at)?;
        (peering.is_published, peering.serves) = (true, matches!(step, Startup::Serves));
        let (Startup::Published, history) = (step, member.membership()?.history()) else {
            self.observe(at, Deed::Serves);
            return None;
        };
        self.site.say(&format!("{at:x} has published itself in history {history}"));
        self.observe(at, Deed::Publishes);
        self.tell_guard(at, Input::Published)
    }

    fn tell_guard(&mut self, at: u64, input: Input) -> Option<()> {
        let (boot, now) = (self.site.boot_of(at), self.site.clock_of(at));
        let (Peering { guard, answers, .. }, member) = self.site.running_mut(at)?;
        let mut is_due = matches!(input, Input::Wake) && !guard.is_open();
        match &input {
            _ if answers.is_refused => {}
            Input::Answer { peer, .. } => drop(answers.ignored_ms.insert(peer.id, now.0 + 100)),
            Input::Message(it) => is_due = answers.ignored_ms.get(&it.from()).is_some_and(|ms| *ms <= now.0),
            _ => {}
        }
        let may_be_open = guard.is_open() || matches!(input, Input::Published);
        let effects = guard.step(now, member.membership()?, input);
        let delivered = || effects.iter().filter_map(|it| if let Effect::Deliver(it) = it { Some(it) } else { None });
        // The message that opens the guard also releases those of other peers.
        let sender = delivered().next().map(|it| it.from()).filter(|it| !may_be_open && !answers.vouching.contains(it));
        let is_open = guard.is_open();
        self.site.machine(at).is_guarded = !is_open;
        self.site.note_internal(demand(!is_due || !effects.is_empty(), at, "a guard neither asks, delivers nor stops"));
        if is_open && !may_be_open {
            self.site.tell(at, Fact::GuardOpens(&Vec::from_iter(delivered().map(|it| it.r#type()))));
        }
        if let Some(peer) = sender {
            let story = format!("member {at} hears member {peer}, which has not answered that it is new");
            self.site.note_internal(Err(Failure { checker: "admission", place: "guard opens too early", story }));
        }
        for effect in effects {
            let answers = &mut self.site.running_mut(at)?.0.answers;
            match effect {
                Effect::Deliver(message) => {
                    if answers.vouching.contains(&message.from()) && self.site.was_wiped(at) {
                        self.site.tell(at, Fact::WipedIsUnknown);
                    }
                    self.deliver(at, message)?;
                }
                Effect::Ask(peer) => {
                    answers.ignored_ms.remove(&peer.id);
                    let (to, site) = (self.site.home_of(peer.id), &mut self.site);
                    site.say(&format!("{at:x} asks {to:x} for its members"));
                    // A machine without a process refuses the connection at once.
                    let (wait_us, step) = match !site.is_running(to) || site.can_question(at, to) {
                        true => (2 * site.knobs.delay_us, GuardStep::Answer(peer)),
                        false => {
                            (ASK_TIMEOUT_MS * 1_000, GuardStep::Input(Input::Answer { peer, answer: Answer::Silent }))
                        }
                    };
                    site.after(wait_us, at, boot, What::Guard(step));
                }
                Effect::WakeAfter { delay_ms } => {
                    answers.is_refused = true;
                    self.site.after(delay_ms * 1_000, at, boot, What::Guard(GuardStep::Input(Input::Wake)));
                }
                Effect::Stop(reason) => self.exclude(at, &reason)?,
            }
        }
        Some(())
    }

    fn deliver(&mut self, at: u64, message: Box<Message>) -> Option<()> {
        if self.site.was_wiped(at) {
            self.site.tell(at, Fact::WipedHears { from: message.from() });
        }
        self.observe(at, Deed::Hears(&message));
        self.site.running_mut(at).map(|(_, member)| member.input(RaftInput::Message(message)))
    }
}

pub(super) fn vouches(id: u64, answer: &Answer) -> bool {
    match answer {
        Answer::Silent => false,
        Answer::NoMembers => true,
        Answer::Cluster { members, .. } => members.iter().all(|m| m.id != id || m.client_urls.is_empty()),
    }
}
