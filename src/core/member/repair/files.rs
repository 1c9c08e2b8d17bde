//! What a repair keeps in the data directory. Each step can be repeated after a crash.
//!
//! ```text
//! member/peers.json     who this member is and where its peers are, for when neither log nor store can tell
//! member/history.json   the identity of the history; the log has a copy beside it
//! member/former.json    the peers that still have the history from before this member's restore
//! member/rivals.json    the peer URLs of the members that a force has removed, where another one may be forced
//! member/damage.json    the last process has ended because of damage that a boot would not find
//! member/diverged.json  the other members have lost writes that this one has
//! member/left-out       a recovery has made a new cluster without this member
//! member/run.json       the `--rejoin-incarnation` under which these files were last those of a member
//! member/aside          exists while log and store are being put aside
//! damaged/member/       what the last repair has put aside; `lockstepctl salvage` can read it
//! ```

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Part;
use super::marker::{self, read, remove, update, write};
use crate::bit_flip::Corrector;
use crate::member::boot::{SNAP_DIR, STORE_PATH, WAL_DIR};
use crate::member::membership::history::History;
use crate::member::membership::{Membership, replica};
use crate::member::remains::Remains;
use crate::ports::disk::{Disk, Open};
use crate::wal::Wal;
use crate::wal::salvage::Log;

pub const LEFT_OUT_PATH: &str = "member/left-out";
const ASIDE_DIR: &str = "damaged";
const MEMBER_DIR: &str = "member";
const PEERS_PATH: &str = "member/peers.json";
const DAMAGE_NAME: &str = "damage.json";
const HISTORY_NAME: &str = "history.json";
const FORMER_PATH: &str = "member/former.json";
const RIVALS_PATH: &str = "member/rivals.json";
const DIVERGED_PATH: &str = "member/diverged.json";
const INCARNATION_PATH: &str = "member/run.json";
const MOVING_PATH: &str = "member/aside";
const HEADROOM_BYTES: u64 = 128 << 20;
const UNREADABLE: &str = "the marker is damaged, and does not tell more";

/// The disks of a member, as for [`boot`](crate::member::boot::boot).
#[derive(Clone, Debug)]
pub struct Files {
    pub disk: Arc<dyn Disk>,
    pub wal_disk: Arc<dyn Disk>,
    pub wal_dir: String,
}

/// What the last process knew of its cluster. A member starts without it, too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    pub member_id: u64,
    pub cluster_id: u64,
    /// Those of all other members.
    pub peer_urls: Vec<String>,
    /// The files of that member have been put aside.
    pub is_aside: bool,
    /// Whether the last process has [spent](crate::member::life_cycle::force::spends_flag) `--force-new-cluster`.
    /// Release 0.5.0 does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_force_flag: Option<bool>,
    /// With a spent flag: the only other voter [was gone](crate::member::life_cycle::force::PartnerWatch) before the
    /// last process ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_outlived_partner: bool,
    /// The peer URLs in the flags of the last process. The cluster may list other ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertised: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    pub part: Part,
    pub reason: String,
    /// The files are sound, but lack what the member has done since.
    #[serde(default)]
    pub is_old_copy: bool,
    /// The term of the leader that has shown this, and the committed entry that the files lack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<(u64, u64)>,
}

impl Damage {
    pub fn of(part: Part, reason: &str) -> Damage {
        Damage { part, reason: reason.to_owned(), is_old_copy: false, lacks: None }
    }

    pub(super) fn old_copy(reason: &str, lacks: Option<(u64, u64)>) -> Damage {
        Damage { is_old_copy: true, lacks, ..Damage::of(Part::Log, reason) }
    }

    /// Whether the marker stays until the member has a new ID or a cluster of its own, or no peer has what it lacks.
    pub fn forbids_boot(&self) -> bool {
        self.is_old_copy && !mutation!(OldCopyForgotten)
    }
}

