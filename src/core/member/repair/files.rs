//! What a repair keeps in the data directory. Each step can be repeated after a crash.
//!
//! ```text
//! member/peers.json    who this member is and where its peers are, for when neither log nor store can tell
//! member/damage.json   the last process has ended because of damage that a boot would not find
//! member/aside         exists while log and store are being put aside
//! damaged/member/      what the last repair has put aside; `lockstepctl salvage` can read it
//! ```

use std::io;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Part;
use crate::member::boot::{SNAP_DIR, STORE_PATH, WAL_DIR};
use crate::member::membership::Membership;
use crate::ports::disk::{Disk, Open};

const ASIDE_DIR: &str = "damaged";
const MEMBER_DIR: &str = "member";
const PEERS_PATH: &str = "member/peers.json";
const DAMAGE_PATH: &str = "member/damage.json";
const MOVING_PATH: &str = "member/aside";
const ROOM_PATH: &str = "member/room.tmp";
const HEADROOM_BYTES: u64 = 128 << 20;
const MOST_NOTE_BYTES: u64 = 1 << 20;

/// The disks of a member, as for [`boot`](crate::member::boot::boot).
#[derive(Clone, Debug)]
pub struct Files {
    pub disk: Arc<dyn Disk>,
    pub wal_disk: Arc<dyn Disk>,
    pub wal_dir: String,
}

/// Only a hint: nothing that is safe depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    pub member_id: u64,
    pub cluster_id: u64,
    /// Those of all other members.
    pub peer_urls: Vec<String>,
    /// The files of that member have been put aside.
    pub is_aside: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    pub part: Part,
    pub reason: String,
}

impl Peers {
    pub fn of(member_id: u64, cluster_id: u64, membership: &Membership) -> Peers {
        let others = membership.members().filter(|member| member.id != member_id);
        let peer_urls = others.flat_map(|member| member.peer_urls.clone()).collect();
        Peers { member_id, cluster_id, peer_urls, is_aside: false }
    }
}

impl Files {
    /// `None` if the file is missing or unreadable.
    pub fn peers(&self) -> Option<Peers> {
        self.read(PEERS_PATH)
    }

    /// A member that has never had a peer needs no file. Without the file, no store is fetched.
    pub fn set_peers(&self, peers: &Peers) -> io::Result<()> {
        let is_needless = self.peers().map_or(peers.peer_urls.is_empty(), |known| known == *peers);
        if is_needless { Ok(()) } else { self.write(PEERS_PATH, peers) }
    }

    pub fn damage(&self) -> Option<Damage> {
        self.read(DAMAGE_PATH)
    }

    pub fn set_damage(&self, damage: &Damage) -> io::Result<()> {
        self.write(DAMAGE_PATH, damage)
    }

    pub fn forget_damage(&self) -> io::Result<()> {
        self.remove(DAMAGE_PATH)
    }

    /// If so, [`Files::finish_putting_aside`] must come before a boot, since half of a member's files must not start.
    pub fn is_putting_aside(&self) -> bool {
        self.disk.exists(MOVING_PATH).unwrap_or(false)
    }

    /// Puts log and store aside, in the place of what an earlier repair has left. The directory is then that of a new
    /// member.
    pub fn put_aside(&self) -> io::Result<()> {
        self.clear_aside()?;
        self.write(MOVING_PATH, &())?;
        self.finish_putting_aside()
    }

    pub fn finish_putting_aside(&self) -> io::Result<()> {
        // Files move one by one, because their directories may be mount points.
        move_files(&*self.disk, SNAP_DIR, &aside(SNAP_DIR))?;
        move_files(&*self.wal_disk, &self.wal_dir, &self.log_aside())?;
        self.write(PEERS_PATH, &Peers { is_aside: true, ..self.peers().unwrap_or_default() })?;
        [DAMAGE_PATH, MOVING_PATH].into_iter().try_for_each(|path| self.remove(path))
    }

    /// Whether the disk has space for a store of this size, beside the damaged one.
    pub fn has_room(&self, store_bytes: u64) -> bool {
        let reserve = || self.disk.open(ROOM_PATH, Open::CreateOrExisting)?.reserve(store_bytes + HEADROOM_BYTES);
        reserve().and(self.remove(ROOM_PATH)).is_ok()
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

    fn read<T: DeserializeOwned>(&self, path: &str) -> Option<T> {
        let file = self.disk.open(path, Open::Existing).ok()?;
        let mut bytes = vec![0; file.len().ok()?.min(MOST_NOTE_BYTES) as usize];
        file.read_at(0, &mut bytes).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    fn write(&self, path: &str, note: &impl Serialize) -> io::Result<()> {
        let (temporary, bytes) = (format!("{path}.tmp"), serde_json::to_vec(note)?);
        let file = self.disk.open(&temporary, Open::CreateOrExisting)?;
        file.write_at(0, &bytes).and_then(|()| file.set_len(bytes.len() as u64)).and_then(|()| file.sync_data())?;
        self.disk.rename(&temporary, path)?;
        self.disk.sync_dir(MEMBER_DIR)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        if self.disk.exists(path)? {
            self.disk.remove(path).and_then(|()| self.disk.sync_dir(MEMBER_DIR))
        } else {
            Ok(())
        }
    }
}

fn aside(path: &str) -> String {
    format!("{ASIDE_DIR}/{path}")
}

/// Moves the files of a log or a store. Locks stay, and so does all that Lockstep has not made.
fn move_files(disk: &dyn Disk, from: &str, to: &str) -> io::Result<()> {
    if !disk.exists(from)? {
        return Ok(());
    }
    for name in disk.list(from)?.iter().filter(|name| name.ends_with(".seg") || *name == "db") {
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
