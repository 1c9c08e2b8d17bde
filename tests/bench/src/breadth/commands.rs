//! The rows of commands: lockstepctl beside etcdctl and etcdutl. They lie beside their servers.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use super::site::Site;
use super::{Cost, Row};

const LIST: &str = "get --prefix /r/";

pub const ROWS: &[Row] = &[
    ("command: get", |site| online(site, &format!("get {}", site.input.key(1)))),
    ("command: put", |site| online(site, "put greeting hello")),
    ("command: member list", |site| online(site, "member list -w table")),
    ("command: endpoint status", |site| online(site, "endpoint status")),
    ("command: list", |site| online(site, LIST)),
    ("command: list, keys only", |site| online(site, &format!("{LIST} --keys-only"))),
    ("command: list in hex", |site| online(site, &format!("{LIST} --hex"))),
    ("command: list as JSON", |site| online(site, &format!("{LIST} -w json"))),
    ("command: list as fields", |site| online(site, &format!("{LIST} -w fields"))),
    ("command: list as protobuf", |site| online(site, &format!("{LIST} -w protobuf"))),
    ("command: snapshot save", save),
    ("command: snapshot status", |site| save(site).and_then(|_| run(site, "etcdutl", "snapshot status saved.db"))),
    ("command: snapshot restore", restore),
    ("command: defrag --data-dir", |site| {
        restore(site).and_then(|_| run(site, "etcdutl", "defrag --data-dir restored"))
    }),
];

fn online(site: &Site, words: &str) -> Cost {
    run(site, "etcdctl", &format!("--endpoints {} --command-timeout 5m {words}", site.endpoint))
}

fn save(site: &mut Site) -> Cost {
    let _ = fs::remove_file(site.cluster.dir().join("saved.db"));
    online(site, "snapshot save saved.db")
}

fn restore(site: &mut Site) -> Cost {
    let _ = fs::remove_dir_all(site.cluster.dir().join("restored"));
    save(site).and_then(|_| run(site, "etcdutl", "snapshot restore saved.db --data-dir restored"))
}

/// `of_etcd` is the program that has this command in etcd.
fn run(site: &Site, of_etcd: &str, words: &str) -> Cost {
    let program = site.program.with_file_name(if site.is_etcd { of_etcd } else { "lockstepctl" });
    let (failed, log) = (|why| format!("{}: {why}", program.display()), site.cluster.dir().join("command.log"));
    let mut command = Command::new(std::path::absolute(&program).map_err(failed)?);
    command.args(words.split(' ')).current_dir(site.cluster.dir()).stdout(Stdio::null());
    let before = children_seconds();
    match command.stderr(File::create(&log).map_err(failed)?).status().map_err(failed)?.success() {
        true => Ok(children_seconds() - before),
        false => Err(crate::servers::log_end(&log)),
    }
}

/// The CPU time of the children that have ended.
fn children_seconds() -> f64 {
    // SAFETY: all zeros are a valid `rusage`, and the call writes only to it.
    let used = unsafe {
        let mut used = std::mem::zeroed::<libc::rusage>();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut used);
        used
    };
    [used.ru_utime, used.ru_stime].iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum()
}
