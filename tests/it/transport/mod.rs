//! The client port below the API: HTTP/1, HTTP/2 and pings.

pub mod http;
pub mod http1_client;
pub mod http2;
pub mod keepalive;
