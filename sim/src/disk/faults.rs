//! The calls by which tests and simulated faults make a disk fail.
//!
//! Each fault is armed by a call; the disk itself draws no faults. The head of `sim/src/disk/mod.rs` describes the
//! model.

use std::io;

use super::misdirected::Aim;
use super::{Loss, MemDisk, Node, State};

/// What reads return for data that was unsynced when a sync failed. Later syncs do not write this data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailedSync {
    /// The new bytes, until the next crash. If a new write touches the same sector, the next sync writes the whole
    /// sector, and so makes these bytes durable after all.
    #[default]
    Linger,
    /// The old bytes, at once.
    Revert,
}

/// An armed power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fuse {
    /// This many more operations that change the disk succeed, and the power fails at the next one.
    Operations(u64),
    /// The power fails at the next sync of a directory that has pending changes.
    DirSync,
}

/// The kind of a transient error: one call fails with EIO, and later calls succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Once {
    Read,
    /// A write fails, and writes nothing.
    Write,
    /// A write succeeds, but its data is lost before it reaches the disk. The next sync of the file makes all other
    /// data of the file durable, and then fails because of the lost data.
    WriteBack,
}

/// Corrupted bits of one byte of a file. `path` is the name that the file had when the fault was injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Corruption {
    pub path: String,
    pub offset: u64,
    pub mask: u8,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    pub sync: Option<(String, u64)>,
    pub failed_sync: FailedSync,
    pub capacity: Option<u64>,
    pub once: Option<(Once, String)>,
    /// Whether the transient error that was armed last has been returned to a caller.
    pub reported: bool,
    pub aim: Option<Aim>,
}

impl Faults {
    pub(super) fn take_sync_failure(&mut self, path: &str) -> bool {
        let Some((pattern, times)) = &mut self.sync else { return false };
        if !path.contains(pattern.as_str()) {
            return false;
        }
        *times = if *times == u64::MAX { u64::MAX } else { *times - 1 };
        if *times == 0 {
            self.sync = None;
        }
        true
    }

    pub(super) fn take_once(&mut self, what: Once, path: &str) -> bool {
        let is_it = |(armed, pattern): &mut (Once, String)| *armed == what && path.contains(pattern.as_str());
        let is_taken = self.once.take_if(is_it).is_some();
        // When a write-back is lost, the write itself returns no error. Only the next sync reports the loss.
        self.reported |= is_taken && what != Once::WriteBack;
        is_taken
    }
}

impl MemDisk {
    /// The power fails, and comes back at once. `loss` says what happens to unsynced data. Open handles become
    /// invalid. A power failure that was armed is disarmed; all other faults stay armed.
    ///
    /// `choose(bound)` makes the decisions that `loss` leaves open. It returns a number below `bound`; 0 always
    /// means that the data in question is lost.
    pub fn crash(&self, loss: Loss, choose: &mut dyn FnMut(usize) -> usize) {
        self.state().crash(loss, choose);
    }

    /// Arms a power failure. `mutations` more operations that change the disk succeed. The next such operation
    /// fails, and so does every call after it. `u64::MAX` disarms the power failure.
    pub fn crash_after(&self, mutations: u64) {
        self.state().fuse = (mutations < u64::MAX).then_some(Fuse::Operations(mutations));
    }

    /// Arms a power failure: the power fails at the next sync of a directory whose names have changed since its
    /// last sync.
    pub fn crash_before_dir_sync(&self) {
        self.state().fuse = Some(Fuse::DirSync);
    }

    /// Whether a power failure is armed.
    pub(crate) fn is_fused(&self) -> bool {
        self.state().fuse.is_some()
    }

    /// Cuts the power now; [`MemDisk::restart`] brings it back.
    pub fn power_off(&self) {
        self.state().crashed = true;
    }

    /// Whether the power is off.
    pub fn crashed(&self) -> bool {
        self.state().crashed
    }

    /// Brings the power back after [`MemDisk::crash_after`] or [`MemDisk::power_off`]. The arguments decide about
    /// unsynced data, as in [`MemDisk::crash`].
    pub fn restart(&self, loss: Loss, choose: &mut dyn FnMut(usize) -> usize) {
        self.crash(loss, choose);
    }

