//! Lockstep, a replacement for etcd: deterministic state machines, which are tested in simulation.
//!
//! This crate is the library's supported API. A path that a release has offered here keeps compiling in every later
//! release. The crates behind it, such as `lockstep-core` and `lockstep-server`, make no such promise.
//!
//! | to | use | feature |
//! | --- | --- | --- |
//! | drive a member from an event loop of your own | [`member`], with your own [`ports`] | |
//! | use the store or the log alone | [`mvcc`], [`wal`] | |
//! | read and write etcd's files | [`interop`] | |
//! | build and read etcd's messages | [`proto`] | |
//! | start and stop members inside your program or test | [`embed`] | `server` |
//! | make your process a server or a proxy | [`server`], [`proxy`] | `server` |
//! | call a cluster | [`client`], with connections from [`net`] | `server` or `ctl` |
//! | run a command of `lockstepctl` | [`ctl`] | `ctl` |
//! | restore, import or inspect a data directory | [`offline`] | `ctl` |
//!
//! Both features are on by default. Without them, the library has no clock, socket or thread. The crate `lockstep-sim`
//! simulates whole clusters.

mod released;

#[doc(inline)]
pub use lockstep_core::{CLUSTER_VERSION, ETCD_VERSION, VERSION, mvcc, ports, wal};
#[cfg(any(feature = "server", feature = "ctl"))]
#[doc(inline)]
pub use lockstep_host::{client, net};
pub use lockstep_proto as proto;
#[cfg(feature = "server")]
#[doc(inline)]
pub use lockstep_server::start::embed;

#[cfg(feature = "ctl")]
pub use self::released::offline;
#[doc(hidden)]
pub use self::released::top::*;
pub use self::released::{interop, member};

/// The commands of `lockstepctl`.
#[cfg(feature = "ctl")]
pub mod ctl {
    pub use lockstep_ctl::{code, program_name, run};

    #[doc(hidden)]
    pub use crate::released::ctl::*;
}

/// etcd's proxies.
#[cfg(feature = "server")]
pub mod proxy {
    pub use lockstep_proxy::{main, v2};

    #[doc(hidden)]
    pub use crate::released::proxy::*;
}

/// One member with a real clock, real sockets and real files.
#[cfg(feature = "server")]
pub mod server {
    pub use lockstep_server::start::run;

    #[doc(hidden)]
    pub use crate::released::server::*;

    /// Reads flags, variables and files.
    pub mod config {
        pub use lockstep_server::config::{Config, Failed, Loaded, Note, Stop, load};

        #[doc(hidden)]
        pub use crate::released::config::*;
    }

    /// From the arguments of a process to its exit code.
    pub mod start {
        pub use lockstep_server::start::{main, main_of};
    }
}
