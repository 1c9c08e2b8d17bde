//! `--auto-repair` in a running member: carries out the actions of the core's [`Rounds`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_core::member::life_cycle::force::{PartnerWatch, spends_flag};
use lockstep_core::member::life_cycle::old_copy_reason;
use lockstep_core::member::membership::border::Claim;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::repair::files::{Files, Peers};
use lockstep_core::member::repair::helper::Help;
use lockstep_core::member::repair::rejoin::Heard;
use lockstep_core::member::repair::rounds::{Action, Cluster, Outcome, Rounds, is_sound};
use lockstep_core::member::repair::rows::{Answer, Question};
use lockstep_core::member::repair::{Cause, WANTED_BACK};
use prost::Message;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout_at};
use tracing::warn;

use crate::node::{Clearance, Node};
use crate::peer::Transport;
use crate::peer::repair::{Asker, listen_to};
use crate::pool::beat;
use crate::pool::blocking::run_blocking;
use crate::telemetry::repairs::Repair;

/// The pause between two looks at the connection to the only other voter.
const PARTNER_PAUSE: Duration = Duration::from_millis(100);

/// Starts the program again, so that it repairs this cause before its boot. Returns if that is not possible.
pub(crate) type Restart = Arc<dyn Fn(Cause, &str) + Send + Sync>;

/// `--rejoin-incarnation`. A supervisor restarts a removed member at once, which is no sign that it wants it back.
#[derive(Clone)]
pub(crate) struct Incarnation {
    pub files: Files,
    pub id: String,
}

impl Incarnation {
    /// Call this when the process is known to be a member.
    pub(crate) async fn note(&self) {
        let Incarnation { files, id } = self.clone();
        if !id.is_empty()
            && let Ok(Err(error)) = run_blocking(move || files.set_incarnation(&id)).await
        {
            warn!(%error, "failed to note --rejoin-incarnation; if this member is removed, it will add itself again");
        }
    }

    /// For a member that finds itself removed. Does not return if it is wanted back.
    pub(crate) fn rejoin_if_new(&self, restart: &Restart) {
        if self.files.is_new_incarnation(&self.id) {
            restart(Cause::OldCopy(None), WANTED_BACK);
        }
    }
}