impl Peers {
    /// Release 0.5.0 has assumed that of each member of a recovered cluster.
    pub(crate) fn is_force_spent(&self, history: History) -> bool {
        self.has_force_flag.unwrap_or(history.recovery > 0) && !self.peer_urls.is_empty()
    }

    pub fn of(member_id: u64, cluster_id: u64, membership: &Membership) -> Peers {
        let others = replica::sources(membership, member_id);
        let peer_urls = others.flat_map(|member| member.peer_urls.clone()).collect();
        Peers { member_id, cluster_id, peer_urls, ..Peers::default() }
    }
}

impl Files {
    /// `None` if the file is missing or unreadable.
    pub fn peers(&self) -> Option<Peers> {
        read(&*self.disk, PEERS_PATH)
    }

    /// A member that has never had a peer needs no file. Without the file, no store is fetched.
    pub fn set_peers(&self, peers: &Peers) -> io::Result<()> {
        let is_needless = peers.peer_urls.is_empty() && !self.disk.exists(PEERS_PATH)?;
        if is_needless { Ok(()) } else { update(&*self.disk, PEERS_PATH, peers) }
    }

    pub(crate) fn forget_force_flag(&self) -> io::Result<()> {
        let spent = self.peers().filter(|noted| noted.is_force_spent(self.history().unwrap_or_default()));
        spent.map_or(Ok(()), |noted| self.set_peers(&Peers { has_force_flag: Some(false), ..noted }))
    }

    pub fn rivals(&self) -> Vec<String> {
        read(&*self.disk, RIVALS_PATH).unwrap_or_default()
    }

    pub(crate) fn set_rivals(&self, urls: &[String]) -> io::Result<()> {
        if urls.is_empty() { remove(&*self.disk, RIVALS_PATH) } else { update(&*self.disk, RIVALS_PATH, &urls) }
    }

    /// `None` if only earlier releases have run on these files.
    pub fn history(&self) -> Option<History> {
        self.places(HISTORY_NAME).into_iter().find_map(|(disk, path)| read(disk, &path))
    }

    pub fn set_history(&self, history: History) -> io::Result<()> {
        let history = history.or_later(self.history().unwrap_or_default());
        self.places(HISTORY_NAME).into_iter().try_for_each(|(disk, path)| update(disk, &path, &history))
    }

    /// Before a new log is created.
    pub(crate) fn forget_former_log(&self) -> io::Result<()> {
        remove(&*self.disk, FORMER_PATH).and_then(|()| self.set_rivals(&[])).and_then(|()| self.forget_left_out())?;
        self.places(HISTORY_NAME).into_iter().try_for_each(|(disk, path)| remove(disk, &path))
    }

    /// Whether the log is as a restore has written it. Only a member that has booted writes markers, so any markers are
    /// about other files.
    pub fn is_unbooted_restore(&self) -> bool {
        self.log().is_some_and(|log| !log.has_booted && log.snapshot == (log.last_index, 1))
    }

    /// Before the first boot of a restore.
    pub(crate) fn forget_former_files(&self) -> io::Result<()> {
        self.forget_former_log().and_then(|()| self.forget_damage()).and_then(|()| remove(&*self.disk, PEERS_PATH))
    }

    /// By member ID. Once the history has its seal, that keeps these peers out.
    pub(crate) fn former(&self) -> BTreeMap<u64, History> {
        let is_sealed = self.history().is_some_and(History::is_named);
        if is_sealed { BTreeMap::new() } else { read(&*self.disk, FORMER_PATH).unwrap_or_default() }
    }

    pub(crate) fn set_former(&self, former: &BTreeMap<u64, History>) -> io::Result<()> {
        if former.is_empty() { remove(&*self.disk, FORMER_PATH) } else { write(&*self.disk, FORMER_PATH, former) }
    }

