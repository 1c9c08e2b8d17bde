//! etcd's proxies: `lockstepd gateway start`, `lockstepd grpc-proxy start` and `lockstepd --proxy on`.
//!
//! ```text
//! command      the command lines, help texts and errors
//! discovery    the endpoints of the cluster, from DNS
//! gateway/     passes on TCP connections
//! grpc/        answers gRPC calls, and merges those of many clients
//! v2/          answers requests of the v2 API
//! ```
//!
//! A proxy has no keys and no part in consensus. It uses the server's connections, pages and log.

mod command;
mod discovery;
mod gateway;
pub mod grpc;
pub mod v2;

use std::ffi::OsString;
use std::process::ExitCode;

use lockstep_host::pflag::to_bytes;

use self::command::{Command, Group};

const GROUPS: [Group; 2] = [
    Group {
        name: "gateway",
        short: "gateway related command",
        start: Command { short: "start the gateway", flags: gateway::FLAGS, run: gateway::run },
    },
    Group {
        name: "grpc-proxy",
        short: "grpc-proxy related command",
        start: Command { short: "start the grpc proxy", flags: grpc::flags::FLAGS, run: grpc::run },
    },
];

/// Runs a proxy if the first argument is the name of one. `None`: this is the command line of a member.
pub fn main(args: &[OsString]) -> Option<ExitCode> {
    let name = args.get(1)?;
    let group = GROUPS.iter().find(|group| name == group.name)?;
    Some(group.execute(args, &to_bytes(args[2..].iter().cloned())))
}
