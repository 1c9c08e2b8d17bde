//! What `--help`, `--version` and a malformed command line print.

use std::fmt::Write as _;

use lockstep_core::{ETCD_VERSION, VERSION};

use super::defs::SECTIONS;
use super::flags::{FlagDef, Kind, Status};
use super::gates::{GATES, Gate, Here};

/// The beginning of `--help`, before the usage text.
pub(crate) fn example(program: &str) -> String {
    let client = if program == "etcd" { "etcdctl" } else { "lockstepctl" };
    format!(
        r"A cluster of three members on this machine (a single member needs no flags):

  for i in 1 2 3; do
    {program} --name m$i \
      --listen-client-urls http://127.0.0.1:2379$i --advertise-client-urls http://127.0.0.1:2379$i \
      --listen-peer-urls http://127.0.0.1:2380$i --initial-advertise-peer-urls http://127.0.0.1:2380$i \
      --initial-cluster m1=http://127.0.0.1:23801,m2=http://127.0.0.1:23802,m3=http://127.0.0.1:23803 \
      2> m$i.log &
  done
  {client} --endpoints 127.0.0.1:23791 put greeting hello

"
    )
}

/// The usage text, which is printed to stderr.
pub(crate) fn usage(program: &str) -> String {
    let mut out = String::from("Usage:\n");
    for (form, what) in [
        ("[flags]", "Start a member."),
        ("--version", "Print the version."),
        ("-h | --help", "Print this help and all flags."),
        ("--config-file FILE", "Start a member from a YAML file, and ignore etcd's other flags and variables."),
        ("gateway start", "Forward the connections of clients to the members of a cluster."),
        ("grpc-proxy start", "Answer clients in place of the members, with shared watches and a cache."),
    ] {
        let _ = write!(out, "\n  {program} {form}\n    {what}\n");
    }
    out.push_str(
        "\nEach flag can also be set by an environment variable: --listen-client-urls by ETCD_LISTEN_CLIENT_URLS.\n",
    );
    out
}

/// The help texts of all flags, which are printed to stdout.
pub fn flags() -> String {
    let mut out = String::new();
    for section in SECTIONS {
        let _ = write!(out, "\n{}:\n", section.title);
        for FlagDef { name, kind, default, status, help } in section.flags {
            let note = match status {
                Status::Works => String::new(),
                Status::SafeNoOp => " [accepted, no effect]".to_string(),
                Status::Removed(instead) => format!(" [removed: {instead}]"),
            };
            let _ = write!(out, "  --{name} '{default}'\n    {help}{note}\n");
            if *kind == Kind::Gates {
                gates(&mut out);
            }
        }
    }
    out
}

fn gates(out: &mut String) {
    for Gate { name, stage, default, here } in GATES {
        let note = match here {
            Here::Switched => String::new(),
            Here::Always => " [always on]".to_string(),
            Here::Tunes => " [accepted, no effect]".to_string(),
        };
        let _ = writeln!(out, "    {name}=true|false ({} - default={default}){note}", stage.as_str());
    }
}

/// The text of `--version`. Scripts read its first line, so etcd's four lines come first, and Lockstep's own version
/// comes last.
pub fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {sha}\nGo Version: none (Rust)\nGo OS/Arch: {os}/{arch}\n\
         lockstepd Version: {VERSION}\n",
        sha = option_env!("LOCKSTEP_GIT_SHA").unwrap_or("Not provided"),
        os = std::env::consts::OS,
        arch = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        },
    )
}