    /// Whether these are restored files whose identity does not yet tell their cluster from the former one.
    pub fn is_fresh_restore(&self) -> bool {
        let is_sealed = self.history().is_some_and(History::is_named);
        self.peers().is_none() && self.has_unused_log()
            || !self.former().is_empty()
            || match self.log().filter(|log| log.last_index > 0) {
                Some(log) => log.snapshot == (log.last_index, 1) && !(log.has_booted && is_sealed),
                None => !is_sealed && self.has_restored_store(),
            }
    }

    /// Whether the store has keys, although none of its members has run. Only a restore leaves that.
    fn has_restored_store(&self) -> bool {
        let has_members = |remains: &Remains| remains.membership.members().next().is_some();
        let remains = Remains::read(self, |remains| !has_members(remains));
        let Remains { membership, revision, .. } = &remains;
        *revision > 1 && has_members(&remains) && !membership.members().any(|member| membership.has_run(member.id))
    }

    /// Whether these are the files of a new member that has received neither an entry nor a store.
    pub(super) fn are_blank(&self) -> bool {
        self.history().is_none()
            && self.log().is_some_and(|log| log.last_index == 0)
            && Remains::read(self, |_| true).last_index == 0
    }

    /// Whether a member with `--wal-dir` has another log in its data directory, on which nobody has run.
    pub fn has_unused_log(&self) -> bool {
        self.wal_dir != WAL_DIR
            && Wal::exists(&*self.disk, WAL_DIR).unwrap_or(false)
            && !self.disk.exists(&format!("{WAL_DIR}/{HISTORY_NAME}")).unwrap_or(true)
    }

    /// Whether these files have not been a member's under this `--rejoin-incarnation`. An empty one is never new.
    pub fn is_new_incarnation(&self, incarnation: &str) -> bool {
        !incarnation.is_empty() && read::<String>(&*self.disk, INCARNATION_PATH).as_deref() != Some(incarnation)
    }

    pub fn set_incarnation(&self, incarnation: &str) -> io::Result<()> {
        if self.is_new_incarnation(incarnation) { write(&*self.disk, INCARNATION_PATH, &incarnation) } else { Ok(()) }
    }

    /// A damaged marker may have called the files an old copy, so it counts as that.
    pub fn damage(&self) -> Option<Damage> {
        let copies = self.places(DAMAGE_NAME).map(|(disk, path)| marker::bytes(disk, &path));
        let intact = copies.iter().flatten().find_map(|bytes| marker::decode(bytes));
        intact.or_else(|| copies.iter().any(Option::is_some).then(|| Damage::old_copy(UNREADABLE, None)))
    }

    pub fn set_damage(&self, damage: &Damage) -> io::Result<()> {
        let [(log_disk, beside_log), (disk, path)] = self.places(DAMAGE_NAME);
        write(disk, &path, damage)?;
        // A separate log could vote again after the data directory has been emptied.
        if damage.is_old_copy && self.wal_dir != WAL_DIR { write(log_disk, &beside_log, damage) } else { Ok(()) }
    }

    /// Why these files may be the last copy of acknowledged writes. A boot could lose them to the leader's snapshot.
    pub fn divergence(&self) -> Option<String> {
        marker::bytes(&*self.disk, DIVERGED_PATH).map(|bytes| marker::decode(&bytes).unwrap_or(UNREADABLE.to_owned()))
    }

    pub fn set_divergence(&self, reason: &str) -> io::Result<()> {
        write(&*self.disk, DIVERGED_PATH, &reason)
    }

    /// Whether a recovery has left out the member of this log. With others like it, it could form a second quorum.
    pub(crate) fn is_left_out(&self) -> bool {
        self.disk.exists(LEFT_OUT_PATH).unwrap_or(false) && Wal::exists(&*self.wal_disk, &self.wal_dir).unwrap_or(true)
    }

    /// The file is empty, so it needs no free block.
    pub fn set_left_out(&self) -> io::Result<()> {
        self.disk.open(LEFT_OUT_PATH, Open::CreateOrExisting)?.sync_data()?;
        self.disk.sync_dir(MEMBER_DIR)
    }

