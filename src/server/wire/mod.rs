//! Small parts of HTTP and gRPC that clients' ports, the peer port and the proxies share.

pub(crate) mod date;
pub mod raw;
