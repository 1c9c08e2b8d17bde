//! `--auto-repair` in a running member: does the steps of the core's [`Mender`], and asks the peers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::repair::files::{Damage, Files, Peers};
use lockstep_core::member::repair::rows::{Answer, Mender, Question, Step, may_restart};
use lockstep_core::member::repair::{Part, rejoin};
use lockstep_core::mvcc::LostRows;
use prost::Message;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout_at};
use tracing::warn;

use crate::node::{Clearance, Node};
use crate::peer::Transport;
use crate::peer::repair::{Asker, Help, listen_to};
use crate::pool::beat;
use crate::pool::blocking::run_blocking;
use crate::telemetry::repairs::Repair;

/// Reads of clients wake the job. Damage that watchers and other jobs find waits for this interval.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after no peer has helped doubles between these bounds.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Starts the program again, so that it repairs this damage before its boot. Returns if that is not possible.
pub(crate) type Restart = Arc<dyn Fn(Damage) + Send + Sync>;

/// Runs until the member stops. An embedded member has no `restart`.
pub(crate) async fn run(node: Arc<Node>, transport: Transport, files: Files, restart: Option<Restart>) {
    let (mut mender, mut pause) = (Mender::default(), FIRST_PAUSE);
    let mut rewrite: Option<JoinHandle<_>> = None;
    while !node.is_stopping() {
        node.mending.begin_round();
        let (view, now, mut step) = (node.newest(Clearance::MEMBER), node.now(), Step::Rest);
        if view.known_damage() > 0 || view.is_mended() {
            let Ok(decided) = run_blocking(move || (mender.next(now, &view), mender)).await else { return };
            (step, mender) = decided;
        } else {
            mender.file_is_sound();
            drop(view);
        }
        let (is_needy, rests) = (matches!(step, Step::Fetch(_) | Step::Replace), matches!(step, Step::Rest));
        let mut mended = 0;
        match step {
            Step::Fetch(lost) => mended = fetch(&node, &transport, lost).await,
            Step::Replace if let Some(restart) = &restart => replace(&node, &transport, files.clone(), restart).await,
            Step::Rewrite if rewrite.as_ref().is_none_or(JoinHandle::is_finished) => {
                let node = node.clone();
                rewrite = Some(tokio::spawn(async move { node.defragment().await }));
            }
            Step::Replace | Step::Rewrite | Step::Continue | Step::Rest => {}
        }
        let is_futile = is_needy && mended == 0;
        node.mending.end_round(mended, !is_futile);
        if is_futile {
            sleep(pause).await;
        } else if rests {
            let _ = timeout_at(beat::nearest(tokio::time::Instant::now() + INTERVAL), node.mending.woken()).await;
        }
        pause = if is_futile { LONGEST_PAUSE.min(2 * pause) } else { FIRST_PAUSE };
    }
}

/// Keeps the file from which a damaged member learns its peers. Runs until the member stops.
pub(crate) async fn note_peers(node: Arc<Node>, files: Files) {
    let (mut memberships, mut stopping) = (node.watch_membership(), node.watch_stopping());
    loop {
        let membership = memberships.borrow_and_update().clone();
        if membership.member(node.member_id).is_some() {
            let (files, peers) = (files.clone(), Peers::of(node.member_id, node.cluster_id, &membership));
            if let Ok(Err(error)) = run_blocking(move || files.set_peers(&peers)).await {
                warn!(%error, "failed to note the peers for a repair; a damaged member would ask those of its flags");
            }
        }
        tokio::select! {
            _ = memberships.changed() => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// `--auto-rejoin`, for a member that finds itself removed. Does not return if its directory is only an old copy.
pub(crate) async fn rejoin_if_superseded(node: &Node, restart: &Restart) {
    let membership = node.membership();
    let Some(own) = membership.member(node.member_id) else { return };
    let others = membership.members().filter(|peer| *peer != own);
    let heard = join_all(others.map(|peer| listen_to(&node.dialer, &peer.peer_urls)));
    if heard.await.iter().any(|heard| rejoin::is_superseded(node.cluster_id, own, heard)) {
        let reason = "this member has rejoined under another ID since it last ran on this data directory".to_owned();
        restart(Damage { part: Part::Log, reason });
    }
}

/// Returns by how many rows and pages more can be read.
async fn fetch(node: &Node, transport: &Transport, mut lost: LostRows) -> usize {
    let (mut mended, mut refusals) = (lost.accept(Vec::new()), Vec::new());
    for peer in peers(node, transport) {
        if lost.wanted().next().is_none() {
            break;
        }
        match ask(node, &peer, Question::of(&lost)).await.map(|answer| answer.mend(&mut lost)) {
            Ok(0) => refusals.push(format!("{}: it lacks these rows", peer.shown())),
            Ok(rows) => {
                mended += rows;
                node.telemetry.repaired(Repair::Rows, &format!("fetched {rows} unreadable rows from {}", peer.shown()));
            }
            Err(why) => refusals.push(format!("{}: {why}", peer.shown())),
        }
    }
    if mended == 0 && !refusals.is_empty() {
        warn!(peers = refusals.join("; "), "no peer has given the unreadable rows");
    }
    mended
}

/// A member that restarts must get a store, and must not be missed meanwhile.
async fn replace(node: &Node, transport: &Transport, files: Files, restart: &Restart) {
    let mut sound = Vec::new();
    for peer in peers(node, transport).iter().filter(|peer| transport.active_since(peer.id).is_some()) {
        if ask(node, peer, Question::default()).await.is_ok_and(|answer| answer.is_sound) {
            sound.push(peer.id);
        }
    }
    let bytes = node.newest(Clearance::MEMBER).packed_size_bytes();
    if !may_restart(&node.membership(), &sound) || node.status().leader == node.member_id {
        return warn!("this member needs a new store, but does not restart for it: the cluster cannot do without it");
    }
    if !run_blocking(move || files.has_room(bytes)).await.unwrap_or(false) {
        return warn!(bytes, "this member needs a new store, but its disk has no space for a second one");
    }
    let reason = "the store is damaged in a place that copies of rows cannot replace".to_owned();
    restart(Damage { part: Part::Store, reason });
}

/// The other members, those with a connection first.
fn peers(node: &Node, transport: &Transport) -> Vec<Member> {
    let mut peers = Vec::from_iter(node.membership().members().filter(|peer| peer.id != node.member_id).cloned());
    peers.sort_by_key(|peer| transport.active_since(peer.id).is_none());
    peers
}

async fn ask(node: &Node, peer: &Member, question: Question) -> Result<Answer, String> {
    let local = Some(Local { member_id: node.member_id, cluster_id: node.cluster_id });
    let asker = Asker { dialer: &node.dialer, local, tickets: &node.mending.tickets };
    let mut last = "it has no peer URL".to_owned();
    for url in &peer.peer_urls {
        match asker.whole(url, Help::Rows, question.encode_to_vec()).await {
            Ok(body) => return Answer::decode(body).map_err(|error| error.to_string()),
            Err(declined) => last = declined.to_string(),
        }
    }
    Err(last)
}
