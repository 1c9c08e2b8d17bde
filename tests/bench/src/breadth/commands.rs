//! The rows of programs: lockstepctl beside etcdctl and etcdutl, which lie beside their servers, and the library.

use std::fs;

use lockstep_proto::etcdserverpb::PutResponse;

use super::site::Site;
use super::{Cost, Row};
use crate::client;
use crate::servers::{Cluster, command_cpu_seconds};
use crate::streams::on_this_thread;
use crate::usage::children_seconds;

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
    ("library: three members, a write and a restart", embedded),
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

/// `examples/embed.rs`, which lies below the server. etcd's library is its server, so its processes take these steps.
fn embedded(site: &mut Site) -> Cost {
    if site.side.is_lockstep() {
        return command_cpu_seconds(&site.side.program.with_file_name("examples/embed"), "", site.cluster.dir());
    }
    let mut cluster = Cluster::start(&site.side.program, &[0; 3], &site.cluster.dir().join("new"), &[])?;
    let (endpoint, put) = (cluster.endpoints().remove(0), site.input.put("greeting".into(), 0));
    let before = children_seconds();
    cluster.signal(2, libc::SIGTERM);
    // The member may lead, and take the write with it.
    crate::servers::retry(|| on_this_thread(client::unary::<PutResponse>(&endpoint, client::PUT, &put)))?;
    cluster.respawn(2)?;
    cluster.wait_up()?;
    drop(cluster);
    Ok(children_seconds() - before)
}

/// `of_etcd` is the program that has this command in etcd.
fn run(site: &Site, of_etcd: &str, words: &str) -> Cost {
    command_cpu_seconds(&site.side.tool(of_etcd), words, site.cluster.dir())
}
