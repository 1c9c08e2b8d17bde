//! etcd's file formats: its bbolt database, snapshots (a database followed by its digest), and its write-ahead log. See
//! also [`lockstep_core::interop`].

pub use lockstep_core::interop::ReadAt;

/// Scheduled backups: file names, expiry and verification.
pub mod backup {
    pub use lockstep_core::interop::backup::{Backup, Error, expired, verify};
}

/// The file format of bbolt, etcd's storage engine: a copy-on-write B+ tree of buckets in one file.
pub mod bbolt {
    pub use lockstep_core::interop::bbolt::{Bucket, Db, Error, Layout, PAGE_BYTES, Plan, Rows, Writer};
}

/// etcd's schema on top of bbolt: the buckets, their keys and values, and the invariants between them.
pub mod etcd {
    pub use lockstep_core::interop::etcd::{
        Auth, CLUSTER_VERSION, CONF_STATE, Error, Etcd, KEY, KeyRow, Member, Progress, REVISIONS, STORAGE_VERSION,
        key_of,
    };
}

/// etcd's `.snap` files: the index and term of a raft snapshot, and the v2 store at that index.
pub mod raft_snapshot {
    pub use lockstep_core::interop::raft_snapshot::{Error, MAX_BYTES, RaftSnapshot};
    #[doc(hidden)]
    pub use lockstep_core::interop::v2_store::V2Store;
}

/// Releases of etcd, as members report them and databases record them.
pub mod release {
    pub use lockstep_core::interop::release::Release;
}

/// Selects the parts of a snapshot that a new cluster keeps: keys, those of the v2 API too, leases, users and alarms.
pub mod restore {
    pub use lockstep_core::interop::restore::NewCluster;
}

/// SHA-256 of whole databases.
pub mod sha256 {
    pub use lockstep_core::interop::sha256::Sha256;
}

/// Snapshot files: a database followed by the SHA-256 digest of all its bytes.
pub mod snapshot {
    pub use lockstep_core::interop::snapshot::{DIGEST_BYTES, Error, Sealed, Sum, database_bytes, verify};
}

/// Computes what etcd's `snapshot status` prints, in one pass over all rows of all buckets.
pub mod status {
    pub use lockstep_core::interop::status::{Counter, Status, status};
}

/// Converts between Lockstep's store and etcd's database: `Export` writes a view of the store as a database, and `load`
/// creates a store from a database.
pub mod store {
    pub use lockstep_core::interop::store::{
        Error, Everything, Export, For, Keep, Loaded, copy, create, is_added, load, load_etcd, member_entry, progress,
        revise,
    };
}

/// The v2 store of an etcd, as the JSON in its `.snap` files: the keys of the v2 API with its users and roles, their
/// last events, and the members of the cluster.
pub mod v2_store {
    pub use lockstep_core::interop::v2_store::{Event, Image, Node, V2Store};
}

/// Reads and validates etcd's write-ahead log: its entries, the hard state, and the snapshots it refers to.
pub mod wal {
    pub use lockstep_core::interop::wal::{Error, File, Log, MAX_RECORD_BYTES, Mark, Metadata};

    /// Decodes txns that are nested too deeply for prost.
    pub mod nested {
        pub use lockstep_core::interop::wal::nested::with;
    }

    /// Translates entries of etcd's log into entries of Lockstep's log.
    pub mod request {
        #[doc(hidden)]
        pub use lockstep_core::interop::wal::request::EtcdEntry as Meaning;
        pub use lockstep_core::interop::wal::request::{
            EtcdEntry, add_v2_steps, describes_the_cluster, is_about_keys, v2_steps,
        };
    }

    /// Writes a log of etcd in one file.
    pub mod write {
        pub use lockstep_core::interop::wal::write::{FIRST_FILE, Writer};
    }
}
