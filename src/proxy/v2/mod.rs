//! `--proxy`: a server that joins no cluster, and sends requests of the v2 API to members.
//!
//! ```text
//! directory    what a data directory belongs to, and the file in that of a proxy
//! start        from the configuration to the running proxy
//! members      who the members are, and which one gets the next request
//! member       connections to one member
//! forward      sends requests to the members
//! watch        watches that outlast their member
//! ```

mod directory;
mod forward;
mod member;
mod members;
mod start;
mod watch;

use lockstep_server::config::Config;
use lockstep_server::config::proxy::Mode;
use lockstep_server::discovery::Error;
use lockstep_server::start::run as run_member;
use tracing::{info, warn};

use self::directory::Kind;

/// Runs a member or a proxy, until it is stopped. As in etcd, a data directory that has been used decides which of the
/// two. Otherwise the flags do, and a member for which there is no place in its cluster becomes a proxy.
pub fn run(config: Config) -> Result<(), String> {
    let is_proxy = config.proxy.mode != Mode::Off;
    let dir = config.data_dir.display().to_string();
    match directory::kind(&config)? {
        Some(Kind::Member) => {
            if is_proxy {
                info!("data-dir" = dir, "dir-type" = "member", "server has been already initialized");
                warn!("data-dir" = dir, "--proxy has no effect on a member; give the proxy its own --data-dir");
            }
            run_member(config).map_err(|error| error.to_string())
        }
        Some(Kind::Proxy) => {
            info!("data-dir" = dir, "dir-type" = "proxy", "server has been already initialized");
            if !is_proxy && !config.proxy.replaces_member {
                warn!("data-dir" = dir, "this is the data directory of a proxy; give a member its own --data-dir");
            }
            start::run(&config)
        }
        None if is_proxy => start::run(&config),
        None => match run_member(config.clone()) {
            Err(error @ Error::ClusterIsFull) if config.proxy.replaces_member => {
                let error = error.to_string();
                warn!("fallback-proxy" = "proxy", error, "discovery cluster is full, falling back to proxy");
                directory::forget_member(&config);
                start::run(&config)
            }
            ended => ended.map_err(|error| error.to_string()),
        },
    }
}
