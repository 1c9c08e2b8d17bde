//! Addresses and connections, for the server and for clients.
//!
//! ```text
//! stream             a connection, with or without TLS
//! dialer             opens connections
//! https_proxy        which connections of clients go through an HTTP proxy
//! hosts_file         names and addresses in `/etc/hosts`
//! sockets            looks names up, and races their addresses
//! http1              the HTTP/1 client
//! acceptor           accepts connections
//! tcp                the options of TCP connections
//! port               free ports for members on this machine
//! limited            time limits for reads and writes
//! url                URLs as etcd accepts them
//! tls                encrypted connections
//! srv                hosts and ports of a service, from DNS
//! initial_cluster    the members of a new cluster, from `--initial-cluster`
//! peer_codec         the framings of raft's messages between members
//! ```

pub mod acceptor;
pub mod dialer;
mod hosts_file;
pub mod http1;
pub mod https_proxy;
pub mod initial_cluster;
pub mod limited;
pub mod peer_codec;
pub mod port;
mod sockets;
pub mod srv;
pub mod stream;
mod tcp;
pub mod tls;
pub mod url;
