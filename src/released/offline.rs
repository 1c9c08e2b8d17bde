//! Tools for the data directories of stopped members, and for certificates.

#[doc(hidden)]
pub use lockstep_ctl::offline::inspect as look;
#[doc(inline)]
pub use lockstep_ctl::offline::*;

/// Snapshot files.
pub mod file {
    #[doc(inline)]
    pub use lockstep_ctl::offline::file::*;

    /// The text with which 0.1.0 refused data with users. Nothing returns it any more.
    #[doc(hidden)]
    pub const NO_AUTH: &str = "users and roles are not supported yet: start an etcd on this data, run `etcdctl auth \
         disable`, and stop it with SIGTERM and import its directory, or restore a snapshot of it";
}

/// Makes a data directory from a snapshot.
pub mod restore {
    #[doc(hidden)]
    pub use lockstep_ctl::offline::restore::StoreHashes as Sums;
    #[doc(inline)]
    pub use lockstep_ctl::offline::restore::*;
}
