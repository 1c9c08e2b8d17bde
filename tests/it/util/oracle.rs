//! Finds the programs that tests need besides this build: real etcds, called oracles, and released builds of
//! `lockstepd`.
//!
//! `.ci/oracles` installs them. If a program is missing, the test that needs it is skipped.

use std::path::PathBuf;

use super::skip::{not_in_first_tier, skip};

/// The commits of the releases, oldest first.
pub const RELEASES: &[&str] = &["a536095", "6714f38", "00751aa", "a6aaed5c", "180c050d", "2a616041", "89119daf"];

const ANOTHER_PROGRAM: &str = "it needs another program";

/// A real etcd release on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Etcd {
    V34,
    /// 3.5.1, for clusters that were never updated. It can lose an acknowledged write when it is killed (etcd #14370),
    /// so a test that needs the last write after a kill uses `V35Newest`.
    V35,
    /// The newest 3.5.
    V35Newest,
    V36,
    /// The reference release, whose behaviour Lockstep reproduces.
    V37,
}

impl Etcd {
    /// The path of `etcd`, `etcdctl` or `etcdutl` of this release. If the program is missing, reports a skip and
    /// returns `None`.
    pub fn program(self, name: &str) -> Option<PathBuf> {
        not_in_first_tier(ANOTHER_PROGRAM);
        let path = match self {
            Etcd::V34 => PathBuf::from("/usr/bin").join(name),
            Etcd::V35 => oracles().join("3.5.1").join(name),
            Etcd::V35Newest => oracles().join("3.5.37").join(name),
            Etcd::V36 => oracles().join("3.6.18").join(name),
            Etcd::V37 => oracles().join("3.7.5").join(name),
        };
        if path.is_file() {
            return Some(path);
        }
        missing(&format!("{self:?}'s {name}"));
        None
    }
}

/// The path of `go`. If it is missing, reports a skip and returns `None`.
pub fn go() -> Option<PathBuf> {
    let go = in_path("go");
    if go.is_none() {
        skip("Go is missing");
    }
    go
}

/// The path of a program of the system. If `PATH` lacks the program, reports a skip and returns `None`.
pub fn tool(name: &str) -> Option<PathBuf> {
    let path = in_path(name);
    if path.is_none() {
        skip(&format!("{name} is missing"));
    }
    path
}

/// The path of SeaweedFS, an S3 server. If it is missing, reports a skip and returns `None`.
pub fn seaweedfs() -> Option<PathBuf> {
    installed("seaweedfs-4.18/bin/weed")
}

/// The path of a program in the folder of `.ci/oracles`. If it is missing, reports a skip and returns `None`.
pub fn installed(program: &str) -> Option<PathBuf> {
    let path = Some(oracles().join(program)).filter(|path| path.is_file());
    if path.is_none() {
        missing(program);
    }
    path
}

fn in_path(name: &str) -> Option<PathBuf> {
    not_in_first_tier(ANOTHER_PROGRAM);
    std::env::split_paths(&std::env::var_os("PATH")?).map(|folder| folder.join(name)).find(|path| path.is_file())
}

fn oracles() -> PathBuf {
    not_in_first_tier(ANOTHER_PROGRAM);
    match std::env::var_os("LOCKSTEP_ORACLES") {
        Some(dir) => PathBuf::from(dir),
        None => PathBuf::from(std::env::var_os("HOME").expect("HOME is set")).join(".cache/lockstep-oracles"),
    }
}

/// The path of the previous release's `lockstepd`. If the program is missing, reports a skip and returns `None`.
pub fn previous() -> Option<PathBuf> {
    let commit = RELEASES.last()?;
    let path = oracles().join(commit).join("lockstepd");
    if path.is_file() {
        return Some(path);
    }
    missing(&format!("the lockstepd of {commit} (in a clone that has this commit)"));
    None
}

/// Reports the skip of a test whose program is missing.
pub fn missing(what: &str) {
    skip(&format!("{what} is missing (run .ci/oracles)"));
}
