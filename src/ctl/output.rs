//! The output file of a command. The file gets its name only when it is complete and durable; an interrupted
//! command leaves at most `<name>.part`.
//!
//! The file gets its name by a rename. But a rename would also replace a named pipe that another program reads, a
//! device, or `/dev/stdout`, which is a symbolic link. So the target is checked first. Pipes and character devices
//! are written directly, and messages for the user never mix with them. If the target is a symbolic link, the file that
//! it points to is replaced, and the link stays. A file on which something is mounted cannot be
//! replaced: the complete output is copied into it. Directories, sockets and block devices are
//! refused before anything is changed.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use lockstep_host::os::shares;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::offline::file::reason;
use crate::{emit, say_error};

/// A chain of more symbolic links than this is considered a cycle.
const LINKS_MAX: usize = 40;
/// The number of received chunks that may wait until they are written.
const CHUNKS_WAITING: usize = 8;

/// The target of the output.
#[derive(Debug)]
enum Target {
    /// The path of a regular file, which may exist already.
    File(PathBuf),
    Stream(File),
    /// Standard output, by whatever path it was named.
    Stdout(File),
}

/// An output file that is being written.
#[derive(Debug)]
pub struct Output {
    path: PathBuf,
    /// The temporary file, and its final name.
    part: Option<(PathBuf, PathBuf)>,
    file: File,
    is_stdout: bool,
}

impl Output {
    /// Opens the output. If `path` is a named pipe, blocks until there is a reader.
    pub fn create(path: &Path) -> Result<Output, String> {
        let path = path.to_owned();
        match target(&path)? {
            Target::Stream(file) => Ok(Output { path, part: None, file, is_stdout: false }),
            Target::Stdout(file) => Ok(Output { path, part: None, file, is_stdout: true }),
            Target::File(target) => {
                let mut part = target.as_os_str().to_owned();
                part.push(".part");
                let part = PathBuf::from(part);
                let mut options = OpenOptions::new();
                // The file is truncated only after the lock has shown that no other command is writing it.
                options.write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW);
                let shown = part.display();
                let failed = |error: io::Error| format!("could not open {shown} (open {shown}: {})", reason(&error));
                let file = options.open(&part).map_err(failed)?;
                if !shares::lock(&file).map_err(failed)? || !is_named(&file, &part) {
                    return Err(format!("could not open {shown}: another command is writing it"));
                }
                file.set_len(0).map_err(failed)?;
                Ok(Output { path, part: Some((part, target)), file, is_stdout: false })
            }
        }
    }

    /// The temporary file, if there is one.
    pub fn part(&self) -> Option<&Path> {
        self.part.as_ref().map(|(part, _)| part.as_path())
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Starts a thread that writes chunks in order. Must be called within a Tokio runtime.
    pub fn chunks(&self) -> Result<Chunks, String> {
        let mut file = self.file.try_clone().map_err(|error| self.io_error("write", &error))?;
        let (sender, mut waiting) = mpsc::channel::<Bytes>(CHUNKS_WAITING);
        let written = tokio::task::spawn_blocking(move || {
            while let Some(chunk) = waiting.blocking_recv() {
                file.write_all(&chunk)?;
            }
            Ok(())
        });
        Ok(Chunks { sender, written })
    }

    /// Makes the complete file durable, and gives it its final name.
    pub fn finish(mut self) -> Result<(), String> {
        let Some((part, target)) = &self.part else { return Ok(()) };
        self.file.sync_all().map_err(|error| self.io_error("sync", &error))?;
        match fs::rename(part, target) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                // If copying fails, the temporary file is the only complete one, and must stay.
                let (part, target) = self.part.take().expect("it was just used");
                return copy_into(&part, &target);
            }
            Err(error) => {
                let why = format!("rename {} {}: {}", part.display(), target.display(), reason(&error));
                return Err(format!("could not rename {} to {} ({why})", part.display(), target.display()));
            }
        }
        let above = above(target).to_owned();
        self.part = None;
        shares::sync_folder(&above).map_err(|error| format!("sync {}: {}", above.display(), reason(&error)))
    }

    /// Returns a function that prints messages for the user: on standard output or, if the file is written there,
    /// on standard error.
    pub(crate) fn info_printer(&self) -> fn(&str) {
        if self.is_stdout { say_error } else { |text| emit(format!("{text}\n").as_bytes()) }
    }

    pub(crate) fn io_error(&self, doing: &str, error: &io::Error) -> String {
        format!("{doing} {}: {}", self.part().unwrap_or(&self.path).display(), reason(error))
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some((part, _)) = &self.part {
            // An error of this call is not reported, because the command already fails with an earlier error.
            let _ = fs::remove_file(part);
        }
    }
}

