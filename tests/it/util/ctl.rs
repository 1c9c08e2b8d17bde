//! Runs `lockstepctl` with a line of words.

use std::path::{Path, PathBuf};

use super::cluster::Cluster;
use super::process::{self, Ended};

/// `lockstepctl` in a folder, with exactly these variables.
#[derive(Clone)]
pub struct Ctl {
    dir: PathBuf,
    pub env: Vec<(String, String)>,
}

impl Ctl {
    pub fn within(dir: &Path) -> Ctl {
        Ctl { dir: dir.to_owned(), env: Vec::new() }
            .with("ETCDCTL_COMMAND_TIMEOUT", "30s")
            .with("ETCDCTL_DIAL_TIMEOUT", "30s")
    }

    pub fn of(cluster: &Cluster) -> Ctl {
        Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.endpoints())
    }

    pub fn with(mut self, name: &str, value: &str) -> Ctl {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Blanks separate the arguments, and `␣` is a blank within one.
    pub fn command(&self, line: &str) -> std::process::Command {
        let args: Vec<String> = line.split_whitespace().map(|word| word.replace('␣', " ")).collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let env: Vec<(&str, &str)> = self.env.iter().map(|(name, value)| (&**name, &**value)).collect();
        process::command(&process::lockstepctl(), &self.dir, &args, &env)
    }

    pub fn run(&self, line: &str) -> Ended {
        let output = self.command(line).output().expect("lockstepctl runs");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ended { code: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// The standard output of a command that succeeds, or the standard error of one that fails.
    pub fn attempt(&self, line: &str) -> Result<String, String> {
        let ended = self.run(line);
        if ended.code == Some(0) { Ok(ended.stdout) } else { Err(ended.stderr) }
    }

    /// The standard output of a command that must succeed.
    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let ended = self.run(line);
        assert_eq!(ended.code, Some(0), "{line}: {}{}", ended.stdout, ended.stderr);
        ended.stdout
    }

    /// Runs a command that must fail, and say this. Returns all its output.
    #[track_caller]
    pub fn fails(&self, line: &str, says: &str) -> String {
        let ended = self.run(line);
        let output = ended.stdout + &ended.stderr;
        assert!(ended.code.is_some_and(|code| code != 0 && code != 101) && output.contains(says), "{line}: {output}");
        output
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.ok(&format!("{line} -w json"))).expect("JSON")
    }

    pub fn revision(&self) -> i64 {
        self.json("get none")["header"]["revision"].as_i64().expect("a revision")
    }
}
