//! What server, proxies and tools share outside of the deterministic core.
//!
//! A module uses only modules below it in this list, which `tests/tidy.rs` enforces:
//!
//! ```text
//! archive   the bucket of an archive: object stores, compression, encryption
//! datadir   creates data directories, and converts those of etcd
//! command   from the flags of a command to its client
//! client    a client of etcd's API
//! report    what a member reports about itself, with the codes of its problems
//! net       addresses, connections and TLS
//! os        the operating system: files, limits, error texts
//! text      text as people write it: lines, sizes, times, YAML
//! pflag     command lines as those of etcdctl and of etcd's proxies
//! golang    Go's text formats, as etcd and etcdctl print them
//! ```

pub mod archive;
pub mod client;
pub mod command;
pub mod datadir;
pub mod golang;
pub mod net;
pub mod os;
pub mod pflag;
pub mod report;
pub mod text;
