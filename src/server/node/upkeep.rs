//! What the jobs `upkeep`, `scrub` and `log_scrub` have last seen, and how a page has them look again.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockstep_core::member::boot::{SNAP_DIR, STORE_PATH, WAL_DIR};
pub(crate) use lockstep_core::member::life_cycle::recovery::Settings;
use lockstep_core::member::repair::DOCTOR;
use lockstep_host::os::disk::free_bytes;
use lockstep_host::os::names::Names;
use lockstep_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::Node;

/// So many fit into one question for a hash.
const BREAKS: usize = 32;
const LOST_FILES_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Upkeep {
    names: Arc<Names>,
    seen: Mutex<Seen>,
    pub looks: Rounds,
    pub log_passes: Rounds,
    pub store_passes: Rounds,
    /// The applied index and the time at which a client other than root last began the two passes.
    public_passes: Mutex<Option<(u64, Instant)>>,
    /// The commit indexes at which the process began or a stream ended. A replica asks the voters about them.
    commits_at_breaks: Mutex<BTreeSet<u64>>,
    /// See [`Node::exit_with_files`].
    exit_waits: AtomicBool,
}

#[derive(Clone)]
pub(crate) struct Seen {
    pub files_lost: Option<String>,
    pub are_files_replaced: bool,
    /// On the disks of the store and of the log.
    pub free_bytes: [Option<u64>; 2],
    pub strangers: usize,
    pub log_damage: Option<String>,
    /// When the last complete pass began. The boot counts as one.
    pub log_verified: Instant,
    /// Damage in the store's file, which reads from the cache do not meet.
    pub store_damage: Option<String>,
    pub store_verified: Option<Instant>,
}

/// The rounds of a job. Requests share a round, so their number does not add to the work.
#[derive(Default)]
pub(crate) struct Rounds {
    asked: Notify,
    /// When the last complete round began.
    began: watch::Sender<Option<Instant>>,
}

impl Upkeep {
    pub(crate) fn new(names: Arc<Names>) -> Upkeep {
        let seen = Seen {
            files_lost: None,
            are_files_replaced: false,
            free_bytes: [None; 2],
            strangers: 0,
            log_damage: None,
            log_verified: Instant::now(),
            store_damage: None,
            store_verified: None,
        };
        Upkeep {
            names,
            seen: Mutex::new(seen),
            looks: Rounds::default(),
            log_passes: Rounds::default(),
            store_passes: Rounds::default(),
            public_passes: Mutex::default(),
            commits_at_breaks: Mutex::default(),
            exit_waits: AtomicBool::new(false),
        }
    }

    /// Verifies log and store once for each applied index, which stands still without a leader. Returns whether these
    /// passes have ended.
    pub(crate) async fn verify_once(&self, applied: u64, limit: Duration) -> bool {
        let since = match &mut *self.public_passes.lock() {
            Some((index, since)) if *index == applied => *since,
            passes => {
                let since = passes.insert((applied, Instant::now())).1;
                self.log_passes.asked.notify_one();
                self.store_passes.asked.notify_one();
                since
            }
        };
        tokio::join!(self.log_passes.ends(since, limit), self.store_passes.ends(since, limit)) == (true, true)
    }

    pub(crate) fn note_break(&self, commit: u64) {
        let mut commits = self.commits_at_breaks.lock();
        if commits.insert(commit) && commits.len() > BREAKS {
            commits.pop_first();
        }
    }

    pub(crate) fn commits_at_breaks(&self) -> BTreeSet<u64> {
        self.commits_at_breaks.lock().clone()
    }

    pub(crate) fn seen(&self) -> Seen {
        self.seen.lock().clone()
    }

    pub(crate) fn note(&self, change: impl FnOnce(&mut Seen)) {
        change(&mut self.seen.lock());
    }

    pub(crate) fn has_lost_files(&self) -> bool {
        self.names.is_lost()
    }

    pub(crate) fn exit_waits(&self) -> bool {
        self.exit_waits.load(Ordering::Relaxed)
    }

    /// Whether the next boot would miss its files, or refuse them.
    pub(crate) fn prevents_restart(&self) -> bool {
        let seen = self.seen.lock();
        self.has_lost_files() || seen.log_damage.is_some() || seen.store_damage.is_some()
    }

    /// Checks that the store and the segments of the log are at their paths. Blocks.
    pub(crate) fn look_for_files(&self) {
        let matters = |path: &Path| path.ends_with(STORE_PATH) || path.extension().is_some_and(|end| end == "seg");
        let lost = self.names.find_lost(matters);
        let is_replaced = lost.as_ref().is_some_and(|lost| lost.is_replaced);
        let how = if is_replaced { "replaced by another file" } else { "deleted, moved or mounted over" };
        let text = lost.map(|lost| format!("{} was {how}", lost.path.display()));
        self.note(|seen| (seen.files_lost, seen.are_files_replaced) = (text, is_replaced));
    }
}

impl Rounds {
    pub(crate) fn begin_soon(&self) {
        self.asked.notify_one();
    }

    /// Waits for a round that begins after this call.
    pub(crate) async fn ask(&self, limit: Duration) {
        let now = Instant::now();
        self.begin_soon();
        self.ends(now, limit).await;
    }

    /// Whether a round that began at `since` or later ends within the limit.
    async fn ends(&self, since: Instant, limit: Duration) -> bool {
        timeout(limit, self.began.subscribe().wait_for(|began| *began >= Some(since))).await.is_ok()
    }

    pub(crate) async fn asked(&self) {
        self.asked.notified().await;
    }

    pub(crate) fn end(&self, began: Instant) {
        self.began.send_replace(Some(began));
    }
}

impl Node {
    /// Blocks while the files are lost. Returns false if the member stops first.
    pub(super) fn wait_for_files(&self) -> bool {
        while self.upkeep.has_lost_files() && !self.is_stopping() {
            std::thread::sleep(LOST_FILES_PAUSE);
        }
        !self.upkeep.has_lost_files()
    }

    /// For an exit after which the others may lack writes of this member. It would close lost files for good, so it
    /// waits until they are back. Only the first such exit is kept. Blocks for a look at the files.
    pub(crate) fn exit_with_files(self: &Arc<Self>, reason: &str, exit: impl FnOnce() + Send + 'static) {
        self.upkeep.look_for_files();
        if !self.upkeep.has_lost_files() {
            return exit();
        }
        if !self.upkeep.exit_waits.swap(true, Ordering::Relaxed) {
            tracing::error!(
                reason,
                advice = DOCTOR,
                "this member would exit, but its open files may be the last copy: save a snapshot, then stop it"
            );
            let node = self.clone();
            std::thread::spawn(move || node.wait_for_files().then(exit));
        }
    }

    /// Makes the log of a quiet cluster move on. The entry lists the alarms, which every release can apply.
    pub(crate) fn propose_nothing(&self) {
        self.propose_and_forget(InternalRaftRequest { alarm: Some(AlarmRequest::default()), ..Default::default() });
    }
}

/// On the disks of the store and of the log, whose directories may be mount points, or missing. Blocks.
pub(crate) fn free_bytes_of(settings: &Settings) -> [Option<u64>; 2] {
    let root = settings.data_dir.clone().unwrap_or_default();
    let dirs = [root.join(SNAP_DIR), settings.wal_dir.clone().unwrap_or_else(|| root.join(WAL_DIR))];
    dirs.map(|dir| free_bytes(dir.ancestors().find(|dir| dir.exists())?).ok().filter(|free| *free < u64::MAX))
}
