//! Every path of the library, item by item, so that a new `pub` item of an inner crate does not become a promise.
//!
//! Hidden paths are not, or no longer, a part of the documented API, and keep compiling. Items that the inner crates
//! no longer have are in `wrappers`. Earlier methods of their types are in each crate's own module `released`.

#[cfg(any(feature = "server", feature = "ctl"))]
pub mod client;
#[cfg(feature = "ctl")]
pub mod ctl;
#[cfg(any(feature = "server", feature = "ctl"))]
pub mod golang;
pub mod interop;
pub mod member;
pub mod mvcc;
#[cfg(any(feature = "server", feature = "ctl"))]
pub mod net;
#[cfg(feature = "ctl")]
pub mod offline;
#[cfg(any(feature = "server", feature = "ctl"))]
pub mod os;
pub mod ports;
#[cfg(feature = "server")]
pub mod proxy;
#[cfg(feature = "server")]
pub mod server;
pub mod wal;
mod wrappers;

pub mod base64 {
    pub use lockstep_core::base64::{decode, encode};
}

pub mod calendar {
    pub use lockstep_core::calendar::{Civil, http_date};
}

/// Members inside a program or a test. [`lockstep_server::start::embed`] says how they differ from a server process.
#[cfg(feature = "server")]
pub mod embed {
    pub use lockstep_server::start::embed::{Builder, Error, Member};
}

pub mod marks {
    #[cfg(feature = "simulation")]
    pub use lockstep_core::marks::hit;
    pub use lockstep_core::marks::take;
}

#[cfg(any(feature = "server", feature = "ctl"))]
pub mod pflag {
    pub use lockstep_host::pflag::{Flag, Flags, Kind, Value, flag, flag_short, to_bytes};
}
