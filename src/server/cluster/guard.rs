//! Drives the core's [`Guard`] against a member that has lost its data directory, and its [`Border`] against members of
//! other histories.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep_core::member::life_cycle::record_stop;
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::{Border, Claim};
use lockstep_core::member::membership::guard::{
    ASK_TIMEOUT_MS, Answer, Effect, Finding, ForeignCluster, Guard, Input, Local, judge,
};
use lockstep_core::member::raft::Input as RaftInput;
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::{Cause, Flags, with_doctor};
use lockstep_core::ports::clock::Clock;
use lockstep_host::net::dialer::Dialer;
use lockstep_proto::raftpb::Message;
use parking_lot::Mutex;

use crate::jobs::versions;
use crate::node::Node;
use crate::node::threads::{Fatal, RealClock};
use crate::peer::{self, ClusterError};

const ASK_TIMEOUT: Duration = Duration::from_millis(ASK_TIMEOUT_MS);

pub(crate) struct GuardDriver {
    guard: Mutex<Guard>,
    /// A copy of [`Guard::is_open`], so that the messages to a confirmed member need no lock.
    is_open: AtomicBool,
    border: Mutex<Border>,
    files: Files,
    node: Arc<Node>,
    clock: RealClock,
    fatal: Fatal,
}

impl GuardDriver {
    pub(crate) fn new(
        guard: Guard,
        border: Border,
        files: Files,
        node: Arc<Node>,
        clock: RealClock,
        fatal: Fatal,
    ) -> Arc<GuardDriver> {
        let is_open = AtomicBool::new(guard.is_open());
        Arc::new(GuardDriver {
            guard: Mutex::new(guard),
            is_open,
            border: Mutex::new(border),
            files,
            node,
            clock,
            fatal,
        })
    }

    /// Returns the messages that consensus may have now. Messages that the guard releases later go to the mailbox.
    pub(crate) fn admit(self: &Arc<Self>, messages: Vec<Message>) -> Vec<Message> {
        if self.is_open() {
            return messages;
        }
        messages.into_iter().flat_map(|message| self.step(Input::Message(Box::new(message)))).collect()
    }

    /// Like [`GuardDriver::admit`], for one message.
    pub(crate) fn admit_one(self: &Arc<Self>, message: Message) -> Option<Message> {
        if self.is_open() {
            return Some(message);
        }
        // If this message opens the guard, the messages that were held follow it.
        let mut admitted = self.step(Input::Message(Box::new(message))).into_iter();
        let first = admitted.next();
        self.release(admitted);
        first
    }

    /// This process has published its attributes through the log.
    pub(crate) fn published(self: &Arc<Self>) {
        self.release(self.step(Input::Published));
    }

    pub(crate) fn claim(&self, peer: u64) -> Claim {
        self.border.lock().claim(&self.guard.lock(), &self.node.status(), &self.node.membership(), peer)
    }

    pub(crate) fn answered(&self, peer: u64, theirs: Option<&Claim>) -> Claim {
        self.border.lock().answered(&self.guard.lock(), &self.node.status(), &self.node.membership(), peer, theirs)
    }

    /// See [`Border::refuses`]. Without a direct link to the sender, its claim cannot be renewed, and does not count.
    pub(crate) fn refuses(&self, message: &Message) -> bool {
        self.border.lock().refuses(message, || self.node.status()) && self.node.cluster.via(message.from()).is_none()
    }

    /// See [`Border::is_awaited`].
    pub(crate) fn is_awaited(&self) -> bool {
        self.border.lock().is_awaited()
    }

    /// Stops a member that is a second cluster. That leaves no marker: the new cluster may be the wanted one, and the
    /// next call is evidence again.
    pub(crate) fn stranger_called(&self, peer: u64, theirs: &Claim) {
        if self.claim(peer).is_second_cluster(&self.node.membership(), theirs) {
            (self.fatal)(format!(
                "this member has bootstrapped a second cluster on an empty data directory: member {peer:x} of its \
                 former cluster still runs, and calls it. To return to that cluster, move the directory aside, and add \
                 this member again. To keep the new one, take this address out of the former cluster with \
                 `lockstepctl member remove`, or stop the caller"
            ));
        }
    }

