//! Looks at the member's directories every few seconds, and tells the operator about a long time without a leader.
//!
//! A member whose files are lost refuses writes and acknowledges no entries. It exits only when the others have
//! committed an entry that it lacks. Until then, its open files may be the last copy, and a snapshot can be taken.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::raft::Input;
use lockstep_core::member::repair::DOCTOR;
use lockstep_core::wal;
use tracing::{error, info, warn};

use crate::node::Node;
use crate::node::threads::Fatal;
use crate::node::upkeep::{Seen, Settings, free_bytes_of};
use crate::peer::Transport;
use crate::pool::beat;
use crate::pool::blocking::run_blocking;
use crate::telemetry::repairs::Note;

const INTERVAL: Duration = Duration::from_secs(2);
/// Between two looks, however many are asked for.
const LEAST_PAUSE: Duration = Duration::from_millis(20);
const LEADERLESS_WARNING: Duration = Duration::from_secs(15);

/// Runs until the member stops.
pub(crate) async fn run(node: Arc<Node>, settings: Arc<Settings>, transport: Transport, log: wal::Reader, exit: Fatal) {
    let mut note = Note::new(&settings.data_dir.clone().unwrap_or_default());
    let (mut was_lost, mut led, mut warning) = (None, Instant::now(), LEADERLESS_WARNING);
    // The last look that has found the files. A peer that connects brings about a look.
    let mut found_at = led;
    while !node.is_stopping() {
        let (began, own, settings) = (Instant::now(), node.clone(), settings.clone());
        let look = run_blocking(move || {
            own.upkeep.look_for_files();
            if !own.upkeep.has_lost_files() {
                note.update(&own.telemetry);
            }
            (free_bytes_of(&settings), note)
        });
        let Ok((free_bytes, returned)) = look.await else { return };
        note = returned;
        let strangers = transport.strangers().len();
        node.upkeep.note(|seen| (seen.free_bytes, seen.strangers) = (free_bytes, strangers));
        node.upkeep.looks.end(began);

        let Seen { files_lost, are_files_replaced, .. } = node.upkeep.seen();
        let lost = files_lost.is_some().then_some(are_files_replaced);
        if lost.is_none() {
            found_at = began;
        }
        let is_news = std::mem::replace(&mut was_lost, lost) != lost;
        match (is_news, files_lost) {
            (true, Some(error)) if are_files_replaced => error!(
                error,
                advice = DOCTOR,
                "this member's files were replaced, and it refuses writes; a restart uses those that are there now: \
                 keep them, and save a snapshot before you stop it"
            ),
            (true, Some(error)) => error!(
                error,
                advice = DOCTOR,
                "this member has lost its files, and refuses writes; do not stop it: it may have the last copy"
            ),
            // Entries of another history must not change the last copy.
            (false, Some(_)) if node.upkeep.exit_waits() => transport.pause(),
            // By now, peers that have lost their files at the same time have noticed it, too.
            (false, Some(error)) => withdraw(&node, &log, have_stayed(&node, &transport, found_at), || exit(error)),
            (true, None) => info!("the files of this member are back"),
            (false, None) => {}
        }
        if node.status().leader != 0 {
            (led, warning) = (began, LEADERLESS_WARNING);
        } else if led.elapsed() >= warning {
            warn!(since = ?led.elapsed(), "other-histories" = strangers, advice = DOCTOR, "there is no leader");
            warning *= 2;
        }
        tokio::select! {
            biased;
            () = beat::sleep_about(INTERVAL) => {}
            () = node.upkeep.looks.asked() => tokio::time::sleep_until((began + LEAST_PAUSE).into()).await,
            () = node.telemetry.has_repaired.notified() => {}
        }
    }
}

/// Whether a majority of the voters, without this member, has been connected all the time. Voters that were away may
/// have returned on old copies, whose entries can have the same indexes and terms as this member's.
fn have_stayed(node: &Node, transport: &Transport, since: Instant) -> bool {
    let membership = node.membership();
    let stayed = membership.voters().filter(|voter| transport.unbroken_since(voter.id).is_some_and(|it| it <= since));
    2 * stayed.count() > membership.voters().count()
}

fn withdraw(node: &Node, log: &wal::Reader, have_stayed: bool, exit: impl FnOnce()) {
    let status = node.status();
    if have_stayed && status.leader != 0 {
        // A member that cannot store a new term answers no heartbeat, so that leader sends it no further commit index.
        if status.commit.max(node.cluster.standing().leader_applied) > log.last_index() {
            return exit();
        }
        node.propose_nothing();
    }
    if status.leader == node.member_id {
        node.mailbox.consensus(Input::Transfer(0));
    }
}
