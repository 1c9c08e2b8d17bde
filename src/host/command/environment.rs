//! Takes flags from environment variables, with the rules of etcdctl.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use super::{Failure, say_error};
use crate::golang::{log_string, now_iso8601};
use crate::os::process::masked;
use crate::pflag::{Flag, Flags};

impl Flag {
    /// The flag's environment variable.
    pub fn variable(&self) -> String {
        format!("ETCDCTL_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }
}

impl Flags {
    /// Sets `inherited` flags from their environment variables, `ETCDCTL_*`, unless they are on the command line.
    /// The rules are etcd's: if a flag is on the command line and its variable is set too, that is an error. An
    /// `ETCDCTL_*` variable that is empty or belongs to none of these flags leads to a warning. An invalid value is
    /// ignored.
    pub fn fill_from_environment(
        &mut self,
        inherited: &[&'static Flag],
        environment: &[(OsString, OsString)],
    ) -> Result<(), Failure> {
        let given: Vec<String> =
            inherited.iter().filter(|flag| self.changed(flag.name)).map(|flag| flag.variable()).collect();
        let mut used = Vec::new();
        for flag in inherited {
            let variable = flag.variable();
            if given.contains(&variable) {
                continue;
            }
            let value = environment.iter().rev().find(|(name, _)| name.as_bytes() == variable.as_bytes());
            if let Some((_, value)) = value.filter(|(_, value)| !value.is_empty()) {
                let _ = self.set(flag, value.as_bytes());
                used.push(variable);
            }
        }
        for (name, value) in environment {
            let name = String::from_utf8_lossy(name.as_bytes());
            if used.iter().any(|used| *used == name) {
                continue;
            }
            if given.iter().any(|given| *given == name) {
                return Err(Failure::logged(zap_line(
                    "fatal",
                    "flags/flag.go:86",
                    "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                     environment variable or disable flag))",
                    &name,
                )));
            }
            if name.starts_with("ETCDCTL_") {
                let is_secret = ["PASS", "USER", "TOKEN", "SECRET"].iter().any(|part| name.contains(part));
                let shown = masked(if is_secret { b"password" } else { b"" }, value.as_bytes());
                let pair = format!("{name}={}", String::from_utf8_lossy(&shown));
                say_error(&zap_line("warn", "flags/flag.go:94", "unrecognized environment variable", &pair));
            }
        }
        Ok(())
    }

    /// A line `ETCDCTL_NAME=value` for every inherited flag, as `--debug` prints it.
    pub fn show(&self, inherited: &[&'static Flag]) -> Vec<String> {
        let mut flags = inherited.to_vec();
        flags.sort_by_key(|flag| flag.name);
        let shown = |flag: &Flag| masked(flag.name.as_bytes(), self.value(flag.name).show().as_bytes());
        flags.iter().map(|flag| format!("{}={}", flag.variable(), String::from_utf8_lossy(&shown(flag)))).collect()
    }
}

fn zap_line(level: &str, caller: &str, message: &str, variable: &str) -> String {
    let (message, variable) = (log_string(message.as_bytes()), log_string(variable.as_bytes()));
    let ts = log_string(now_iso8601().as_bytes());
    format!(r#"{{"level":"{level}","ts":{ts},"caller":"{caller}","msg":{message},"environment-variable":{variable}}}"#)
}
