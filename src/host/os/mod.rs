//! The operating system, for the server and for the tools: files, limits and error texts.
//!
//! ```text
//! background    work beside a busy server: low priority, small writes
//! disk          the real disk behind the `Disk` port, and the lock of a data directory
//! names         notices that an open file has lost its name
//! cached_reads  reads that do not wait for a disk
//! disk_space    retries writes on a full disk
//! backup_dir    lists a folder of scheduled backups
//! shares        locks and syncs in folders for backups, as far as they can
//! process       hides secrets from the process list, and sets up the resolver
//! family        stops a command with its descendants
//! memory        the heap of the process, and its limit
//! memory_lock   keeps the process from being swapped out
//! queue         the messages that wait for a thread
//! steps         a state machine whose steps any thread may do
//! sync          the primitives of the queue
//! open_files    the limit of open files, divided among connections
//! host_name     the host name of an IP address
//! replace       replaces files atomically
//! ```

pub mod background;
pub mod backup_dir;
pub mod cached_reads;
pub mod disk;
pub mod disk_space;
pub mod family;
pub mod host_name;
pub mod memory;
#[cfg(target_os = "linux")]
pub mod memory_lock;
#[cfg(not(target_os = "linux"))]
pub mod memory_lock {
    pub fn lock() -> Result<(), String> {
        Err("--memory-mlock works on Linux only: omit the flag".to_owned())
    }
}
pub mod names;
pub mod open_files;
pub mod process;
pub mod queue;
pub mod replace;
pub mod shares;
pub mod steps;
mod sync;

use std::fmt::Display;

/// The operating system's error text as Go prints it: it begins with a lower-case letter, and has no error number.
pub fn errno_text(error: &dyn Display) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut chars = text.chars();
    chars.next().map(|c| c.to_lowercase().chain(chars).collect()).unwrap_or_default()
}
