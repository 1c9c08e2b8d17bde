//! The part of the command line that says how members and the command of `--run` are started.

use std::path::{Path, PathBuf};
use std::time::Duration;

use lockstep_sim::program::parse_budget;

/// How members are started.
#[derive(clap::Args, Clone)]
pub(crate) struct Setup {
    /// lockstepd or etcd; several are given to the members in turn
    #[arg(long = "server", value_name = "PATH", required = true)]
    pub servers: Vec<PathBuf>,
    /// Use TLS with client certificates, for clients and between members
    #[arg(long)]
    pub tls: bool,
    /// Enable authentication; clients log in as a user that is not root
    #[arg(long)]
    pub users: bool,
    #[command(flatten)]
    pub command: CommandOptions,
    /// Further flags for each member
    #[arg(last = true)]
    pub flags: Vec<String>,
}

#[derive(clap::Args, Clone)]
pub(crate) struct CommandOptions {
    /// Run this shell command as a client of the cluster; its exit code is part of the verdict
    #[arg(long, value_name = "COMMAND", conflicts_with = "gallery", value_parser = parse_command)]
    pub run: Option<String>,
    /// With --run: the scenario begins when the command has printed a line with this text
    #[arg(long, value_name = "TEXT", requires = "run")]
    pub ready: Option<String>,
    /// With --run: how long the command may need to get ready, and to exit after the faults [default: 60s]
    #[arg(long, value_name = "TIME", requires = "run", value_parser = parse_budget)]
    pub run_limit: Option<Duration>,
}

impl Setup {
    /// The command line that plays this file again.
    pub(crate) fn command_line(&self, file: &Path, knobs: &[(String, u64)]) -> String {
        let mut words = vec![quoted(&file.to_string_lossy())];
        words.extend(knobs.iter().map(|(name, value)| format!("--knob {name}={value}")));
        words.extend(self.servers.iter().map(|server| format!("--server {}", quoted(&server.to_string_lossy()))));
        words.extend(self.tls.then(|| "--tls".to_owned()));
        words.extend(self.users.then(|| "--users".to_owned()));
        let CommandOptions { run, ready, run_limit } = &self.command;
        words.extend(run.iter().map(|run| format!("--run {}", quoted(run))));
        words.extend(ready.iter().map(|ready| format!("--ready={}", quoted(ready))));
        words.extend(run_limit.iter().map(|limit| format!("--run-limit {}ms", limit.as_millis())));
        words.extend((!self.flags.is_empty()).then(|| "--".to_owned()));
        words.extend(self.flags.iter().map(|flag| quoted(flag)));
        format!("lockstep-sim real {}", words.join(" "))
    }
}

/// A word for the shell, on one line.
fn quoted(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+=:@%,".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''").replace('\n', r"'$'\n''").replace('\r', r"'$'\r''"))
}

fn parse_command(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("the command is empty".to_owned()) } else { Ok(text.to_owned()) }
}

pub(crate) fn write_file(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), String> {
    std::fs::write(path, contents).map_err(|error| format!("cannot write {}: {error}", path.display()))
}
