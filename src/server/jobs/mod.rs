//! Background jobs of a running member.
//!
//! ```text
//! versions      publishes the member's attributes, and checks the releases of other members
//! cluster_version  decides on the cluster version, and refuses peers that are too old for it
//! replica       keeps the role of a replica known, and checks its data
//! quota         watches the store's size, and disarms the alarm NOSPACE
//! alarms        disarms the alarms of former members
//! compactor     compacts by time or by revision
//! defrag        defragments the store by itself
//! archive       the continuous backup
//! backups       takes scheduled backups
//! corruption    etcd's checks, which compare hashes between members
//! data_check    stops this member if a majority has other data
//! log_check     compares the end of the log with each new leader's
//! routine       carries out the actions of the periodic jobs
//! scrub         verifies the store's file and rows
//! log_scrub     verifies the log, and releases a damaged segment
//! upkeep        notices deleted files and a lost quorum, and keeps the times of repairs
//! mend          fetches unreadable rows from peers
//! rivals        stops a forced member beside another forced survivor
//! v2_expiry     removes keys of the v2 API whose TTL is over
//! first_election  shortens the wait for the first leader
//! ```

pub(crate) mod alarms;
pub(crate) mod archive;
pub(crate) mod backups;
pub(crate) mod cluster_version;
pub mod compactor;
pub(crate) mod corruption;
pub(crate) mod data_check;
pub(crate) mod defrag;
pub(crate) mod first_election;
pub(crate) mod log_check;
pub(crate) mod log_scrub;
pub(crate) mod mend;
pub(crate) mod quota;
pub(crate) mod replica;
pub(crate) mod rivals;
mod routine;
pub(crate) mod scrub;
pub(crate) mod skip;
pub(crate) mod upkeep;
pub(crate) mod v2_expiry;
pub(crate) mod versions;
