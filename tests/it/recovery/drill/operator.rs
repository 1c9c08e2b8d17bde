//! An operator who knows how to start and stop members, and which machines are gone. All else comes from `doctor`.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::site::Site;
use crate::util::http::http_get;
use crate::util::process::{Ended, command, lockstepctl, run_to_end};
use crate::util::wait::{PATIENCE, eventually};

/// A step that `doctor` repeats for so long has not helped.
const LASTING: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(400);
/// An election on a busy machine can fail any command. The operator then asks `doctor` again.
const OF_ELECTIONS: [&str; 5] = ["request timed out", "leader changed", "no leader", "not leader", "deadline exceeded"];

pub struct Operator<'a> {
    site: &'a mut Site,
    /// The members that this operator has started, each with the length of its log at that time.
    started: Vec<(usize, usize)>,
    /// What `doctor` has announced for the steps that were taken.
    pub losses: Vec<Value>,
    pub transcript: String,
}

impl Operator<'_> {
    /// Takes one step after the other, until `doctor` finds no problem in the cluster.
    pub fn cure(site: &mut Site) -> Operator<'_> {
        let mut of_cluster = site.doctor.clone();
        // What `doctor` has asked to add to the command of a member that exits.
        let mut additions = String::new();
        let mut operator = Operator { site, started: Vec::new(), losses: Vec::new(), transcript: String::new() };
        let (began, mut repeated) = (Instant::now(), (Value::Null, Instant::now()));
        loop {
            assert!(began.elapsed() < 2 * PATIENCE, "the cluster is not cured:\n{}", operator.transcript);
            let mut line = operator.advice_of_an_exit().map_or_else(|| of_cluster.clone(), |line| line + &additions);
            let mut ended = operator.sh(&format!("{line} -w json"));
            if let Some(flags) = operator.flags_without_data().filter(|_| ended.stderr.contains("Without any data")) {
                line += &flags;
                ended = operator.sh(&format!("{line} -w json"));
            }
            if ended.stderr.contains("start the members") {
                operator.transcript += "no member answers\n";
                (0..operator.site.cluster.members.len()).for_each(|i| operator.start(i, &[]));
                continue;
            }
            if ended.code == Some(0) && line == of_cluster {
                return operator;
            }
            let report: Value = serde_json::from_str(&ended.stdout).expect(&ended.stderr);
            // No step cures a busy machine or ends a migration. Findings about voters and data come before these.
            let worst = report["findings"][0]["text"].as_str().unwrap_or_default();
            if worst.contains("fsyncs of its log") || worst.starts_with("The versions differ") {
                return operator;
            }
            let mut next = &report["next"];
            if repeated.0 != next["summary"] {
                repeated = (next["summary"].clone(), Instant::now());
                operator.transcript += &format!("$ {line}\n{}\n=> {}\n", report["findings"][0]["text"], repeated.0);
            } else {
                std::thread::sleep(PAUSE);
            }
            while match next["otherwise"]["when"].as_str() {
                Some("lasts") => repeated.1.elapsed() > LASTING,
                Some("lost") => steps(next).iter().all(|step| operator.site.gone.contains(&operator.index(step))),
                Some("unwanted") => operator.site.wants_restore,
                _ => false,
            } {
                next = &next["otherwise"];
            }
            operator.losses.push(next["loss"].clone());
            for (nth, step) in steps(next).iter().enumerate() {
                // A service manager restarts a failing member, which would bootstrap in an emptied directory.
                let stops = |earlier: &Value| earlier["kind"] == "stop" && earlier["member"] == step["member"];
                let moves = step["command"].as_str().is_some_and(|command| command.contains("/aside-"));
                assert!(!moves || steps(next)[..nth].iter().any(stops), "files move without a stop: {next:#}");
                if let Some((_, rest)) = step["advice"].as_str().and_then(|advice| advice.split_once("and add `")) {
                    additions = format!(" {}", rest.split('`').next().expect("flags"));
                }
                if !operator.take(step) {
                    break;
                }
            }
            of_cluster = report["again"].as_str().map_or(of_cluster, str::to_owned);
        }
    }

    /// Returns whether the following steps can be taken.
    fn take(&mut self, step: &Value) -> bool {
        match step["kind"].as_str().expect("a kind") {
            "run" => {
                let line = step["command"].as_str().expect("a command");
                let Ended { code, stdout, stderr } = self.sh(line);
                self.transcript += &format!("$ {line}\n{stdout}{stderr}");
                let has_worked = code == Some(0) || code == Some(10) && line.starts_with("lockstepctl salvage");
                let is_excused = OF_ELECTIONS.iter().any(|error| stderr.contains(error));
                assert!(has_worked || is_excused, "a command fails:\n{}", self.transcript);
                return has_worked;
            }
            "start" => {
                let flags = Vec::from_iter(step["flags"].as_array().expect("flags").iter().filter_map(Value::as_str));
                let i = self.index(step);
                // A new machine takes the place of a lost one.
                self.site.gone.retain(|gone| *gone != i || flags.is_empty());
                self.start(i, &flags);
            }
            "stop" => {
                let i = self.index(step);
                self.transcript += &format!("stop m{i}\n");
                self.started.retain(|(started, _)| *started != i);
                self.site.kill(&[i]);
            }
            // This operator does nothing by hand, so such a finding must pass by itself.
            _ => return false,
        }
        true
    }

    fn start(&mut self, i: usize, flags: &[&str]) {
        // The member may have exited while `doctor` ran. Its error is read before the same start is repeated.
        let is_repeat = flags.is_empty() && self.started.iter().any(|(started, _)| *started == i);
        if is_repeat || self.site.runs(i) || self.site.gone.contains(&i) {
            return;
        }
        self.transcript += &format!("start m{i} {}\n", flags.join(" "));
        let (url, member) = (self.site.url(i), &mut self.site.cluster.members[i]);
        member.kill();
        self.started.retain(|(started, _)| *started != i);
        self.started.push((i, member.log().len()));
        let usual = member.args_mut().clone();
        member.add_flags(flags);
        member.spawn();
        *member.args_mut() = usual;
        eventually("the member answers or exits", || !self.site.runs(i) || http_get(&url, "/version").is_some());
    }

    /// The command that ends the error of a member that was started, and has exited.
    fn advice_of_an_exit(&mut self) -> Option<String> {
        let at = self.started.iter().position(|(i, _)| !self.site.runs(*i))?;
        let (i, from) = self.started.remove(at);
        let log = self.site.cluster.members[i].log().split_off(from);
        let advice = log.rsplit('`').find(|part| part.starts_with("lockstepctl doctor --data-dir"));
        Some(advice.unwrap_or_else(|| panic!("m{i} exits without advice:\n{log}\n{}", self.transcript)).to_owned())
    }

    /// The flags of the first member that `doctor` asks for, if no member has a directory.
    fn flags_without_data(&mut self) -> Option<String> {
        let (members, wanted) =
            (&mut self.site.cluster.members, ["--name", "--data-dir", "--initial-adv", "--backup-dir"]);
        let mut flags = members[0].args_mut().clone();
        flags.retain(|flag| wanted.iter().any(|start| flag.starts_with(start)));
        members.iter().all(|member| !member.data_dir.exists()).then(|| format!(" {}", flags.join(" ")))
    }

    fn index(&self, step: &Value) -> usize {
        let mut members = self.site.cluster.members.iter();
        let found = members.position(|member| step["member"] == member.name || step["member"] == member.peer_url());
        found.unwrap_or_else(|| panic!("{step} names no member:\n{}", self.transcript))
    }

    fn sh(&self, line: &str) -> Ended {
        let (program, usual) = (lockstepctl(), std::env::var("PATH").expect("a path"));
        let path = format!("{}:{usual}", program.parent().expect("a folder").display());
        let env = self.site.ctl.env.iter().map(|(name, value)| (&**name, &**value)).chain([("PATH", &*path)]);
        run_to_end(command(Path::new("/bin/sh"), self.site.cluster.dir(), &["-c", line], &Vec::from_iter(env)))
    }
}

fn steps(next: &Value) -> &[Value] {
    next["steps"].as_array().expect("a problem has a next step")
}
