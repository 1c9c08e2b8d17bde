//! The multi-version key-value store: revisions, the key index, views, and the store's file, a redb database. See also
//! [`lockstep_core::mvcc`].

pub use lockstep_core::mvcc::{
    Backend, Batch, Bucket, BucketEntry, Buckets, Committed, CompactProgress, Expendable, FORMAT, HashKv, Header,
    Loader, META_CONSISTENT_INDEX, META_TERM, Meter, OpenError, Options, Pass, Poison, Reopened, Row, Rows, Size,
    Store, Survivors, Verified, View, WriteTxn, decode_row, header, is_store, is_tombstone, link_refusal,
    parse_row_key, read_newest, row_key,
};

/// Finds the largest folders of a store, in bounded memory.
pub mod folders {
    pub use lockstep_core::mvcc::folders::{By, Folder, Largest, check, group, groups, resource, tree};
}

/// The traits through which API requests read and write the store, with their types.
pub mod read {
    pub use lockstep_core::mvcc::read::{
        Error, Overtaken, RangeOptions, RangeResult, Read, Revision, Write, prefix_end,
    };
}

/// Sends a store to another Lockstep member in one pass.
pub mod transfer {
    pub use lockstep_core::mvcc::transfer::{Failure, MAGIC, Receiver, send};
}
