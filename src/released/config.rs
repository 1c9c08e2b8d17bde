//! Earlier paths below `lockstep::server::config`.

pub use lockstep_host::net::url as urls;
pub use lockstep_server::config::*;

pub mod cluster {
    pub use lockstep_host::net::initial_cluster::{Bootstrap, BootstrapMember, bootstrap_of};
    pub use lockstep_server::config::cluster::*;
}

pub mod value {
    pub use lockstep_host::golang::parse_duration as parse_duration_ns;
    pub use lockstep_server::config::value::*;
}