    pub(crate) fn forget_left_out(&self) -> io::Result<()> {
        remove(&*self.disk, LEFT_OUT_PATH)
    }

    pub fn forget_damage(&self) -> io::Result<()> {
        remove(&*self.disk, DIVERGED_PATH)?;
        self.places(DAMAGE_NAME).into_iter().try_for_each(|(disk, path)| remove(disk, &path))
    }

    /// If so, [`Files::finish_putting_aside`] must come before a boot, since half of a member's files must not start.
    pub fn is_putting_aside(&self) -> bool {
        self.disk.exists(MOVING_PATH).unwrap_or(false)
    }

    /// Puts log and store aside, in the place of what an earlier repair has left. The directory is then that of a new
    /// member.
    pub fn put_aside(&self) -> io::Result<()> {
        self.clear_aside()?;
        write(&*self.disk, MOVING_PATH, &())?;
        self.finish_putting_aside()
    }

    pub fn finish_putting_aside(&self) -> io::Result<()> {
        // Files move one by one, because their directories may be mount points.
        move_files(&*self.disk, SNAP_DIR, &aside(SNAP_DIR))?;
        move_files(&*self.wal_disk, &self.wal_dir, &self.log_aside())?;
        write(&*self.disk, PEERS_PATH, &Peers { is_aside: true, ..self.peers().unwrap_or_default() })?;
        self.forget_damage().and_then(|()| remove(&*self.disk, MOVING_PATH))
    }

    /// Like [`Files::put_aside`], but deletes the files.
    pub fn discard(&self) -> io::Result<()> {
        self.put_aside().and_then(|()| self.clear_aside())
    }

    /// Whether the disk has space for a store of this size, beside the damaged one. An earlier one makes way.
    pub fn has_room(&self, store_bytes: u64) -> bool {
        try_reserve(&*self.disk, MEMBER_DIR, store_bytes.saturating_sub(size(&*self.disk, &aside(SNAP_DIR)))).is_ok()
    }

    /// Deletes what an earlier repair has left, if a third store does not fit. The repair would do that at its end.
    pub(super) fn make_room(&self) -> io::Result<()> {
        if !self.has_store_aside()? || !self.disk.exists(STORE_PATH)? {
            return Ok(());
        }
        let store_bytes = size(&*self.disk, SNAP_DIR).max(size(&*self.disk, &aside(SNAP_DIR)));
        try_reserve(&*self.disk, MEMBER_DIR, store_bytes).or_else(|_| self.clear_aside())
    }

