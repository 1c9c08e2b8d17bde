//! Creates data directories, and converts those of etcd. The server and the offline commands both do that.
//!
//! ```text
//! import      creates a data directory from that of a stopped etcd
//! etcd_dir    reads etcd's data directories and the folders of `etcdctl backup`
//! prepared    converts the data of a running etcd for a later import
//! swap        exchanges the files of one program for those of the other
//! leftovers   deals with the files of earlier runs before a swap
//! fence       keeps etcd from starting on Lockstep's files
//! directory   creates a member's data directory atomically
//! replaced    where the members run that a recovery from the archive has replaced
//! file        random access to a snapshot file, for `interop/`
//! damage      decides which errors name `doctor`
//! ```

pub mod damage;
pub mod directory;
pub mod etcd_dir;
pub mod fence;
pub mod file;
pub mod import;
pub mod leftovers;
pub mod prepared;
pub mod replaced;
pub mod swap;
