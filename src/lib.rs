//! Lockstep, a replacement for etcd: deterministic state machines, which are tested in simulation.
//!
//! This crate is the library's API. The crates behind it, such as `lockstep-core`, change freely. A program that
//! follows the examples below keeps working; `CHANGELOG.md` has the step for any other change.
//!
//! | to | use | feature |
//! | --- | --- | --- |
//! | drive a member from an event loop of your own | [`member`], with your own [`ports`] | |
//! | use the store or the log alone | [`mvcc`], [`wal`] | |
//! | read and write etcd's files | [`interop`] | |
//! | build and read etcd's messages | [`proto`] | |
//! | give these a folder of the file system | [`os::disk`] | `server` or `ctl` |
//! | start and stop members inside your program or test | [`embed`] | `server` |
//! | make your process a server or a proxy | [`server`], [`proxy`] | `server` |
//! | call a cluster | [`client`], with connections from [`net`] | `server` or `ctl` |
//! | run a command of `lockstepctl` | [`ctl`] | `ctl` |
//! | restore, import or inspect a data directory | [`offline`] | `ctl` |
//!
//! Both features are on by default. Without them, the library has no clock, socket or thread. The crate `lockstep-sim`
//! simulates whole clusters.
//!
//! # Examples
//!
//! These run with the tests. They also use the crates `prost` 0.14, `tempfile`, `tokio` and `tonic` 0.14.
//! `docs/library.md` in the source explains them.
//!
//! ## Embed members
//!
//! ```no_run
#![doc = include_str!("../examples/embed.rs")]
//! ```
//!
//! ## Use the store alone
//!
//! ```no_run
#![doc = include_str!("../examples/store.rs")]
//! ```
//!
//! ## Drive members from your own loop
//!
//! ```no_run
#![doc = include_str!("../examples/drive.rs")]
//! ```

pub use lockstep_core::{CLUSTER_VERSION, ETCD_VERSION, VERSION};
#[cfg(any(feature = "server", feature = "ctl"))]
pub use lockstep_host::os::process::begin as begin_process;
#[cfg(feature = "server")]
pub use lockstep_host::os::process::refuse_huge_pages;
pub use lockstep_proto as proto;

/// A client of etcd's API, with the failover, retries and error texts of etcd's Go client.
#[cfg(any(feature = "server", feature = "ctl"))]
pub mod client {
    pub use lockstep_host::client::credentials::Identity;
    pub use lockstep_host::client::{Channel, Client, Log, Retry, Settings, cluster, kv, lease, maintenance};
}

/// The commands of `lockstepctl`.
#[cfg(feature = "ctl")]
pub mod ctl {
    pub use lockstep_ctl::{program_name, run};
}

/// Members inside a program or a test. `docs/library.md` says how they differ from a server process.
#[cfg(feature = "server")]
pub mod embed {
    pub use lockstep_server::start::embed::{Builder, Error, Member};
}

/// etcd's file formats.
pub mod interop {
    pub use lockstep_core::interop::ReadAt;

    /// etcd's database.
    pub mod bbolt {
        pub use lockstep_core::interop::bbolt::{Bucket, Db, Error, Layout, Plan, Rows, Writer};
    }

    /// A database, followed by its digest.
    pub mod snapshot {
        pub use lockstep_core::interop::snapshot::{Error, Sealed, Sum, verify};
    }

    /// etcd's write-ahead log.
    pub mod wal {
        pub use lockstep_core::interop::wal::write::Writer;
        pub use lockstep_core::interop::wal::{Error, File, Log, Mark, Metadata};
    }
}

/// One member as synchronous state machines, for an event loop of your own.
pub mod member {
    /// What applying a request gives.
    pub mod apply {
        pub use lockstep_core::member::apply::{Change, Input, Reply, Response};
    }

    /// Reads a member from its disk, or creates it.
    pub mod boot {
        pub use lockstep_core::member::boot::{Booted, Config, Error, RaftConfig, WAL_DIR, boot};
    }

