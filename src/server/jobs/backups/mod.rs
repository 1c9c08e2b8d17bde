//! `--backup-dir`: scheduled backups, in the format of `snapshot save`.
//!
//! Only the leader takes backups. It takes one when the newest backup in its folder is at least as old as
//! `--backup-interval`. So members may share a folder or have separate folders, and need not agree on backups
//! through the log. A lock file ensures that only one process writes to a folder. A member that loses its leadership
//! abandons the backup that it is writing. A backup gets its final name only after it is durable and has been read
//! back. Expired backups are removed only after that.
//!
//! A backup is made from a view, an immutable snapshot of the store, so no request waits for the backup. It is
//! written at a limited rate, because the log may be on the same disk. If a backup fails, for example because the
//! folder cannot be used, the error is logged and counted, and the backup is tried again later. A failed backup
//! never stops the member. Nor does a folder that hangs: `watchdog` has the threads that use it, and `source` the
//! thread that holds the view.
//!
//! Every client that reaches the client port may request a backup. Requested backups must not fill the disk, or
//! keep the disk so busy that scheduled backups suffer. So they are taken one at a time, with a pause in between,
//! and only if the disk has space for the requested backup and for the next scheduled one.

mod source;
mod watchdog;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockstep_core::interop::ReadAt;
pub(crate) use lockstep_core::interop::backup::Backup;
use lockstep_core::interop::backup::{self, expired};
use lockstep_host::os::backup_dir::{list, newest_of};
use lockstep_host::os::disk::free_bytes;
use lockstep_host::os::errno_text;
use lockstep_host::os::shares;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tracing::{error, info, warn};

use self::source::Source;
use self::watchdog::Watchdog;
use crate::node::Node;

/// Prefix of the file name of a backup that is being written.
const UNFINISHED: &str = ".tmp-";
const LOCK: &str = ".lock";
/// The maximum rate at which a backup is written and read back.
const PACE_BYTES_PER_S: u64 = 64 << 20;
/// How much of a backup is written between two syncs. If a sync had to write more data, syncs of the log on the same
/// disk would wait longer for it.
const UNSYNCED_BYTES: u64 = 8 << 20;
/// The disk space that a backup must leave free, because the log may be on the same disk.
const LEFT_BYTES: u64 = 16 << 20;
/// The minimum time between two requested backups. If `--backup-interval` is shorter, that interval applies
/// instead.
const MAX_ASK_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum time between two checks of whether a backup is due.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The time from a failed backup to the next attempt. If `--backup-interval` is shorter, that interval applies
/// instead.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The folder hangs if a call to it takes this long. If ten times `--backup-interval` is shorter, that time applies
/// instead.
const MAX_HANG: Duration = Duration::from_secs(60);
/// A request that waits for the folder checks at this interval whether it hangs.
const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of requests that may use the folder at a time, each on a thread of its own.
const REQUEST_THREADS: usize = 4;

/// The `--backup-…` flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub dir: PathBuf,
    pub interval: Duration,
    /// Zero keeps all backups.
    pub retention: Duration,
}

/// Why no backup was taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("this member does not lead the cluster: ask its leader{}", at(.0))]
    NotLeader(Vec<String>),
    #[error("another backup is being taken in {}", .0.display())]
    Busy(PathBuf),
    #[error("the last backup was requested {}s ago; retry in {}s", ago.as_secs(), wait.as_secs() + 1)]
    TooSoon { ago: Duration, wait: Duration },
    #[error(
        "{} has {free} bytes free, but {wanted} are needed for a backup of {bytes} bytes{}: free space there, or \
         remove old backups", dir.display(), if *is_asked { " and the next scheduled one" } else { "" }
    )]
    NoSpace { dir: PathBuf, free: u64, wanted: u64, bytes: u64, is_asked: bool },
    #[error("{doing} {}: {}", path.display(), errno_text(source))]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("writing {}: {detail}", path.display())]
    Write { path: PathBuf, detail: String },
    #[error("{} failed its verification: {source}; check its disk", path.display())]
    Verify { path: PathBuf, source: backup::Error },
}