    /// Whether log and store must go to make space for a new member with a store of this size.
    pub(super) fn are_in_the_way(&self, store_bytes: u64) -> bool {
        let store_bytes = store_bytes.saturating_sub(size(&*self.disk, &aside(SNAP_DIR)));
        let log_bytes = size(&*self.wal_disk, &self.wal_dir).saturating_sub(size(&*self.wal_disk, &self.log_aside()));
        let reserved = match self.wal_dir == WAL_DIR {
            true => try_reserve(&*self.disk, MEMBER_DIR, store_bytes.saturating_add(log_bytes)),
            false => try_reserve(&*self.disk, MEMBER_DIR, store_bytes)
                .and_then(|()| try_reserve(&*self.wal_disk, &self.wal_dir, log_bytes)),
        };
        reserved.is_err_and(|error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }

    /// What [`Files::discard`] would free in the data directory.
    pub(super) fn size_bytes(&self) -> u64 {
        [SNAP_DIR, WAL_DIR].iter().map(|dir| size(&*self.disk, dir) + size(&*self.disk, &aside(dir))).sum()
    }

    pub(super) fn has_store_aside(&self) -> io::Result<bool> {
        self.disk.exists(&aside(STORE_PATH))
    }

    pub(super) fn put_store_aside(&self) -> io::Result<()> {
        if !self.disk.exists(STORE_PATH)? {
            return Ok(());
        }
        self.clear_aside()?;
        move_file(&*self.disk, STORE_PATH, &aside(STORE_PATH))?;
        self.disk.sync_dir(&aside(SNAP_DIR)).and_then(|()| self.disk.sync_dir(SNAP_DIR))
    }

    /// `None` unless its end is readable.
    pub(crate) fn log(&self) -> Option<Log> {
        let log = Log::read(&*self.wal_disk, &self.wal_dir, &Corrector::with_budget(0), &mut |_, _| {});
        log.ok().filter(|log| !log.is_cut)
    }

    /// `--wal-dir` is usually on another file system.
    fn log_aside(&self) -> String {
        if self.wal_dir == WAL_DIR { aside(WAL_DIR) } else { format!("{}/{ASIDE_DIR}", self.wal_dir) }
    }

    fn clear_aside(&self) -> io::Result<()> {
        for (disk, dir) in [(&self.disk, aside(SNAP_DIR)), (&self.wal_disk, self.log_aside())] {
            disk.create_dir_all(&dir)?;
            disk.list(&dir)?.iter().try_for_each(|name| disk.remove(&format!("{dir}/{name}")))?;
            let mut ends = dir.match_indices('/').map(|(end, _)| end).chain([0, dir.len()]);
            ends.try_for_each(|end| disk.sync_dir(&dir[..end]))?;
        }
        Ok(())
    }

    /// The places of a note: beside the log, and in the data directory.
    fn places(&self, name: &str) -> [(&dyn Disk, String); 2] {
        // The log may be at the root of its disk.
        let beside_log = if self.wal_dir.is_empty() { name.to_owned() } else { format!("{}/{name}", self.wal_dir) };
        [(&*self.wal_disk, beside_log), (&*self.disk, format!("{MEMBER_DIR}/{name}"))]
    }
}

fn try_reserve(disk: &dyn Disk, dir: &str, bytes: u64) -> io::Result<()> {
    let path = format!("{dir}/room.tmp");
    let reserve = || disk.open(&path, Open::CreateOrExisting)?.reserve(bytes.saturating_add(HEADROOM_BYTES));
    reserve().and(remove(disk, &path))
}

/// The size of the log or the store in a directory.
fn size(disk: &dyn Disk, dir: &str) -> u64 {
    let names = disk.list(dir).unwrap_or_default().into_iter();
    let own = names.filter(|name| name == "db" || name.ends_with(".seg") || name.ends_with(".spare"));
    own.filter_map(|name| disk.open(&format!("{dir}/{name}"), Open::Existing).ok()?.len().ok()).sum()
}

fn aside(path: &str) -> String {
    format!("{ASIDE_DIR}/{path}")
}

/// Moves the files of a log or a store. Locks stay, and so does all that Lockstep has not made.
fn move_files(disk: &dyn Disk, from: &str, to: &str) -> io::Result<()> {
    if !disk.exists(from)? {
        return Ok(());
    }
    for name in
        disk.list(from)?.iter().filter(|name| name.ends_with(".seg") || ["db", HISTORY_NAME].contains(&&name[..]))
    {
        move_file(disk, &format!("{from}/{name}"), &format!("{to}/{name}"))?;
    }
    // A new log has the sequence numbers of the old one, so it must not reuse a segment.
    for name in disk.list(from)?.iter().filter(|name| name.ends_with(".spare") || name.contains(".snap.")) {
        disk.remove(&format!("{from}/{name}"))?;
    }
    disk.sync_dir(to).and_then(|()| disk.sync_dir(from))
}

/// A file on another file system than the data directory stays in its own directory, under another name.
fn move_file(disk: &dyn Disk, from: &str, to: &str) -> io::Result<()> {
    match disk.rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => disk.rename(from, &format!("{from}.damaged")),
        moved => moved,
    }
}