    /// The four stages of a member, and their messages.
    pub mod driver {
        pub use lockstep_core::member::driver::{
            ApplyStage, BackendStage, Confirmed, ConsensusStage, Done, HashJob, Job, LogStage, NeverFull, Notice,
            Output, Received, Refused, Snapshots, Space, Stages, ToApply, ToBackend, ToConsensus, ToLog, WaitingReads,
        };
    }

    /// etcd's errors.
    pub mod error {
        pub use lockstep_core::member::error::{Code, EtcdError};
    }

    /// The members of a cluster.
    pub mod membership {
        pub use lockstep_core::member::membership::{Member, Membership};

        /// IDs, computed as etcd does.
        pub mod ids {
            pub use lockstep_core::member::membership::ids::{cluster_id, member_id};
        }
    }

    /// Tells one start of a member from all others.
    pub mod nonce {
        pub use lockstep_core::member::nonce::Nonce;
    }

    /// What consensus takes, and what it reports.
    pub mod raft {
        pub use lockstep_core::member::raft::{Consensus, Input, Proposal, ReadRequest, Role, Status};
    }
}

/// The multi-version key-value store.
pub mod mvcc {
    pub use lockstep_core::mvcc::{
        Backend, Batch, Committed, CompactProgress, OpenError, Options, Store, View, WriteTxn,
    };

    /// Reads and writes, on views and in transactions.
    pub mod read {
        pub use lockstep_core::mvcc::read::{Error, RangeOptions, RangeResult, Read, Revision, Write, prefix_end};
    }
}

/// Connections of clients.
#[cfg(any(feature = "server", feature = "ctl"))]
pub mod net {
    /// Certificates and keys, as etcd's flags name them.
    pub mod tls {
        pub use lockstep_host::net::tls::{Client, ClientSettings, ServerSettings, Settings};
    }
}

/// Tools for the data directories of stopped members.
#[cfg(feature = "ctl")]
pub mod offline {
    /// Converts etcd's data directory.
    pub mod import {
        pub use lockstep_ctl::offline::import::{Error, Event, Imported, Request, import};
    }

    /// Opens a store for reading.
    pub mod inspect {
        pub use lockstep_ctl::offline::inspect::{Error, Looked, Stopped, open_file, open_member};
    }

    /// Makes a data directory from a snapshot.
    pub mod restore {
        pub use lockstep_ctl::offline::restore::{Error, Event, Request, restore};
    }
}

/// The ports of a real machine.
#[cfg(any(feature = "server", feature = "ctl"))]
pub mod os {
    /// A folder of the file system.
    pub mod disk {
        pub use lockstep_host::os::disk::{DirLock, RealDisk};
    }
}

/// The interfaces between a member and its environment.
pub mod ports {
    /// Time, as the caller tells it.
    pub mod clock {
        pub use lockstep_core::ports::clock::Instant;
    }

    /// Random numbers.
    pub mod dice {
        pub use lockstep_core::ports::dice::{Dice, SeededDice};
    }

    /// Files.
    pub mod disk {
        pub use lockstep_core::ports::disk::{Disk, DiskFile, Open};
    }
}

/// Makes the process a gateway or a gRPC proxy.
#[cfg(feature = "server")]
pub mod proxy {
    pub use lockstep_proxy::main;
}

/// Makes the process a member.
#[cfg(feature = "server")]
pub mod server {
    pub use lockstep_server::discovery::Error;
    pub use lockstep_server::start::run;

    /// etcd's flags, variables and configuration file.
    pub mod config {
        pub use lockstep_server::config::{Config, Failed, Loaded, Note, Stop, load};
    }
}

/// The write-ahead log.
pub mod wal {
    pub use lockstep_core::wal::{Error, Metadata, Options, Reader, Recovered, SnapshotMark, Spare, Wal};
}