/// Takes the backups of one member.
pub(crate) struct Backups {
    node: Arc<Node>,
    schedule: Schedule,
    /// The time at which the last attempt failed. `None` if it succeeded, or if this process has not tried yet.
    failed: Mutex<Option<Instant>>,
    /// The time at which the last requested backup ended. The mutex is locked while a requested backup is being
    /// taken.
    asked: Mutex<Option<Instant>>,
    /// All that is known of a folder that cannot be listed.
    taken: Mutex<Vec<(Backup, u64)>>,
    watchdog: Arc<Watchdog>,
    request_threads: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn new(node: Arc<Node>, schedule: Schedule) -> Backups {
        let watchdog = Arc::new(Watchdog::new(schedule.interval.saturating_mul(10).min(MAX_HANG)));
        let request_threads = Arc::new(Semaphore::new(REQUEST_THREADS));
        Backups {
            node,
            schedule,
            failed: Mutex::default(),
            asked: Mutex::default(),
            taken: Mutex::default(),
            watchdog,
            request_threads,
        }
    }

    pub(crate) fn interval(&self) -> Duration {
        self.schedule.interval
    }

    /// Whether the last attempt of this process to take a backup has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.failed.lock().is_some()
    }

    /// Takes a backup whenever one is due. Runs until the member stops.
    pub(crate) async fn run(self: Arc<Backups>) {
        let mut stopping = self.node.watch_stopping();
        let Schedule { dir, interval, retention } = &self.schedule;
        info!("backup-dir" = %dir.display(), ?interval, ?retention, "enabled scheduled backups");
        let thread = Arc::new(Semaphore::new(1));
        self.start_if_idle(&thread, Backups::prepare);
        let check_interval = (*interval / 10).min(MAX_CHECK_INTERVAL);
        let mut hung = false;
        loop {
            tokio::select! {
                biased;
                _ = tokio::time::sleep(check_interval) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let hangs = self.watchdog.hangs();
            match (hung, hangs) {
                (true, false) => info!("backup-dir" = %dir.display(), "the backup directory answers again"),
                // Each attempt that is skipped counts as a failure.
                (true, true) if self.has_just_failed() => {}
                (_, true) => self.failed(&self.hang()),
                // A shutdown may interrupt a backup. Its unfinished file is removed before the next backup is taken.
                (false, false) => self.start_if_idle(&thread, Backups::take_if_due),
            }
            hung = hangs;
        }
    }

    /// Runs the blocking work of a request. Fails with [`io::ErrorKind::TimedOut`] if the folder hangs. Work that has
    /// begun is completed, even if this future is dropped.
    pub(crate) async fn on_request<T: Send + 'static>(
        self: &Arc<Backups>,
        work: impl FnOnce(&Backups) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let hangs = async {
            while !self.watchdog.hangs() {
                tokio::time::sleep(HANG_CHECK_INTERVAL).await;
            }
        };
        let done = async {
            let permit = self.request_threads.clone().acquire_owned().await.map_err(io::Error::other)?;
            let this = self.clone();
            self.watchdog.spawn(permit, move || work(&this))?.await.map_err(io::Error::other)
        };
        tokio::select! {
            biased;
            () = hangs => Err(self.hang()),
            done = done => done.map_err(|source| self.no_thread(source))?,
        }
    }

    /// Runs the blocking work of the schedule, unless earlier work still has the thread.
    fn start_if_idle(self: &Arc<Backups>, thread: &Arc<Semaphore>, work: fn(&Backups)) {
        let Ok(permit) = thread.clone().try_acquire_owned() else { return };
        let this = self.clone();
        if let Err(source) = self.watchdog.spawn(permit, move || work(&this)) {
            self.failed(&self.no_thread(source));
        }
    }

    /// Reports an unusable folder at the start, and not only when the first backup is due.
    fn prepare(&self) {
        let locked = make_dir(&self.schedule.dir).and_then(|()| {
            // Until the first check, the metrics would say that there are no backups.
            self.count();
            lock(&self.schedule.dir)
        });
        match locked {
            Ok(_) | Err(Error::Busy(_)) => {}
            Err(reason) => self.failed(&reason),
        }
    }

    /// The backups of this cluster in this member's folder, each with its size in bytes, oldest first.
    pub(crate) fn list(&self) -> Result<Vec<(Backup, u64)>, Error> {
        let dir = &self.schedule.dir;
        self.taken.lock().retain(|(backup, _)| dir.join(backup.to_string()).try_exists().unwrap_or(true));
        let mut found = match shares::unless_unsupported(list(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Ok(None) => self.taken.lock().clone(),
            found => found.map(Option::unwrap_or_default).map_err(|source| Error::Io {
                doing: "reading",
                path: dir.clone(),
                source,
            })?,
        };
        found.retain(|(backup, _)| backup.cluster_id == self.node.cluster_id);
        Ok(found)
    }

    /// Takes a backup on request, even if none is due. Blocks until the backup is complete.
    pub(crate) fn take_on_request(&self) -> Result<(Backup, u64), Error> {
        self.check_leads()?;
        let Some(mut asked) = self.asked.try_lock() else { return Err(Error::Busy(self.schedule.dir.clone())) };
        let interval = self.schedule.interval.min(MAX_ASK_INTERVAL);
        if let Some(ago) = asked.map(|asked| asked.elapsed()).filter(|ago| *ago < interval) {
            return Err(Error::TooSoon { ago, wait: interval - ago });
        }
        let taken = self.take(true);
        // The next requested backup must also wait after a failed one, which may have kept the disk just as busy.
        if !matches!(taken, Err(Error::NotLeader(_) | Error::Busy(_))) {
            *asked = Some(Instant::now());
        }
        taken
    }

    fn take(&self, is_asked: bool) -> Result<(Backup, u64), Error> {
        let started = Instant::now();
        let taken = self.write(is_asked);
        match &taken {
            Ok((backup, bytes)) => {
                *self.failed.lock() = None;
                self.node.telemetry.metrics.backup_seconds.observe(started.elapsed().as_secs_f64());
                let dir = self.schedule.dir.display();
                info!(
                    "backup-dir" = %dir, name = %backup, revision = backup.revision, bytes, took = ?started.elapsed(),
                    "took a backup and verified it"
                );
                self.remove_expired(backup);
                self.count();
                self.warn_of_future_backups();
            }
            Err(Error::NotLeader(_) | Error::Busy(_) | Error::NoSpace { is_asked: true, .. }) => {}
            Err(reason) => self.failed(reason),
        }
        taken
    }

    /// Takes a backup if one is due.
    fn take_if_due(&self) {
        self.count();
        if !self.leads() || self.has_just_failed() {
            return;
        }
        // If the folder cannot be read, a backup counts as due. The attempt to take one then reports the error.
        let now_s = now_s();
        let newest = self.list().ok().and_then(|list| newest_of(&list, now_s));
        let is_due =
            newest.is_none_or(|(newest, _)| Duration::from_secs(now_s - newest.taken_s) >= self.schedule.interval);
        if is_due {
            // `take` has already logged the error.
            let _ = self.take(false);
        }
    }

    fn write(&self, is_asked: bool) -> Result<(Backup, u64), Error> {
        self.check_leads()?;
        let dir = &self.schedule.dir;
        make_dir(dir)?;
        let _lock = lock(dir)?;
        remove_unfinished(dir)?;
        let source = Source::open(self.node.clone(), self.watchdog.clone());
        let source = source.map_err(|detail| Error::Write { path: dir.clone(), detail })?;
        check_free_space(dir, source.bytes, is_asked)?;
        // A store without any writes is at revision 1, but has no rows. `snapshot status` reports revision 0 for its
        // backup, so the name of the backup has revision 0, too.
        let revision = if source.revision == 1 { 0 } else { source.revision };
        let backup = Backup { taken_s: now_s(), revision, cluster_id: self.node.cluster_id };
        let part = Part { path: dir.join(format!("{UNFINISHED}{backup}")) };
        let path = &part.path;
        let io = |doing| move |source| Error::Io { doing, path: path.clone(), source };
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(path).map_err(io("creating"))?;
        let mut paced = Paced { backups: self, file: &file, pace: Mutex::new(Pace::new()), unsynced_bytes: 0 };
        let written = source.write_to(&mut paced);
        self.check_leads()?;
        written.map_err(|detail| Error::Write { path: path.clone(), detail })?;
        file.sync_all().map_err(io("syncing"))?;
        forget_pages(&file);
        let bytes = file.metadata().map_err(io("reading"))?.len();
        paced.pace = Mutex::new(Pace::new());
        let verified = backup::verify(&paced, bytes, Some(backup.revision));
        self.check_leads()?;
        verified.map_err(|source| Error::Verify { path: path.clone(), source })?;
        let target = dir.join(backup.to_string());
        fs::rename(path, &target).map_err(io("renaming"))?;
        shares::sync_folder(dir).map_err(|source| Error::Io { doing: "syncing", path: dir.clone(), source })?;
        self.taken.lock().push((backup, bytes));
        Ok((backup, bytes))
    }

    fn remove_expired(&self, newest: &Backup) {
        let Ok(list) = self.list() else { return };
        let all: Vec<Backup> = list.into_iter().map(|(backup, _)| backup).collect();
        for old in expired(&all, newest, now_s(), self.schedule.retention.as_secs()) {
            self.watchdog.progress();
            match fs::remove_file(self.schedule.dir.join(old.to_string())) {
                Ok(()) => info!(name = %old, "removed a backup that is older than --backup-retention"),
                Err(error) => warn!(name = %old, error = %error, "failed to remove an old backup"),
            }
        }
    }

    fn count(&self) {
        let Ok(list) = self.list() else { return };
        self.node.telemetry.metrics.backup_files.set(list.len() as i64);
        let (taken_s, bytes) = newest_of(&list, now_s()).map_or((0, 0), |(newest, bytes)| (newest.taken_s, bytes));
        self.node.telemetry.metrics.backup_last_success_s.set(taken_s as i64);
        self.node.telemetry.metrics.backup_last_bytes.set(bytes as i64);
    }

    /// Warns of backups that are dated in the future. Such a backup does not count as the newest one, and does not
    /// expire yet.
    fn warn_of_future_backups(&self) {
        let now_s = now_s();
        let Ok(list) = self.list() else { return };
        for (backup, _) in list.iter().filter(|(backup, _)| backup.taken_s > now_s) {
            warn!(
                name = %backup, taken = %backup.taken(),
                "a backup is dated ahead of this member's clock: it does not count as the last one, and stays until \
                 it is older than --backup-retention; check the clocks of all members"
            );
        }
    }

    fn failed(&self, reason: &Error) {
        *self.failed.lock() = Some(Instant::now());
        self.node.telemetry.metrics.backup_failures.inc();
        error!(
            "backup-dir" = %self.schedule.dir.display(), error = %reason,
            "failed to take a backup, will retry; older backups are kept"
        );
    }

    /// Whether it is too early for another attempt.
    fn has_just_failed(&self) -> bool {
        self.failed.lock().is_some_and(|failed| failed.elapsed() < self.schedule.interval.min(MAX_RETRY_INTERVAL))
    }

    fn hang(&self) -> Error {
        let text = format!("no answer for {}s; check its disk or its mount", self.watchdog.limit.as_secs());
        let source = io::Error::new(io::ErrorKind::TimedOut, text);
        Error::Io { doing: "waiting for", path: self.schedule.dir.clone(), source }
    }

    fn no_thread(&self, source: io::Error) -> Error {
        Error::Io { doing: "running a thread for", path: self.schedule.dir.clone(), source }
    }

    fn leads(&self) -> bool {
        self.node.status().leader == self.node.member_id && !self.node.is_stopping()
    }

    fn check_leads(&self) -> Result<(), Error> {
        if self.leads() {
            return Ok(());
        }
        let leader = self.node.status().leader;
        let urls = self.node.membership().member(leader).map(|member| member.client_urls.clone());
        Err(Error::NotLeader(urls.unwrap_or_default()))
    }
}

