//! The threads of a process, and how requests and responses cross between them.
//!
//! ```text
//! member      consensus, log, apply and backend: the threads that drive the member
//! workers     the threads that serve clients, each with its own connections
//! registry    matches responses of the member to waiting requests
//! watching    delivers published changes to watch streams
//! leases      renews leases, and revokes expired ones
//! blocking    runs long reads and other blocking work outside the threads that serve clients
//! full_disk   what the backend thread does when a commit meets a full disk
//! ```

pub(in crate::server) mod blocking;
pub mod full_disk;
pub(in crate::server) mod leases;
pub(in crate::server) mod member;
pub(in crate::server) mod registry;
pub(in crate::server) mod watching;
pub mod workers;
