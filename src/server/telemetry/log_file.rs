//! A log file that is rotated, with the names and the rules of lumberjack, which etcd uses.
//!
//! ```text
//! etcd.log                                the newest lines
//! etcd-2026-11-22T07-59-16.831.log        older ones; the time is that of the rotation
//! etcd-2026-11-21T19-03-40.114.log.gz     the same, with `"compress": true`
//! ```
//!
//! No line is lost silently. If the file cannot be written, because its disk is full for example, the lines go to
//! standard error, and the file says so as soon as it can be written again. If somebody moves or deletes the file or
//! its folder, both are created again.

use std::borrow::Cow;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use lockstep_core::calendar;
use lockstep_host::os::errno_text;
use parking_lot::Mutex;

/// The length of the time in a file's name.
const STAMP_BYTES: usize = "2006-01-02T15-04-05.000".len();
const COMPRESSED: &str = ".gz";

/// The settings of `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The file is rotated before it exceeds this size.
    pub max_bytes: u64,
    /// Older files are deleted. 0 keeps them.
    pub max_age_days: u64,
    /// The number of rotated files to keep. 0 keeps all.
    pub max_backups: u64,
    /// Whether the times in the names are local, not UTC.
    pub local_time: bool,
    pub compress: bool,
}

/// What the log has to say about its own file.
#[derive(Debug)]
pub enum Trouble<'a> {
    /// Lines go to standard error from now on, because the file cannot be written.
    Diverted { path: &'a Path, error: &'a str },
    /// The file can be written again. `lines` are missing in it.
    Resumed { lines: u64, error: &'a str },
    /// The file grows beyond its limit.
    NotRotated { error: &'a str },
}

pub struct LogFile {
    path: PathBuf,
    rotation: Option<Rotation>,
    open: Option<Open>,
    /// Whether standard error gets every line anyway, as another output.
    is_on_stderr: bool,
    /// How many lines could not be written since the last one that was, and why.
    missing: Option<(u64, String)>,
    is_too_long: bool,
    /// Whether the file ends with an incomplete line.
    is_torn: bool,
    /// Whether a thread of [`LogFile::tidy`] waits for its turn. While an earlier one hangs, no more of them start.
    tidy_waits: Arc<AtomicBool>,
}

struct Open {
    file: File,
    /// The device and the inode, by which a file is recognised. `None` for a pipe or a terminal.
    id: Option<(u64, u64)>,
    bytes: u64,
    /// Whether the last line is incomplete.
    is_torn: bool,
}

impl LogFile {
    /// Opens or creates the file. Its folder is created only if the file is rotated, as in etcd.
    pub fn open(path: &str, rotation: Option<Rotation>, is_on_stderr: bool) -> io::Result<LogFile> {
        let mut file = LogFile::unopened(path, rotation, is_on_stderr);
        // With rotation, an error is reported by the first line.
        if rotation.is_none() {
            file.open = Some(Open::at(&file.path, None)?);
        }
        file.tidy();
        Ok(file)
    }

    /// A file that its first line opens.
    pub(super) fn unopened(path: &str, rotation: Option<Rotation>, is_on_stderr: bool) -> LogFile {
        LogFile {
            path: path.into(),
            rotation,
            open: None,
            is_on_stderr,
            missing: None,
            is_too_long: false,
            is_torn: false,
            tidy_waits: Arc::default(),
        }
    }

    /// Writes a line. `describe` returns the log line about a trouble of this file.
    pub fn write(&mut self, line: &str, describe: impl Fn(Trouble<'_>) -> String) {
        let text = match &self.missing {
            None => Cow::Borrowed(line),
            Some((lines, error)) => Cow::Owned(describe(Trouble::Resumed { lines: *lines, error }) + line),
        };
        let Err(error) = self.try_write(&text, &describe) else {
            self.missing = None;
            return;
        };
        let error = errno_text(&error);
        let mut text = String::new();
        if self.missing.is_none() {
            text = describe(Trouble::Diverted { path: &self.path, error: &error });
        }
        if !self.is_on_stderr {
            text.push_str(line);
        }
        // The next line opens the file again, because another one may be in its place by then.
        self.is_torn |= self.open.take().is_some_and(|open| open.is_torn);
        let lines = self.missing.take().map_or(0, |(lines, _)| lines);
        self.missing = Some((lines + 1, error));
        // Nothing is left to report an error to.
        let _ = io::stderr().write_all(text.as_bytes());
    }

    /// Writes lines, and removes those that were written whole from `lines`. The caller deals with an error.
    pub(super) fn write_lines(&mut self, lines: &mut &str) -> io::Result<()> {
        let describe = |trouble: Trouble<'_>| {
            tracing::warn!(?trouble, "the audit log grows beyond its limit");
            String::new()
        };
        let result = self.make_room(lines.len(), &describe).and_then(|open| {
            let before = open.bytes + u64::from(open.is_torn);
            let result = open.append(lines);
            let written = &lines.as_bytes()[..open.bytes.saturating_sub(before) as usize];
            *lines = &lines[written.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1)..];
            result
        });
        result.inspect_err(|_| self.is_torn |= self.open.take().is_some_and(|open| open.is_torn))
    }

    fn try_write(&mut self, text: &str, describe: &impl Fn(Trouble<'_>) -> String) -> io::Result<()> {
        self.make_room(text.len(), describe)?.append(text)
    }

    /// Opens or rotates the file, as needed for so many more bytes.
    fn make_room(&mut self, bytes: usize, describe: &impl Fn(Trouble<'_>) -> String) -> io::Result<&mut Open> {
        if self.open.as_ref().is_none_or(|open| open.was_moved(&self.path)) {
            self.open = None;
            let mut open = Open::again(&self.path, self.rotation.is_some())?;
            open.is_torn = std::mem::take(&mut self.is_torn) && open.bytes > 0;
            self.open = Some(open);
        }
        let most = self.rotation.map_or(u64::MAX, |rotation| rotation.max_bytes);
        let length = self.open.as_ref().map_or(0, |open| open.bytes);
        let mut notice = String::new();
        if length > 0 && length + bytes as u64 > most {
            match self.rotate() {
                Ok(()) => self.is_too_long = false,
                Err(error) if self.open.is_none() => return Err(error),
                Err(error) if !self.is_too_long => {
                    self.is_too_long = true;
                    notice = describe(Trouble::NotRotated { error: &errno_text(&error) });
                }
                Err(_) => {}
            }
        }
        let open = self.open.as_mut().ok_or(io::ErrorKind::NotFound)?;
        open.append(&notice).map(|()| open)
    }

    /// Renames the file, and begins a new one.
    fn rotate(&mut self) -> io::Result<()> {
        let (Some(rotation), Some(open)) = (self.rotation, &self.open) else { return Ok(()) };
        let mode = open.file.metadata()?.mode() & 0o777;
        let names = Names::of(&self.path);
        let mut now = SystemTime::now();
        let mut backup = names.at(&stamp(now, rotation.local_time));
        while backup.exists() || compressed(&backup).exists() {
            now += Duration::from_millis(1);
            backup = names.at(&stamp(now, rotation.local_time));
        }
        fs::rename(&self.path, &backup)?;
        self.open = None;
        self.open = Some(Open::at(&self.path, Some(mode))?);
        self.tidy();
        Ok(())
    }

    /// Deletes and compresses rotated files, on a thread of its own. If the process ends meanwhile, the next one
    /// continues.
    fn tidy(&self) {
        // Static, because this thread may outlive its member, whose next start has the same files.
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let Some(rotation) = self.rotation else { return };
        if self.tidy_waits.swap(true, Ordering::SeqCst) {
            return;
        }
        let (path, waits) = (self.path.clone(), self.tidy_waits.clone());
        let tidy = move || {
            let _guard = ONE_AT_A_TIME.lock();
            waits.store(false, Ordering::SeqCst);
            tidy(&path, rotation);
        };
        // Without a thread, the files wait for the next rotation.
        if std::thread::Builder::new().name("log-files".to_owned()).spawn(tidy).is_err() {
            self.tidy_waits.store(false, Ordering::SeqCst);
        }
    }
}

impl Open {
    fn at(path: &Path, mode: Option<u32>) -> io::Result<Open> {
        let mut options = OpenOptions::new();
        options.append(true).create(true);
        if let Some(mode) = mode {
            options.mode(mode);
        }
        let file = options.open(path)?;
        let metadata = file.metadata()?;
        let id = metadata.is_file().then(|| (metadata.dev(), metadata.ino()));
        Ok(Open { file, id, bytes: metadata.len(), is_torn: false })
    }

    /// Opens the file after it, or its folder, has vanished. Nobody but the owner may read a rotated file, as in
    /// etcd.
    fn again(path: &Path, is_rotated: bool) -> io::Result<Open> {
        if let Some(folder) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o755).create(folder)?;
        }
        Open::at(path, is_rotated.then_some(0o600))
    }

    /// Whether the file's path now leads to another file, or to none.
    fn was_moved(&self, path: &Path) -> bool {
        let Some(id) = self.id else { return false };
        fs::metadata(path).map_or(true, |metadata| (metadata.dev(), metadata.ino()) != id)
    }

    fn append(&mut self, text: &str) -> io::Result<()> {
        if self.is_torn && !text.is_empty() {
            self.write_all(b"\n")?;
        }
        self.write_all(text.as_bytes())
    }

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.file.write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    bytes = &bytes[count..];
                    self.bytes += count as u64;
                    self.is_torn = !bytes.is_empty();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The names of a file's backups: `etcd-`, a time, and `.log`.
struct Names {
    folder: PathBuf,
    start: String,
    end: String,
}

impl Names {
    fn of(path: &Path) -> Names {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // As in Go, the extension of `.log` is the whole name.
        let (start, end) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Names { folder: folder.to_owned(), start: format!("{start}-"), end: end.to_owned() }
    }

    fn at(&self, stamp: &str) -> PathBuf {
        self.folder.join(format!("{}{stamp}{}", self.start, self.end))
    }

    /// The time in the name of a backup; `None` for any other file.
    fn stamp_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        let name = name.strip_suffix(COMPRESSED).filter(|_| self.end != COMPRESSED).unwrap_or(name);
        let stamp = name.strip_prefix(&*self.start)?.strip_suffix(&*self.end)?;
        let is_like = |(at, byte): (usize, u8)| match at {
            4 | 7 | 13 | 16 => byte == b'-',
            10 => byte == b'T',
            19 => byte == b'.',
            _ => byte.is_ascii_digit(),
        };
        (stamp.len() == STAMP_BYTES && stamp.bytes().enumerate().all(is_like)).then_some(stamp)
    }
}