/// The unfinished file of a backup. Dropping this value removes the file. A complete backup is not removed, because
/// it has been renamed by then.
struct Part {
    path: PathBuf,
}

impl Drop for Part {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// The file of a backup, with a limited rate of reads and writes. Both fail once this member has lost its
/// leadership.
struct Paced<'a> {
    backups: &'a Backups,
    file: &'a File,
    pace: Mutex<Pace>,
    unsynced_bytes: u64,
}

struct Pace {
    started: Instant,
    bytes: u64,
}

impl Pace {
    fn new() -> Pace {
        Pace { started: Instant::now(), bytes: 0 }
    }
}

impl Paced<'_> {
    fn keep(&self, bytes: usize) -> io::Result<()> {
        if !self.backups.leads() {
            return Err(io::Error::other("this member has lost its leadership"));
        }
        self.backups.watchdog.progress();
        let mut pace = self.pace.lock();
        pace.bytes += bytes as u64;
        let until = Duration::from_micros(pace.bytes.saturating_mul(1_000_000) / PACE_BYTES_PER_S);
        let early = until.saturating_sub(pace.started.elapsed());
        // Shorter pauses are skipped. Their time adds up until one longer pause makes up for them.
        if early > Duration::from_millis(5) {
            std::thread::sleep(early);
        }
        Ok(())
    }
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.keep(bytes.len())?;
        let written = self.file.write(bytes)?;
        self.unsynced_bytes += written as u64;
        if self.unsynced_bytes >= UNSYNCED_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ReadAt for Paced<'_> {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.keep(out.len())?;
        self.file.read_exact_at(out, offset)
    }
}

