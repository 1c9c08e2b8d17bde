//! Operations without a running member: restoring snapshots, importing from etcd, inspection, certificates.
//!
//! ```text
//! archive/       restores and verifies an archive
//! backups.rs     lists and verifies the scheduled backups in a folder
//! file.rs        random access to a snapshot file, for `interop/`
//! directory.rs   creates a member's data directory atomically
//! restore.rs     creates a data directory from a snapshot
//! salvage/       creates a data directory from a damaged one
//! alarms.rs      names or removes the alarms of a restored store
//! import.rs      creates a data directory from that of a stopped etcd
//! prepared.rs    converts the data of a running etcd for a later import
//! export.rs      creates an etcd's data directory from that of a stopped member
//! etcd_dir.rs    reads etcd's data directories and the folders of `etcdctl backup`
//! migrate.rs     copies the keys of the v2 API to the v3 API
//! transformer.rs runs the program of `migrate --transformer`
//! interrupt.rs   lets a command remove its unfinished files after a signal
//! replay.rs      applies log entries to a store
//! inspect.rs     opens a data directory read-only
//! maintain.rs    defragments, hashes and verifies the store of a data directory
//! log_dump.rs    decodes the log of a data directory
//! pki/           makes and checks certificates
//! ```
//!
//! Like the server, the module uses the disk of `os/disk.rs` and the parser of `--initial-cluster` in `net/`. It
//! prints nothing: callers receive progress as events.

mod alarms;
pub(crate) mod archive;
pub mod backups;
pub mod directory;
pub mod etcd_dir;
pub mod export;
pub mod file;
pub mod import;
pub mod inspect;
pub(crate) mod interrupt;
pub mod log_dump;
pub mod maintain;
pub mod migrate;
pub mod pki;
pub mod prepared;
pub mod replay;
pub mod restore;
pub(crate) mod salvage;
pub mod transformer;

pub use file::Snapshot;
pub use restore::{Event, Request, restore};
