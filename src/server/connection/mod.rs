//! Client connections: accepts them, serves HTTP/1 and HTTP/2 on the same port, and limits the memory and the
//! streams of each. The crate `lockstep-http2` has the protocol of HTTP/2.
//!
//! ```text
//! accept      the accept loop
//! app         what the clients of a port can call
//! direct      the calls that skip the router
//! kind        decides whether a request is a call of gRPC
//! listen      binds sockets
//! serve       serves the connections of a socket
//! requests    answers the requests of a connection
//! early       answers clients before the member has reached a quorum
//! diversion   sends clients away from a member that cannot serve
//! limits      limits memory and streams, for one connection and for all together
//! totals      what all connections of a member hold together
//! text        the socket of a connection that speaks HTTP/1
//! ```

pub mod accept;
pub mod app;
pub(crate) mod direct;
pub mod diversion;
pub mod early;
pub mod kind;
pub mod limits;
pub mod listen;
mod requests;
pub mod serve;
mod text;
mod totals;
