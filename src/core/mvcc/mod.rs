//! The multi-version key-value store: revisions, the key index, views, and the store's file, a redb database.
//!
//! ```text
//! Store    the single writer: transactions, buckets, compaction, batches     store.rs txn.rs compact.rs
//! View     an immutable snapshot at one revision, for readers on any thread  view.rs pages.rs
//!          reads many rows in the order of the file                          many.rs gathered.rs
//!          the hashes of its history                                         hash.rs digests.rs revisions.rs
//!          the revisions that a new history has skipped                      skipped.rs
//! Index    key -> generations of revisions, used by Store and View           index/ key_index.rs sorter.rs
//!          the sizes of prefixes                                             prefixes.rs folders.rs
//! Overlay  changes that redb does not have yet, used by Store and View       overlay.rs tombstones.rs
//! Loader   writes a whole new store, also one that another member sends      bulk.rs transfer/
//! Backend  commits each batch to redb in one durable transaction             backend.rs blocks.rs row.rs
//!          reads the file: for views, and at a start                         reader.rs restored.rs opening.rs
//!          keeps large rows compressed, beside redb's pages                  values/ layout.rs
//!          online defragmentation                                            defrag.rs
//!          damaged pages: which requests fail, which keys are unreadable     damage.rs lost.rs verify.rs
//!          whether the file is known to be damaged                           findings.rs
//!          copies of unreadable rows, from other members                     mended.rs
//! ```
//!
//! A change is in memory at once, and readers see it after the next `Store::publish`. To make changes durable,
//! `Store::seal` closes the batch that contains them, `Backend::commit` writes this batch to redb, and
//! `Store::committed` receives the result.
//!
//! The module uses no threads or clocks, and accesses files only through the trait `Disk`. It stores leases,
//! authentication and membership as plain buckets, and does not interpret them.

mod ahead;
mod backend;
mod blocks;
mod bulk;
mod compact;
mod crc;
mod damage;
mod defrag;
mod digests;
mod findings;
pub mod folders;
mod gathered;
mod hash;
mod index;
mod key_index;
mod layout;
mod lineage;
mod lost;
mod many;
mod mended;
mod opening;
mod overlay;
mod pages;
pub(crate) mod prefixes;
pub mod read;
mod reader;
mod restored;
mod revisions;
mod row;
pub mod salvage;
mod scan;
mod skipped;
mod sorter;
mod staged;
mod store;
mod tombstones;
pub mod transfer;
mod txn;
mod values;
mod verify;
mod view;

pub use backend::BUG;
pub use backend::{Backend, Batch, Committed, FORMAT, META_CONSISTENT_INDEX, META_TERM, OpenError};
pub use bulk::Loader;
pub use compact::{CompactProgress, Pass};
pub(crate) use damage::{BadBytes, BadReads};
pub(crate) use defrag::Reopened;
pub use defrag::{Expendable, link_refusal};
pub(crate) use findings::DamageSignal;
pub(crate) use gathered::GatheredRows;
pub use hash::HashKv;
pub(crate) use hash::Survivors;
pub(crate) use index::{Changes, IndexedChange, Meters, Reach, Span};
pub use index::{Meter, Size};
pub use layout::is_store;
pub use mended::{LostRows, Unmendable};
pub use overlay::{Bucket, BucketEntry};
pub(crate) use row::damaged_row;
pub(crate) use row::fields_of;
pub(crate) use row::parse_row_key;
pub(crate) use row::without_value;
pub use row::{Header, Row, Rows, decode_row, header, is_tombstone, row_key};
pub(crate) use sorter::shared_len;
pub use store::{Options, Store};
pub use txn::WriteTxn;
pub(crate) use values::PackedRow;
pub use verify::Verified;
pub(crate) use view::KeptHistory;
pub use view::{Buckets, View, read_newest};
