//! The paths of earlier releases that are not, or no longer, a part of the documented API. They keep compiling, which
//! the files `paths.rs` in `tests/released/` check. No code of Lockstep itself uses them.

#[cfg(feature = "server")]
pub(crate) mod config;
#[cfg(feature = "ctl")]
pub(crate) mod ctl;
pub mod interop;
pub mod member;
#[cfg(feature = "ctl")]
pub mod offline;
#[cfg(feature = "server")]
pub(crate) mod server;

#[cfg(feature = "server")]
pub(crate) mod proxy {
    pub use lockstep_proxy::grpc;
}

/// What lies directly in the library's root.
pub(crate) mod top {
    pub use lockstep_core::{base64, calendar, marks, mutation, sometimes};
    #[cfg(any(feature = "server", feature = "ctl"))]
    pub use lockstep_host::{golang, os, pflag};
}
