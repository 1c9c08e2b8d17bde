//! An in-memory disk for tests of the store. It can lose unsynced writes in a crash, and can fail after a given
//! number of changes.
//!
//! The disk follows the contract of `lockstep_core::ports::disk`. After a crash, any subset of the unsynced sectors may
//! have survived, and every change of a file name since the last `sync_dir` is lost. The simulator's disk,
//! `lockstep_sim::disk`, models more faults, such as a full disk and misdirected writes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use lockstep_core::ports::disk::{Disk, DiskFile, Open};

const SECTOR: usize = 512;

#[derive(Debug, Default)]
pub struct SmallDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    files: Vec<Content>,
    /// How many more changes succeed before all later changes fail. `None`: no limit.
    left: Option<u64>,
    reads: u64,
    /// The number of the read that will be faulty, counted from 0, and the kind of fault.
    fault: Option<(u64, ReadFault)>,
}

/// A transient read fault: it happens once, and the next read is correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFault {
    /// The read fails.
    Error,
    /// The read succeeds, but one bit differs from the disk.
    Bit,
}

#[derive(Clone, Debug, Default)]
struct Content {
    now: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
}

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
}

#[derive(Debug)]
struct SmallFile {
    state: Arc<Mutex<State>>,
    file: usize,
}

impl SmallDisk {
    /// Returns the disk as a crash leaves it. `keep` decides for each unsynced sector, and for each unsynced change
    /// of a file's length, whether it survives.
    pub fn crash(&self, mut keep: impl FnMut() -> bool) -> SmallDisk {
        let state = self.state.lock().unwrap();
        let files = state.files.iter().map(|f| f.crash(&mut keep)).collect();
        let names = state.durable_names.clone();
        let state = State { names: names.clone(), durable_names: names, files, ..State::default() };
        SmallDisk { state: Arc::new(Mutex::new(state)) }
    }

    /// Lets the next `changes` changes succeed and every later change fail. With `None` all changes succeed.
    pub fn fail_after(&self, changes: Option<u64>) {
        self.state.lock().unwrap().left = changes;
    }

    /// The number of reads so far.
    pub fn reads(&self) -> u64 {
        self.state.lock().unwrap().reads
    }

    /// Injects a fault into one read: the next one if `nth` is 0, the one after it if `nth` is 1, and so on.
    pub fn fault_read(&self, nth: u64, fault: ReadFault) {
        let mut state = self.state.lock().unwrap();
        state.fault = Some((state.reads + nth, fault));
    }

    /// Flips a bit of a file on the disk. Handles that are already open read the flipped bit, too.
    pub fn flip(&self, path: &str, offset: usize) {
        let mut state = self.state.lock().unwrap();
        let file = state.names[path];
        state.files[file].now[offset] ^= 1;
        state.files[file].durable[offset] ^= 1;
    }

    pub fn read(&self, path: &str) -> Vec<u8> {
        let state = self.state.lock().unwrap();
        state.files[state.names[path]].now.clone()
    }

    /// Creates or replaces a file; it is durable at once.
    pub fn plant(&self, path: &str, bytes: &[u8]) {
        let mut state = self.state.lock().unwrap();
        let content = Content { now: bytes.to_vec(), durable: bytes.to_vec(), unsynced: Vec::new() };
        state.files.push(content);
        let file = state.files.len() - 1;
        state.names.insert(path.to_string(), file);
        state.durable_names.insert(path.to_string(), file);
    }
}

impl Content {
    fn apply(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
        if bytes.len() < offset + data.len() {
            set_len(bytes, offset + data.len());
        }
        bytes[offset..offset + data.len()].copy_from_slice(data);
    }

    fn crash(&self, keep: &mut impl FnMut() -> bool) -> Content {
        let mut bytes = self.durable.clone();
        for change in &self.unsynced {
            match change {
                Change::Length(len) if keep() => set_len(&mut bytes, *len),
                Change::Length(_) => {}
                Change::Write(offset, data) => {
                    let mut at = *offset;
                    while at < offset + data.len() {
                        let end = ((at / SECTOR + 1) * SECTOR).min(offset + data.len());
                        if keep() {
                            Self::apply(&mut bytes, at, &data[at - offset..end - offset]);
                        }
                        at = end;
                    }
                }
            }
        }
        Content { now: bytes.clone(), durable: bytes, unsynced: Vec::new() }
    }
}

/// Does the same as `bytes.resize(len, 0)`, which writes byte by byte in a build without optimisations, and would need
/// nine tenths of the time of some tests.
fn set_len(bytes: &mut Vec<u8>, len: usize) {
    static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
    bytes.truncate(len);
    bytes.reserve(len - bytes.len());
    while bytes.len() < len {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(len - bytes.len())]);
    }
}

impl State {
    fn spend(&mut self) -> io::Result<()> {
        match &mut self.left {
            Some(0) => Err(io::Error::other("the disk has failed")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn file(&self, path: &str) -> io::Result<usize> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for SmallDisk {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock().unwrap();
        let file = match (state.file(path), how) {
            (Ok(_), Open::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Ok(file), _) => file,
            (Err(error), Open::Existing) => return Err(error),
            (Err(_), _) => {
                state.spend()?;
                state.files.push(Content::default());
                let file = state.files.len() - 1;
                state.names.insert(path.to_string(), file);
                file
            }
        };
        Ok(Arc::new(SmallFile { state: self.state.clone(), file }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        // `path` exists if it is a file, or a directory with files.
        let is_it =
            |name: &String| name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        Ok(self.state.lock().unwrap().names.keys().any(is_it))
    }

    fn create_dir_all(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let state = self.state.lock().unwrap();
        Ok(state.names.keys().filter_map(|n| n.strip_prefix(path)?.strip_prefix('/')).map(str::to_string).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.spend()?;
        let file = state.file(from)?;
        state.names.remove(from);
        state.names.insert(to.to_string(), file);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.spend()?;
        state.names.remove(path).map(|_| ()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, _path: &str) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.spend()?;
        state.durable_names = state.names.clone();
        Ok(())
    }
}

impl DiskFile for SmallFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().unwrap().files[self.file].now.len() as u64)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        let offset = offset as usize;
        let found = state.files[self.file].now.get(offset..offset + out.len());
        out.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        let fault = state.fault.filter(|(nth, _)| *nth == state.reads);
        state.reads += 1;
        match fault {
            Some((_, ReadFault::Error)) => return Err(io::Error::from_raw_os_error(5)),
            Some((_, ReadFault::Bit)) if !out.is_empty() => out[out.len() / 2] ^= 1,
            _ => {}
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.spend()?;
        let file = &mut state.files[self.file];
        Content::apply(&mut file.now, offset as usize, data);
        file.unsynced.push(Change::Write(offset as usize, data.to_vec()));
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.spend()?;
        let file = &mut state.files[self.file];
        set_len(&mut file.now, len as usize);
        file.unsynced.push(Change::Length(len as usize));
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if self.len()? < len { self.set_len(len) } else { Ok(()) }
    }

    fn reserve(&self, _len: u64) -> io::Result<()> {
        self.state.lock().unwrap().spend()
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.spend()?;
        let file = &mut state.files[self.file];
        file.durable.clone_from(&file.now);
        file.unsynced.clear();
        Ok(())
    }
}