fn compressed(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED);
    name.into()
}

/// Deletes the backups that are too many or too old, and compresses the others. An error leaves a file as it is.
fn tidy(path: &Path, rotation: Rotation) {
    let names = Names::of(path);
    let Ok(entries) = fs::read_dir(&names.folder) else { return };
    let found = entries.flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some((names.stamp_of(&name)?.to_owned(), entry.path()))
    });
    let mut found: Vec<(String, PathBuf)> = found.collect();
    // The order of the times is also that of their texts.
    found.sort_unstable_by(|a, b| b.cmp(a));
    let oldest = match rotation.max_age_days {
        0 => String::new(),
        days => {
            let age = Duration::from_secs(days.saturating_mul(86_400));
            stamp(SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH), rotation.local_time)
        }
    };
    let mut last = String::new();
    let mut kept = 0;
    for (stamp, path) in found {
        // A file and its unfinished compressed copy count as one.
        kept += u64::from(stamp != last);
        let is_surplus = rotation.max_backups > 0 && kept > rotation.max_backups;
        if is_surplus || stamp < oldest {
            let _ = fs::remove_file(&path);
        } else if rotation.compress && !path.to_string_lossy().ends_with(COMPRESSED) && compress(&path).is_err() {
            let _ = fs::remove_file(compressed(&path));
        }
        last = stamp;
    }
}

fn compress(path: &Path) -> io::Result<()> {
    let mut from = File::open(path)?;
    let to = File::create(compressed(path))?;
    to.set_permissions(Permissions::from_mode(from.metadata()?.mode()))?;
    let mut encoder = GzEncoder::new(to, Compression::default());
    io::copy(&mut from, &mut encoder)?;
    encoder.finish()?;
    fs::remove_file(path)
}

/// A time in the form in which it stands in the names of files: `2026-11-22T07-59-16.831`.
fn stamp(time: SystemTime, is_local: bool) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let unix_s = since.as_secs() as i64;
    let offset_s = if is_local { utc_offset_s(unix_s) } else { 0 };
    format!("{}.{:03}", calendar::of_unix(unix_s + offset_s), since.subsec_millis()).replace(':', "-")
}

/// The difference between local time and UTC.
fn utc_offset_s(unix_s: i64) -> i64 {
    // SAFETY: all zeros are a valid value of this plain struct.
    let mut local: libc::tm = unsafe { std::mem::zeroed() };
    // SAFETY: localtime_r reads the time and writes into `local`; both outlive the call.
    let known = unsafe { libc::localtime_r(&(unix_s as _), &mut local) };
    if known.is_null() { 0 } else { local.tm_gmtoff }
}
