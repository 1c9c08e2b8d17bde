//! The member's part in its cluster, between the [`Node`](crate::node::Node) and the transport.
//!
//! ```text
//! reconfigure    changes members and transfers leadership
//! peer_handler   answers peers, and passes their messages to the member
//! guard          asks peers whether this member has lost its data directory
//! helper         gives damaged peers rows, a store or a new ID
//! departure      tells a supervisor when the cluster can do without this member
//! ```

pub(crate) mod departure;
pub(crate) mod guard;
pub(crate) mod helper;
pub(crate) mod peer_handler;
pub(crate) mod reconfigure;
