//! `lockstepctl backup` with `ETCDCTL_API=2`, and what a new cluster has that starts from it.

use std::path::Path;
use std::process::Command;

use lockstep::proto::etcdserverpb::RangeRequest;

use super::{Seen, fill, restore, said};
use crate::util::cluster::{Cluster, Kind};
use crate::util::process::lockstepctl;

fn backup(endpoint: &str, from: &Path, to: &Path) -> Result<String, String> {
    let mut command = Command::new(lockstepctl());
    command.env("ETCDCTL_API", "2").args(["--endpoints", endpoint, "backup", "--data-dir"]).arg(from);
    said(command.arg("--backup-dir").arg(to).output().expect("lockstepctl runs"))
}

/// A server is asked for a snapshot. After a crash, the backup also has what is only in the log.
#[test]
fn a_backup_has_the_keys_of_both_apis() {
    let mut cluster = Cluster::lockstep(1, &["--enable-v2"]);
    let (dir, data_dir) = (cluster.dir().to_owned(), cluster.members[0].data_dir.clone());
    let url = cluster.members[0].client_url();
    let seen = |cluster: &Cluster| {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let Seen { keys, hidden, .. } = Seen::of(&url);
        (keys, hidden, cluster.client(0).range(all).expect("a range").kvs)
    };
    fill(&url);
    cluster.client(0).set("v3", "x");
    let error = backup("http://127.0.0.1:1", &data_dir, &dir.join("never")).expect_err("it is another endpoint");
    assert!(error.contains("none of the endpoints is this member") && !dir.join("never").exists(), "{error}");

    let mut backups = vec![(dir.join("parent/of the/running"), seen(&cluster))];
    assert_eq!(backup(&url, &data_dir, &backups[0].0).as_deref(), Ok(""));
    cluster.client(0).set("v3", "y");
    cluster.client(0).set("more", "z");
    backups.push((dir.join("stopped"), seen(&cluster)));
    cluster.members[0].kill();
    assert_eq!(backup(&url, &data_dir, &backups[1].0).as_deref(), Ok(""));
    assert_eq!(std::fs::read_dir(dir.join("parent/of the")).expect("a directory").count(), 1);
    // `snapshot restore` takes the same directory.
    backups.push((dir.join("restored"), backups[1].1.clone()));
    restore(&cluster, &data_dir, &backups[2].0).expect("a restore");

    let member = &mut cluster.members[0];
    member.args_mut().push("--force-new-cluster".to_owned());
    for (made, expected) in backups {
        let member = &mut cluster.members[0];
        member.switch_to(Kind::Lockstepd, &made);
        member.restart();
        assert_eq!(seen(&cluster), expected, "{}", made.display());
    }
}
