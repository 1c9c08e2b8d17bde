//! Tools for the data directories of stopped members, and for certificates. See also [`lockstep_ctl::offline`].

#[doc(hidden)]
pub use crate::offline::inspect as look;
pub use lockstep_ctl::offline::restore::restore;
pub use lockstep_ctl::offline::{Event, Request, Snapshot};

/// Lists the scheduled backups in a folder, and verifies a backup.
pub mod backups {
    pub use lockstep_ctl::offline::backups::{Backup, Error, of, verify};
}

/// Creates a member's data directory atomically.
pub mod directory {
    pub use lockstep_ctl::offline::directory::{
        Error, MEMBER, STORE, Unfinished, check_apart, real_disk, remove_unused_member,
    };
}

/// Reads the data directory of a stopped etcd, or a folder that `etcdctl backup` has written, and creates a store from
/// it.
pub mod etcd_dir {
    pub use lockstep_ctl::offline::etcd_dir::{Error, EtcdDir};
}

/// Converts the data directory of a stopped Lockstep member into that of an etcd.
pub mod export {
    pub use lockstep_ctl::offline::export::{Error, Exported, Request, export};
}

/// Random access to a snapshot file, and the verification of its digest.
pub mod file {
    #[doc(hidden)]
    pub use crate::released::wrappers::ctl::NO_AUTH;
    pub use lockstep_ctl::offline::file::{Error, Snapshot, Watched, lock, reason};
}

/// Converts the data directory of a stopped etcd into a Lockstep data directory.
pub mod import {
    pub use lockstep_ctl::offline::import::{Error, Event, Imported, Request, import};
}

/// Opens a Lockstep data directory read-only.
pub mod inspect {
    pub use lockstep_ctl::offline::inspect::{
        Error, Looked, Stopped, is_in_use, is_store, member_of, open_file, open_member,
    };
}

/// Decodes the log of a stopped member for operators: the log's metadata, the commit index, and every entry.
pub mod log_dump {
    pub use lockstep_ctl::offline::log_dump::{Line, Value, What, Words, dump};
}

/// Defragments, hashes and verifies the store in the data directory of a stopped member.
pub mod maintain {
    pub use lockstep_ctl::offline::maintain::{
        Error, Verified, defrag, hash_kv_of_dir, hash_kv_of_file, status_of_file, verify,
    };
}

/// Copies the keys of the v2 API to the v3 API, in the store of a stopped member.
pub mod migrate {
    pub use lockstep_ctl::offline::migrate::{Error, Item, Migrated, Request, Transform, check, migrate, transform};
}

/// Certificates without other tools: a CA, and the certificates that it issues to servers, members and clients.
pub mod pki {
    pub use lockstep_ctl::offline::pki::Made;

    /// A CA: makes a new one, or opens one that any tool has made.
    pub mod authority {
        pub use lockstep_ctl::offline::pki::authority::{Authority, Choice, make};
    }

    /// Finds problems in certificate files: dates, keys that do not fit, and certificates that nobody accepts.
    pub mod check {
        pub use lockstep_ctl::offline::pki::check::{Finding, Level, check, days_left, describe};
    }

    /// The names of certificate files and their keys, and how they are written.
    pub mod files {
        pub use lockstep_ctl::offline::pki::files::{
            ca_in, certificates_among, create_folder, folder_of, join, key_names, refuse_existing, save,
        };
    }

    /// Issues certificates to servers, members and clients.
    pub mod issue {
        pub use lockstep_ctl::offline::pki::issue::{Kind, Request, issue, trusted_ca_file};
    }

    /// Finds problems in the part of a member's configuration that is about certificates.
    pub mod member {
        pub use lockstep_ctl::offline::pki::member::Port;
    }

    /// Issues a certificate again: with the same names and purposes, new dates, and usually a new key.
    pub mod renew {
        pub use lockstep_ctl::offline::pki::renew::{Request, renew};
    }

    /// Adds certificates to a list of revoked ones, for `--client-crl-file` and `--peer-crl-file`.
    pub mod revoke {
        pub use lockstep_ctl::offline::pki::revoke::{Written, revoke};
    }
}

/// A store that is prepared for an import while the etcd still runs.
pub mod prepared {
    pub use lockstep_ctl::offline::prepared::{Error, Origin, Preparation, Prepared, check};
}

/// Applies log entries to a store with the member's own apply code, on the calling thread.
pub mod replay {
    pub use lockstep_ctl::offline::replay::{Error, Replay};
}

/// Creates a member's data directory from a snapshot.
pub mod restore {
    #[doc(hidden)]
    pub use lockstep_ctl::offline::restore::StoreHashes as Sums;
    pub use lockstep_ctl::offline::restore::{Error, Event, Request, StoreHashes, restore, sums};
}

/// Runs the program of `migrate --transformer`, which converts nodes of the v2 API to keys of the v3 API.
pub mod transformer {
    pub use lockstep_ctl::offline::transformer::run;
}