/// Runs until the member stops. An embedded member has no `restart`.
pub(crate) async fn run(node: Arc<Node>, transport: Transport, files: Files, restart: Option<Restart>) {
    let mut rounds = Rounds::new(restart.is_some());
    let mut rewrite: Option<JoinHandle<_>> = None;
    while !node.is_stopping() {
        node.mending.begin_round();
        let (view, membership, own) = (node.newest(Clearance::MEMBER), node.membership(), node.clone());
        let ids = membership.members().map(|peer| peer.id);
        let connected = Vec::from_iter(ids.filter(|id| transport.active_since(*id).is_some()));
        let reads_disk = !is_sound(&view);
        let begin = move || (rounds.begin(own.now(), cluster(&own, &membership), &connected, &view), rounds);
        let begun = if reads_disk { run_blocking(begin).await } else { Ok(begin()) };
        let Ok((action, returned)) = begun else { return };
        rounds = returned;
        let (outcome, pause) = ask_peers(&node, &mut rounds, action).await;
        let mut mended = 0;
        match &outcome {
            Outcome::Progress(rows) => mended = *rows,
            Outcome::Rewrite if rewrite.as_ref().is_none_or(JoinHandle::is_finished) => {
                let node = node.clone();
                rewrite = Some(tokio::spawn(async move { node.defragment().await }));
            }
            Outcome::NoRows(peers) => warn!(peers, "no peer has given the unreadable rows"),
            Outcome::Indispensable => {
                warn!("this member needs a new store, but does not restart for it: the cluster cannot do without it");
            }
            Outcome::Restart(reason) if let Some(restart) = &restart => {
                if has_space(&node, files.clone()).await {
                    restart(Cause::DamagedStore, reason);
                }
            }
            Outcome::Idle | Outcome::Waiting | Outcome::Rewrite | Outcome::Restart(_) => {}
        }
        node.mending.end_round(mended, outcome.is_hopeful());
        if outcome == Outcome::Idle {
            let _ = timeout_at(beat::nearest(tokio::time::Instant::now() + pause), node.mending.woken()).await;
        } else if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

/// Keeps the files from which a damaged member learns its history and its peers. Runs until the member stops.
pub(crate) async fn keep_notes(
    node: Arc<Node>,
    transport: Transport,
    files: Files,
    has_force_flag: bool,
    advertised: Vec<String>,
) {
    let (mut memberships, mut stopping) = (node.watch_membership(), node.watch_stopping());
    let mut partner = PartnerWatch::default();
    loop {
        let membership = memberships.borrow_and_update().clone();
        let is_spent = has_force_flag && spends_flag(node.member_id, &membership);
        let is_connected = |id| transport.active_since(id).is_some();
        let has_outlived_partner = is_spent && partner.has_outlived(node.member_id, &membership, is_connected);
        if membership.member(node.member_id).is_some() {
            let peers = Peers {
                has_force_flag: Some(is_spent),
                has_outlived_partner,
                advertised: advertised.clone(),
                ..Peers::of(node.member_id, node.cluster_id, &membership)
            };
            let (own, files, history) = (node.clone(), files.clone(), membership.history());
            let note = move || {
                // After this look, the disk refuses to write into a volume that was mounted over the directory.
                own.upkeep.look_for_files();
                files.set_history(history).and_then(|()| files.set_peers(&peers))
            };
            if let Ok(Err(error)) = run_blocking(note).await {
                warn!(%error, "failed to note the peers for a repair; a damaged member would ask those of its flags");
            }
        }
        let partner_changes = async {
            while partner.has_outlived(node.member_id, &membership, is_connected) == has_outlived_partner {
                sleep(PARTNER_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            _ = memberships.changed() => {}
            () = partner_changes, if is_spent => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// `--auto-rejoin`, for a member that finds itself removed. Does not return if its directory is only an old copy.
/// `is_awaited` is what its peers have told.
pub(crate) async fn rejoin_if_superseded(node: &Node, is_awaited: bool, restart: &Restart) {
    let membership = node.membership();
    let local = Local { member_id: node.member_id, cluster_id: node.cluster_id };
    let reason = |heard: &[Heard]| old_copy_reason(local, &membership, is_awaited, heard);
    let others = membership.members().filter(|peer| peer.id != node.member_id);
    let must_ask = reason(&[]).is_none() && membership.member(node.member_id).is_some();
    let heard = join_all(others.filter(|_| must_ask).map(|peer| listen_to(&node.dialer, &peer.peer_urls))).await;
    if let Some(reason) = reason(&heard) {
        restart(Cause::OldCopy(None), reason);
    }
}

/// Returns the outcome of the round, and the pause after it.
async fn ask_peers(node: &Node, rounds: &mut Rounds, mut action: Action) -> (Outcome, Duration) {
    loop {
        let (peer, question) = match action {
            Action::Ask { peer, question } => (peer, question),
            Action::End { outcome, pause_ms } => return (outcome, Duration::from_millis(pause_ms)),
        };
        let answer = ask(node, &peer, question).await;
        let rows;
        (rows, action) = rounds.answered(cluster(node, &node.membership()), answer);
        if rows > 0 {
            node.telemetry.repaired(Repair::Rows, &format!("fetched {rows} unreadable rows from {}", peer.shown()));
        }
    }
}

fn cluster<'a>(node: &Node, membership: &'a Membership) -> Cluster<'a> {
    Cluster { member_id: node.member_id, leader: node.status().leader, membership }
}

async fn has_space(node: &Node, files: Files) -> bool {
    let bytes = node.newest(Clearance::MEMBER).packed_size_bytes();
    let has_space = run_blocking(move || files.has_room(bytes)).await.unwrap_or(false);
    if !has_space {
        warn!(bytes, "this member needs a new store, but its disk has no space for a second one");
    }
    has_space
}

async fn ask(node: &Node, peer: &Member, question: Question) -> Result<Answer, String> {
    let local = Some(Local { member_id: node.member_id, cluster_id: node.cluster_id });
    let claim = Claim::of_note(Some(node.membership().history()).filter(|_| !node.membership().lacks_history()));
    let asker = Asker { dialer: &node.dialer, local, claim, peer_urls: &[], tickets: &node.mending.tickets };
    let mut last = "it has no peer URL".to_owned();
    for url in &peer.peer_urls {
        match asker.whole(url, Help::Rows, question.encode_to_vec()).await {
            Ok(body) => return Answer::decode(body).map_err(|error| error.to_string()),
            Err(declined) => last = declined.to_string(),
        }
    }
    Err(last)
}
