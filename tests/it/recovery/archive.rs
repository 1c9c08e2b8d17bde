//! `--archive-url` and `lockstepctl archive`, with real processes. The simulator checks the archiver's decisions.

mod answers;
mod credentials;
mod drill;
mod formats;
mod health;
pub mod mock;
mod restore;
mod s3;
mod stores;
mod upkeep;

use std::fs;
use std::path::{Path, PathBuf};

use lockstep_host::text::time;

use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::wait::eventually;

/// A cluster with an archive.
struct Archived {
    cluster: Cluster,
    ctl: Ctl,
    url: String,
}

impl Archived {
    /// The archive is the folder `archive` of the cluster.
    fn start(count: usize, flags: &[&str]) -> Archived {
        let cluster =
            Cluster::prepare(Kind::Lockstepd, count, &["--archive-interval=50ms"]).expect("lockstepd is built");
        let url = format!("file://{}/archive", cluster.dir().display());
        Archived::start_at(cluster, &url, flags, &[])
    }

    fn start_at(mut cluster: Cluster, url: &str, flags: &[&str], env: &[(&str, String)]) -> Archived {
        for member in &mut cluster.members {
            member.args_mut().extend(flags.iter().map(|flag| flag.to_string()).chain([format!("--archive-url={url}")]));
            env.iter().for_each(|(name, value)| member.set_env(name, value));
            member.spawn();
        }
        cluster.members.iter_mut().for_each(|member| member.wait_ready());
        let ctl = env.iter().fold(Ctl::of(&cluster), |ctl, (name, value)| ctl.with(name, value));
        let archived = Archived { cluster, ctl, url: url.to_owned() };
        archived.wait();
        archived
    }

    /// For each timeline, the first and last revision of each stretch.
    fn ranges(&self) -> Vec<Vec<(i64, i64)>> {
        let status = self.ctl.run(&format!("archive status {} -w json", self.url)).stdout;
        let timelines: Vec<serde_json::Value> = serde_json::from_str(&status).unwrap_or_default();
        let range = |range: &serde_json::Value| {
            ["from", "to"].map(|end| range[end]["revision"].as_i64().expect("a revision")).into()
        };
        timelines
            .iter()
            .map(|timeline| timeline["ranges"].as_array().expect("ranges").iter().map(range).collect())
            .collect()
    }

    /// Waits until the cluster's revision can be restored, and returns it.
    fn wait(&self) -> i64 {
        let revision = self.ctl.revision();
        eventually("the archive has the revision", || {
            self.ranges().iter().any(|ranges| ranges.last().is_some_and(|last| last.1 == revision))
        });
        revision
    }

    /// Kills all members, and deletes their data.
    fn lose_all(&mut self) {
        self.cluster
            .members
            .iter()
            .filter(|member| member.pid().is_some())
            .for_each(|member| member.signal(libc::SIGKILL));
        for member in &mut self.cluster.members {
            member.kill();
            fs::remove_dir_all(&member.data_dir).expect("a data directory");
        }
    }

    /// The command that restores a member.
    fn restore_of(&self, at: usize, flags: &str) -> String {
        let all: Vec<String> =
            self.cluster.members.iter().map(|member| format!("{}={}", member.name, member.peer_url())).collect();
        let member = &self.cluster.members[at];
        let (dir, name, url, all) = (member.data_dir.display(), &member.name, member.peer_url(), all.join(","));
        format!(
            "archive restore {} --data-dir {dir} --name {name} --initial-advertise-peer-urls {url} \
             --initial-cluster {all} {flags}",
            self.url
        )
    }

    /// Restores and starts all members.
    fn restore(&mut self, flags: &str) {
        (0..self.cluster.members.len()).for_each(|at| drop(self.ctl.ok(&self.restore_of(at, flags))));
        self.cluster.start_all();
    }

    /// The files below a folder of the archive, in order.
    fn files(&self, folder: &str) -> Vec<PathBuf> {
        let mut files = files_in(&self.cluster.dir().join("archive").join(folder));
        files.sort();
        files
    }
}

fn files_in(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files_in(&entry.path())).collect(),
        Err(_) => Vec::from_iter(path.is_file().then(|| path.to_owned())),
    }
}

/// A time between the writes before this call and those after it.
pub fn now() -> String {
    let now = time::show(time::unix_ms());
    std::thread::sleep(std::time::Duration::from_millis(2));
    now
}
