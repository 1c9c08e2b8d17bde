//! The v3 API: keys, leases, locks and watches, over gRPC, JSON and websockets.

pub mod browsers;
pub mod differential;
pub mod gateway;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod lock_waiters;
pub mod long_ranges;
pub mod mvcc_oracle;
pub mod watch;
pub mod websocket;