/// Copies the complete output into an existing file, and removes the temporary file.
fn copy_into(part: &Path, target: &Path) -> Result<(), String> {
    let copied = File::open(part).and_then(|mut from| {
        let mut to = OpenOptions::new().write(true).truncate(true).open(target)?;
        io::copy(&mut from, &mut to)?;
        to.sync_all()
    });
    copied.map_err(|error| {
        let (target, part) = (target.display(), part.display());
        format!("could not write {target}: {}; the complete output is in {part}", reason(&error))
    })?;
    fs::remove_file(part).map_err(|error| format!("remove {}: {}", part.display(), reason(&error)))
}

/// Whether the open file still has the name `path`. Before this command had the lock, another command may have
/// finished the same file and renamed it.
fn is_named(file: &File, path: &Path) -> bool {
    let id = |found: io::Result<fs::Metadata>| found.ok().map(|found| (found.dev(), found.ino()));
    id(file.metadata()).is_some_and(|own| id(fs::symlink_metadata(path)) == Some(own))
}

/// A channel to the thread that writes an [`Output`].
#[derive(Debug)]
pub struct Chunks {
    sender: mpsc::Sender<Bytes>,
    written: JoinHandle<io::Result<()>>,
}

impl Chunks {
    /// Passes a chunk to the thread. Returns `false` if writing has failed; then [`Chunks::end`] returns the error.
    pub async fn push(&self, chunk: Bytes) -> bool {
        self.sender.send(chunk).await.is_ok()
    }

    pub async fn end(self) -> io::Result<()> {
        drop(self.sender);
        self.written.await.unwrap_or_else(|why| Err(io::Error::other(why)))
    }
}

fn target(path: &Path) -> Result<Target, String> {
    let shown = path.display();
    let failed =
        |doing: &str, error: io::Error| format!("could not open {shown} ({doing} {shown}: {})", reason(&error));
    let kind = match fs::metadata(path) {
        Ok(kind) => kind,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Target::File(end_of_links(path)?)),
        Err(error) => return Err(failed("stat", error)),
    };
    let refuse = |what: &str| Err(format!("{shown} is {what}: use a file or a pipe"));
    if let Some(file) = stdout_if(&kind) {
        return if file.is_terminal() { refuse("a terminal") } else { Ok(Target::Stdout(file)) };
    }
    let of = kind.file_type();
    if of.is_file() {
        // A path like `/proc/self/fd/3` may lead to an open file that was deleted. Such a file can only be written
        // directly.
        return match fs::canonicalize(path) {
            Ok(target) => Ok(Target::File(target)),
            Err(_) => OpenOptions::new().write(true).open(path).map(Target::Stream).map_err(|e| failed("open", e)),
        };
    }
    if of.is_dir() || of.is_socket() || of.is_block_device() {
        return refuse(if of.is_dir() {
            "a directory"
        } else if of.is_socket() {
            "a socket"
        } else {
            "a block device"
        });
    }
    let file = OpenOptions::new().write(true).open(path).map_err(|error| failed("open", error))?;
    if file.is_terminal() { refuse("a terminal") } else { Ok(Target::Stream(file)) }
}

/// Returns standard output if `kind` is the metadata of the same file.
fn stdout_if(kind: &Metadata) -> Option<File> {
    let out = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    let own = out.metadata().ok()?;
    ((own.dev(), own.ino()) == (kind.dev(), kind.ino())).then_some(out)
}

/// The path at the end of a chain of symbolic links. The file is created there, so that the links stay.
fn end_of_links(path: &Path) -> Result<PathBuf, String> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(next) => path = above(&path).join(next),
            Err(_) => return Ok(path),
        }
    }
    Err(format!("{} has too many levels of symbolic links", path.display()))
}

fn above(path: &Path) -> &Path {
    path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
