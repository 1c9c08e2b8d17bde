//! etcd's files: its database, its snapshots and its write-ahead log.

#[doc(inline)]
pub use lockstep_core::interop::*;

/// The files `*.snap` of etcd.
pub mod raft_snapshot {
    #[doc(inline)]
    pub use lockstep_core::interop::raft_snapshot::*;
    #[doc(hidden)]
    pub use lockstep_core::interop::v2_store::V2Store;
}

/// The write-ahead log of etcd.
pub mod wal {
    #[doc(inline)]
    pub use lockstep_core::interop::wal::*;

    /// The meaning of an entry.
    pub mod request {
        #[doc(hidden)]
        pub use lockstep_core::interop::wal::request::EtcdEntry as Meaning;
        #[doc(inline)]
        pub use lockstep_core::interop::wal::request::*;
    }
}