    /// Arms a failing sync: the next `times` calls of `sync_data` fail on files that were opened by a path that
    /// contains `path`. With `u64::MAX`, all such calls fail; with 0, none.
    pub fn fail_sync(&self, path: &str, times: u64) {
        self.state().faults.sync = (times > 0).then(|| (path.to_owned(), times));
    }

    pub fn fail_sync_once(&self) {
        self.fail_sync("", 1);
    }

    pub fn after_failed_sync(&self, mode: FailedSync) {
        self.state().faults.failed_sync = mode;
    }

    /// Limits the disk space to `bytes` more than the files use now; `None` removes the limit.
    pub fn full_after(&self, bytes: Option<u64>) {
        let mut state = self.state();
        let used = state.used();
        state.faults.capacity = bytes.map(|bytes| used + bytes);
    }

    /// Whether the disk space is limited ([`MemDisk::full_after`]).
    pub(crate) fn is_limited(&self) -> bool {
        self.state().faults.capacity.is_some()
    }

    /// Whether a failing `sync_data` is armed.
    pub(crate) fn fails_sync(&self) -> bool {
        self.state().faults.sync.is_some()
    }

    /// Arms a transient error of the kind `what`. It hits the next matching call on a file that was opened by a
    /// path that contains `path`. Later calls succeed.
    pub fn fail_once(&self, what: Once, path: &str) {
        let faults = &mut self.state().faults;
        (faults.once, faults.reported) = (Some((what, path.to_owned())), false);
    }

    /// Whether a transient error is armed.
    pub(crate) fn fails_once(&self) -> bool {
        self.state().faults.once.is_some()
    }

    /// Disarms the transient error. If the data of a write-back was lost and no sync has reported this yet, the
    /// next sync writes the data after all. Returns whether the error has been returned to a caller since
    /// [`MemDisk::fail_once`].
    pub fn stop_failing_once(&self) -> bool {
        let mut state = self.state();
        state.each_file(|file| file.write_lost());
        state.faults.once = None;
        std::mem::take(&mut state.faults.reported)
    }

    /// Flips one bit of a file on the medium. The bit stays wrong until its byte is overwritten, or until
    /// [`MemDisk::repair`] flips it back.
    pub fn flip_bit(&self, path: &str, offset: u64, bit: u8) -> io::Result<()> {
        self.flip_bits(path, offset, 1 << (bit % 8))
    }

    /// Flips those bits of the byte at `offset` that are set in `mask`.
    pub fn flip_bits(&self, path: &str, offset: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state();
        let inode = state.find(path)?;
        let file = state.file_mut(inode)?;
        if offset >= file.len() {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, format!("{path} has no offset {offset}")));
        }
        file.corruption.push(Corruption { path: path.to_owned(), offset, mask });
        Ok(())
    }

    /// Undoes [`MemDisk::flip_bit`] with the same arguments, even if the file has been renamed since. Returns false
    /// if the corruption no longer exists, because the byte was overwritten or the file is gone.
    pub fn repair(&self, path: &str, offset: u64, bit: u8) -> bool {
        self.repair_bits(path, offset, 1 << (bit % 8))
    }

    /// Undoes [`MemDisk::flip_bits`] with the same arguments, as [`MemDisk::repair`] does for one bit.
    pub(crate) fn repair_bits(&self, path: &str, offset: u64, mask: u8) -> bool {
        let repaired = Corruption { path: path.to_owned(), offset, mask };
        let mut found = false;
        self.state().each_file(|file| {
            let before = file.corruption.len();
            file.corruption.retain(|corruption| *corruption != repaired);
            found |= file.corruption.len() < before;
        });
        found
    }

    /// If `on` is true, all reads of the file at `path` fail with EIO from now on. If `on` is false, undoes the
    /// earlier call with the same `path`, even if the file has been renamed since.
    pub fn read_error(&self, path: &str, on: bool) -> io::Result<()> {
        let mut state = self.state();
        if on {
            let inode = state.find(path)?;
            state.file_mut(inode)?.unreadable = Some(path.to_owned());
        } else {
            state.each_file(|file| file.unreadable = file.unreadable.take().filter(|by| by != path));
        }
        Ok(())
    }
}

impl State {
    pub(super) fn each_file(&mut self, mut f: impl FnMut(&mut super::File)) {
        for node in self.nodes.values_mut() {
            if let Node::File(file) = node {
                f(file);
            }
        }
    }
}
