//! etcd's proxies, beside a real etcd: command lines, and clients that lose the member behind a proxy.

mod command;
mod failures;
mod gateway;
mod grpc;
mod users;
pub mod v2;
mod watchers;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::util::cluster::Cluster;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{Ended, Process, command, lockstepctl, lockstepd, run_for, run_to_end, start};

/// A running proxy, and the port on which it listens.
pub struct Proxy {
    pub port: Port,
    process: Process,
}

impl Proxy {
    /// Starts `lockstepd KIND start` with these flags, and waits until it serves clients.
    fn start(kind: &str, flags: &[&str]) -> Proxy {
        let port = Port::reserve();
        let address = format!("--listen-addr={}", port.address());
        let advertised = format!("--advertise-client-url={}", port.address());
        let own = if kind == "gateway" { vec![address.as_str()] } else { vec![address.as_str(), &advertised] };
        let args = [&[kind, "start"], own.as_slice(), flags].concat();
        let mut process = start(command(&lockstepd(), &std::env::temp_dir(), &args, &[]));
        process.line(if kind == "gateway" { "ready to proxy client requests" } else { "started gRPC proxy" });
        Proxy { port, process }
    }

    pub fn in_front_of(kind: &str, cluster: &Cluster, flags: &[&str]) -> Proxy {
        let endpoints = format!("--endpoints={}", cluster.endpoints());
        Proxy::start(kind, &[&[endpoints.as_str()], flags].concat())
    }
}

/// Our server and, if it is installed, etcd 3.7.5. Both are called `etcd`, because their usage has this name.
fn servers(dir: &Path) -> (PathBuf, Option<PathBuf>) {
    let ours = dir.join("etcd");
    std::os::unix::fs::symlink(lockstepd(), &ours).expect("a link");
    (ours, Etcd::V37.program("etcd"))
}

/// A command of etcdctl 3.7.5 or, if it is not installed, `lockstepctl`. Both have to get the same.
fn ctl_command(endpoint: &str, args: &[&str]) -> Command {
    let program = Etcd::V37.program("etcdctl").unwrap_or_else(lockstepctl);
    let endpoint = format!("--endpoints={endpoint}");
    let common = [endpoint.as_str(), "--dial-timeout=30s", "--command-timeout=30s"];
    command(&program, &std::env::temp_dir(), &[&common, args].concat(), &[])
}

fn ctl(endpoint: &str, args: &[&str]) -> Ended {
    let command = ctl_command(endpoint, args);
    match args {
        ["elect", "-l", ..] => run_for(command, std::time::Duration::from_secs(10)),
        _ => run_to_end(command),
    }
}

/// Runs a command that must succeed, and returns its output.
fn ctl_ok(endpoint: &str, args: &[&str]) -> String {
    let ended = ctl(endpoint, args);
    assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""), "{args:?}: {}", ended.stdout);
    ended.stdout
}

fn three_members() -> Cluster {
    Cluster::lockstep(3, &["--unsafe-no-fsync"])
}