    /// Stops this member, and keeps its next process from voting.
    fn exclude(&self, reason: String) {
        let cause = Cause::of_exclusion(&self.node.status(), self.node.membership().history());
        if let Some(Err(error)) = cause.map(|cause| record_stop(Flags::default(), &self.files, cause, &reason)) {
            tracing::error!(%error, "failed to note that this member must not start again");
        }
        (self.fatal)(reason);
    }

    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Returns the messages to deliver, and carries out the other effects.
    fn step(self: &Arc<Self>, input: Input) -> Vec<Message> {
        let membership = self.node.membership();
        if matches!(&input, Input::Message(message) if self.border.lock().disregards(&membership, message.from())) {
            return Vec::new();
        }
        let mut guard = self.guard.lock();
        let effects = guard.step(self.clock.now(), &membership, input);
        self.is_open.store(guard.is_open(), Ordering::Release);
        drop(guard);
        let mut admitted = Vec::new();
        for effect in effects {
            match effect {
                Effect::Deliver(message) => admitted.push(*message),
                Effect::Ask(peer) => drop(tokio::spawn(self.clone().ask(peer))),
                Effect::WakeAfter { delay_ms } => drop(tokio::spawn(self.clone().wake_after(delay_ms))),
                Effect::Stop(reason) => self.exclude(reason),
            }
        }
        admitted
    }

    fn release(&self, messages: impl IntoIterator<Item = Message>) {
        for message in messages {
            self.node.mailbox.consensus(RaftInput::Message(Box::new(message)));
        }
    }

    async fn ask(self: Arc<Self>, peer: Member) {
        // Only a lockstepd takes a detour, so its release needs no check.
        if let Some(answer) = self.ask_through_detour(&peer).await {
            return self.release(self.step(Input::Answer { peer, answer }));
        }
        let (node, claim) = (&self.node, self.claim(peer.id));
        let local = Local { member_id: node.member_id, cluster_id: node.cluster_id };
        let mut answer = members_of(&node.dialer, &peer).await;
        // A start that the former cluster remembers is no reason for a restored member to stop.
        if matches!(answer, Answer::Cluster { .. })
            && !claim.history.is_unknown()
            && peer::is_stranger(&node.dialer, &peer.peer_urls, local, claim, ASK_TIMEOUT).await
        {
            answer = Answer::Silent;
        }
        if matches!(answer, Answer::Cluster { cluster_id, .. } if cluster_id == self.node.cluster_id)
            && let Err(reason) = versions::check_releases(self.node.peers(), std::iter::once(peer.clone())).await
            && !self.is_open()
        {
            return (self.fatal)(reason);
        }
        self.release(self.step(Input::Answer { peer, answer }));
    }

    /// `None` if there is no detour to this peer, or no answer through it: an earlier release does not pass this on.
    async fn ask_through_detour(&self, peer: &Member) -> Option<Answer> {
        let (node, membership) = (&self.node, self.node.membership());
        let local @ Local { cluster_id, .. } = Local { member_id: node.member_id, cluster_id: node.cluster_id };
        for url in &membership.member(node.cluster.via(peer.id)?)?.peer_urls {
            match peer::members_through(&node.dialer, (local, self.claim(peer.id)), (url, peer.id), ASK_TIMEOUT).await {
                Some(members) if members.is_empty() => return Some(Answer::NoMembers),
                Some(members) => return Some(Answer::Cluster { cluster_id, members }),
                None => {}
            }
        }
        None
    }

    async fn wake_after(self: Arc<Self>, delay_ms: u64) {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        self.release(self.step(Input::Wake));
    }
}

/// At boot, asks `peers` whether they know this member as started. The error says why this member, whose data
/// directory is empty, must not take part in the cluster.
pub(crate) async fn ask_peers(
    dialer: &Dialer,
    local: Local,
    peers: &[Member],
    foreign: ForeignCluster<'_>,
) -> Result<(), String> {
    let Local { member_id, cluster_id } = local;
    let others = Vec::from_iter(peers.iter().filter(|m| m.id != member_id));
    let answers = futures_util::future::join_all(others.iter().map(|member| members_of(dialer, member))).await;
    for (member, answer) in others.into_iter().zip(answers) {
        match judge(local, member, &answer, foreign).map_err(with_doctor)? {
            Finding::Confirms => {
                versions::check_releases(peer::Peers::of(dialer, cluster_id), std::iter::once(member.clone())).await?;
            }
            Finding::Foreign { cluster_id: remote } => tracing::warn!(
                "remote-peer-urls" = %member.peer_urls.join(","), "remote-cluster-id" = %format_args!("{remote:x}"),
                "cluster-id" = %format_args!("{cluster_id:x}"),
                "a member of another cluster is running at a URL in --initial-cluster; stop it to free the URL for the \
                 new cluster"
            ),
            Finding::Silent | Finding::Newcomer => {}
        }
    }
    Ok(())
}

async fn members_of(dialer: &Dialer, member: &Member) -> Answer {
    match peer::get_cluster_from_peers(dialer, &member.peer_urls, ASK_TIMEOUT).await {
        Ok(remote) => Answer::Cluster { cluster_id: remote.cluster_id, members: remote.members },
        Err(ClusterError::NoMembers { .. }) => Answer::NoMembers,
        Err(ClusterError::NoAnswer { .. }) => Answer::Silent,
    }
}
