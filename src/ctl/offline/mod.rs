//! Operations without a running member: restoring snapshots, importing from etcd, inspection, certificates.
//!
//! ```text
//! archive/       restores and verifies an archive
//! backups.rs     lists and verifies the scheduled backups in a folder
//! restore.rs     creates a data directory from a snapshot
//! salvage/       creates a data directory from a damaged one
//! ending.rs      what these ways to a new cluster share
//! alarms.rs      names or removes the alarms of a restored store
//! export.rs      creates an etcd's data directory from that of a stopped member
//! migrate.rs     copies the keys of the v2 API to the v3 API
//! transformer.rs runs the program of `migrate --transformer`
//! interrupt.rs   lets a command remove its unfinished files after a signal
//! inspect.rs     opens a data directory read-only
//! maintain.rs    defragments, hashes and verifies the store of a data directory
//! log_dump.rs    decodes the log of a data directory
//! pki/           makes and checks certificates
//! ```
//!
//! What the server needs, too, is in `src/host/datadir/`. The module prints nothing: callers receive progress as
//! events.
//!
//! # What the commands read and write
//!
//! * **`lockstepctl snapshot save`** writes `NAME.part`, verifies the digest, syncs the file, renames it, and syncs the
//!   directory. If `NAME` is a mount point, the complete file is copied into it.
//! * **`lockstepctl snapshot restore`** builds a store with the new cluster's members, and a log that begins after the
//!   store's consistent index. A member that joins later, or an initial member that starts empty, is therefore sent a
//!   snapshot.
//! * **`lockstepctl cluster restore`** does the same for every member. It reads each directory back and compares it
//!   with the first.
//! * **`lockstepctl salvage`** reads the store without redb, verifying each page against the checksum in its parent,
//!   and reads the log record by record. `src/ctl/offline/salvage/` combines both with a backup and the archive, and
//!   writes the result as a restore does.
//! * **`lockstepctl import`** loads etcd's database like a snapshot, then applies the committed entries of etcd's log.
//!   The keys of the v2 API come from the last `.snap` file and all later entries. The new log continues with etcd's
//!   hard state and uncommitted entries.
//! * **`lockstepctl export`** writes the store as an etcd database, its log position as a `.snap` file, and the entries
//!   that are not in the store as an etcd log.

mod alarms;
pub(crate) mod archive;
pub(crate) mod backups;
mod ending;
pub mod export;
pub mod inspect;
pub(crate) mod interrupt;
pub(crate) mod log_dump;
pub(crate) mod maintain;
pub(crate) mod migrate;
pub mod pki;
pub mod restore;
pub(crate) mod salvage;
pub(crate) mod transformer;

pub use file::Snapshot;
pub use lockstep_core::member::replay;
pub(crate) use lockstep_host::datadir::etcd_dir;
pub use lockstep_host::datadir::{directory, file, import, prepared, swap};
pub(crate) use lockstep_host::datadir::{fence, leftovers};
pub use restore::{Event, Request, restore};
