//! Finds out which etcd the members run that have not announced a [`Generation`] of log entries.
//!
//! An etcd announces nothing, but applies changes of users. With authentication enabled, it must also decide about
//! permissions as this release does, or the members' data would diverge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::interop::release::Release;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::auth::Auth;
use lockstep_core::member::boot::Booted;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::portable::Proposer;
use parking_lot::Mutex;

use super::Node;
use super::threads::Fatal;
use crate::peer::Peers;
use crate::pool::beat;

const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between two looks at the members that have not announced anything.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// The release that each etcd ran when it last answered. A member that does not answer is most likely stopped for a
/// short time, and users can still be changed.
#[derive(Debug, Default)]
pub(crate) struct Programs(Mutex<BTreeMap<u64, String>>);

impl Proposer for Node {
    fn alarm_refusal(&self, command: Command<'_>) -> Option<EtcdError> {
        self.space.alarm_refusal(command)
    }

    fn members(&self) -> Arc<Membership> {
        self.membership()
    }

    fn has_users(&self) -> bool {
        self.auth().is_enabled()
    }

    fn after_skipped(&self, rev: i64) -> i64 {
        self.views.newest().after_skipped(rev)
    }
}

/// The generation that this member can announce beside the etcds of its cluster. `None` if that depends on an etcd
/// that does not answer.
pub(crate) async fn generation_to_announce(node: &Node) -> Option<Generation> {
    let membership = node.membership();
    let etcds = Generation::Lockstep.unknown_to_running(&membership).filter(|member| member.id != node.member_id);
    generation_beside(node.peers(), etcds.map(|etcd| &etcd.peer_urls).collect()).await
}

/// A member that joins or was imported catches up before it can announce itself. So it first asks the etcds what their
/// entries mean. `remotes` are the members of the cluster that it joins.
pub(crate) async fn follow_etcds(peers: Peers<'_>, booted: &mut Booted, remotes: &[Member]) {
    let membership = booted.applier.membership().clone();
    if membership.members().any(|member| membership.has_announced(member.id)) {
        return;
    }
    let known = Generation::Lockstep.unknown_to_running(&membership).filter(|member| member.id != booted.member_id);
    let started = known.map(|member| &member.peer_urls).chain(remotes.iter().map(|remote| &remote.peer_urls)).collect();
    if generation_beside(peers, started).await == Some(Generation::Tenants) {
        booted.applier.follow_older_etcds();
    }
}

/// Refuses to start beside a release before the previous one. Asks the members that may have run one.
pub(crate) async fn refuse_older(peers: Peers<'_>, booted: &Booted, remotes: &[Member]) -> Result<(), String> {
    let known = Generation::PREVIOUS.unknown_to_running(booted.applier.membership());
    let known = known.filter(|member| member.id != booted.member_id).map(|member| &member.peer_urls);
    let urls = Vec::from_iter(known.chain(remotes.iter().map(|remote| &remote.peer_urls)).flatten());
    peers.refuse_older(urls.into_iter(), ASK_TIMEOUT).await
}

async fn generation_beside(peers: Peers<'_>, etcds: Vec<&Vec<String>>) -> Option<Generation> {
    let mut asking = Vec::new();
    for urls in etcds {
        asking.push(async move { peers.version(urls, ASK_TIMEOUT).await.ok() });
    }
    let answers = futures_util::future::join_all(asking).await;
    if answers.iter().flatten().any(|versions| !Release::of(&versions.server).counts_nested_puts()) {
        return Some(Generation::Tenants);
    }
    answers.iter().all(Option::is_some).then_some(Generation::NEWEST)
}