fn make_dir(dir: &Path) -> Result<(), Error> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|source| Error::Io { doing: "creating the folder of --backup-dir,", path: dir.to_owned(), source })
}

/// Locks the folder. Only the holder of the lock writes backups there, even if members of several clusters share
/// the folder.
fn lock(dir: &Path) -> Result<File, Error> {
    let path = dir.join(LOCK);
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
    let failed = |source| Error::Io { doing: "locking", path: path.clone(), source };
    let file = file.map_err(failed)?;
    if shares::lock(&file).map_err(failed)? { Ok(file) } else { Err(Error::Busy(dir.to_owned())) }
}

/// Removes backups that a killed process has left unfinished. The caller holds the lock, so no other process is
/// writing them.
fn remove_unfinished(dir: &Path) -> Result<(), Error> {
    let io = |doing| move |source| Error::Io { doing, path: dir.to_owned(), source };
    for entry in shares::unless_unsupported(fs::read_dir(dir)).map_err(io("reading"))?.into_iter().flatten() {
        let name = entry.map_err(io("reading"))?.file_name();
        let is_ours = name.to_str().and_then(|name| name.strip_prefix(UNFINISHED)).and_then(Backup::parse).is_some();
        if is_ours {
            fs::remove_file(dir.join(&name)).map_err(io("removing an unfinished backup in"))?;
            warn!(name = %name.to_string_lossy(), "removed a backup that was never finished");
        }
    }
    Ok(())
}

/// Checks the free disk space before anything is written. A backup must not fill the disk, because the log may be on
/// the same disk. A requested backup must also leave space for the next scheduled one.
fn check_free_space(dir: &Path, bytes: u64, is_asked: bool) -> Result<(), Error> {
    let free =
        free_bytes(dir).map_err(|source| Error::Io { doing: "checking the space in", path: dir.to_owned(), source })?;
    let wanted = bytes.saturating_mul(if is_asked { 2 } else { 1 }).saturating_add(LEFT_BYTES);
    if free < wanted {
        return Err(Error::NoSpace { dir: dir.to_owned(), free, wanted, bytes, is_asked });
    }
    Ok(())
}

/// Drops the file from the page cache, as far as the system allows, so that the verification reads the disk.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
fn forget_pages(file: &File) {
    // The call is only advice, so its result does not matter.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn at(urls: &[String]) -> String {
    if urls.is_empty() { String::new() } else { format!(" at {}", urls.join(",")) }
}
