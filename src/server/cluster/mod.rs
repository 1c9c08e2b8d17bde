//! The member's part in its cluster, between the [`Node`](crate::node::Node) and the transport.
//!
//! ```text
//! reconfigure    changes members and transfers leadership
//! peer_handler   answers peers, and passes their messages to the member
//! ```

pub(crate) mod peer_handler;
pub(crate) mod reconfigure;