/// Checks that every member can apply changes of users, and decides about permissions as this one does. The error
/// names the others.
pub(crate) async fn check_knows_users(node: &Node) -> Result<(), String> {
    let (mut silent, mut old) = (Vec::new(), Vec::new());
    for (member, program) in ask_programs(node).await {
        match program {
            Some(release) if Release::of(&release).check_txn_rights().is_ok() => {}
            Some(release) => old.push(format!("{} (etcd {release})", member.shown())),
            // A member that has never run is in the position of one that is added after the change.
            None if member.client_urls.is_empty() => {}
            None => silent.push(member.shown()),
        }
    }
    if !old.is_empty() {
        return Err(format!(
            "lockstep: these members decide differently about permissions: {}; upgrade them to etcd 3.5.30, \
             3.6.11, 3.7.0 or newer first",
            old.join(", ")
        ));
    }
    if !silent.is_empty() {
        return Err(format!(
            "lockstep: these members do not answer, and may run an etcd that decides differently about \
             permissions: {}; start them first",
            silent.join(", ")
        ));
    }
    Ok(())
}

/// The members that have announced nothing, and the release of their etcd, if that is known.
async fn ask_programs(node: &Node) -> Vec<(Member, Option<String>)> {
    let membership = node.membership();
    let others = Generation::Lockstep.unknown_to(&membership).filter(|member| member.id != node.member_id);
    let others: Vec<Member> = others.cloned().collect();
    let asking =
        others.iter().map(async |member| Some(node.peers().version(&member.peer_urls, ASK_TIMEOUT).await.ok()?.server));
    let answers = futures_util::future::join_all(asking).await;
    let mut known = node.programs.0.lock();
    let remember = |(member, answer): (Member, Option<String>)| {
        if let Some(program) = &answer {
            known.insert(member.id, program.clone());
        }
        let program = answer.or_else(|| known.get(&member.id).cloned());
        (member, program)
    };
    others.into_iter().zip(answers).map(remember).collect()
}

/// Learns what the started members run before a client's request depends on it, and exits if authentication gets
/// enabled while an etcd decides differently about permissions. Runs until the member stops.
pub(crate) async fn look_after(node: Arc<Node>, exit: Fatal) {
    let mut stopping = node.watch_stopping();
    let mut was_enabled = node.auth().is_enabled();
    loop {
        tokio::select! {
            biased;
            _ = beat::sleep_about(LOOK_INTERVAL) => {}
            _ = stopping.changed() => return,
        }
        let (auth, membership) = (node.auth(), node.membership());
        let is_unknown = |member: &Member| !node.programs.0.lock().contains_key(&member.id);
        let mut started = Generation::Lockstep.unknown_to(&membership).filter(|member| !member.client_urls.is_empty());
        if started.any(|member| member.id != node.member_id && is_unknown(member)) {
            ask_programs(&node).await;
        }
        if !was_enabled && let Err(error) = check_permissions(node.peers(), node.member_id, &auth, &membership).await {
            return exit(error);
        }
        was_enabled = auth.is_enabled();
    }
}

/// With authentication enabled, checks that no member but `own_id` runs an etcd that decides differently about
/// permissions. Members that do not answer are skipped. The error is for an operator who starts this member.
pub(crate) async fn check_permissions(
    peers: Peers<'_>,
    own_id: u64,
    auth: &Auth,
    membership: &Membership,
) -> Result<(), String> {
    if !auth.is_enabled() {
        return Ok(());
    }
    let ask = |member: Member| async move {
        match peers.version(&member.peer_urls, ASK_TIMEOUT).await {
            Ok(versions) if Release::of(&versions.server).check_txn_rights().is_err() => Err(format!(
                "member {:x} at {} runs etcd {}, which does not check all permissions in txns, and authentication is \
                 enabled: its data and that of this lockstepd could differ. Upgrade it to etcd 3.5.30, 3.6.11, 3.7.0 \
                 or newer, then start this member again",
                member.id,
                member.peer_urls.join(","),
                versions.server
            )),
            _ => Ok(()),
        }
    };
    // Before its first announcement, this member is among those without it.
    let others = Generation::Lockstep.unknown_to(membership).filter(|member| member.id != own_id);
    futures_util::future::try_join_all(others.cloned().map(ask)).await.map(drop)
}
