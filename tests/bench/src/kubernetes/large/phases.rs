//! The steps of a run: the load, the start, and each kind of upkeep. Each checks its result, and returns a remark.

use super::site::{KUBEADM, Site};
use super::{Plan, Step};
use crate::client::{self, Calls};
use crate::kubernetes::api_server::{ApiServer, all_of};
use crate::kubernetes::bulk::{self, PODS_IN_A_TXN, scattered};
use crate::kubernetes::objects::Objects;
use crate::servers::{Cluster, Ports, QUOTA, log_end, retry, spawn, url};
use crate::streams::on_this_thread;
use crate::usage;
use futures_util::future::try_join_all;
use lockstep_proto::etcdserverpb::*;
use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

pub const ALL: [(&str, &[(&str, Step)]); 7] = [
    ("join", &[("a second member", |site| join(site, 2)), ("a third member", |site| join(site, 3))]),
    ("steady", &[("only the writes", |_| Ok(String::new()))]),
    ("compact", &[("update 2 % of the keys", update), ("compact", compact)]),
    ("defrag", &[("defragment the leader", defragment)]),
    ("snapshot", &[("snapshot save, restore", snapshot)]),
    ("kill", &[("kill and start a follower", kill)]),
    ("hash", &[("HashKV", hash)]),
];
const KEYS_FOR_AN_UPDATE: usize = 50;
/// A snapshot has etcd's format, which is not compressed.
const SNAPSHOT_BYTES_OF_A_POD: u64 = 8_500;
const SPARE_BYTES: u64 = 1 << 30;

/// Fills the first member, which stays without limits and fsync until [`start`].
pub fn load(site: &mut Site) -> Result<String, String> {
    // An interrupted load has left this.
    let _ = fs::remove_dir_all(site.plan.dir.join("m0.etcd"));
    let ports = Ports::free(1)?[0];
    site.cluster = Cluster::in_kept_dir(&[ports], &site.plan.dir)?;
    let flags = [KUBEADM, QUOTA, &["--unsafe-no-fsync"]].concat();
    site.cluster.launch(Command::new(&site.plan.program), ports, "new", &flags)?;
    site.observe(0, false);
    site.cluster.wait_up()?;
    let pods = Objects::pods();
    on_member(site, 0, async |server| bulk::send_all(&server.0, 4, bulk::all_pods(&pods, site.plan.keys)).await)?;
    site.record(ports).map(|()| String::new())
}

pub fn start(site: &mut Site) -> Result<String, String> {
    // This stops the member of the load.
    site.cluster = Cluster::in_kept_dir(&site.ports, &site.plan.dir)?;
    site.ports.clone().iter().try_for_each(|_| site.launch_next())?;
    let began = Instant::now();
    // A run may have ended while a member was joining.
    promote_learners(site)?;
    (0..site.ports.len()).try_for_each(|number| site.admit(number))?;
    Ok(format!("{} ready {:.1?} after the launch", site.ports.len(), began.elapsed()))
}

/// Adds a learner and promotes it, as kubeadm does, unless the cluster has that many members.
fn join(site: &mut Site, members: usize) -> Result<String, String> {
    if site.ports.len() >= members {
        return Ok("has joined earlier".to_owned());
    }
    let ports = Ports::free(1)?[0];
    // A cluster refuses a new member until all others have been connected for some seconds.
    retry(|| site.cluster.announce_learner(ports))?;
    site.record(ports)?;
    site.launch_next()?;
    promote_learners(site)?;
    site.admit(members - 1).map(|()| String::new())
}

fn promote_learners(site: &mut Site) -> Result<(), String> {
    let first = site.cluster.endpoints().swap_remove(0);
    let promote = async || {
        let list: MemberListResponse =
            client::unary(&first, client::MEMBER_LIST, &MemberListRequest::default()).await?;
        for learner in list.members.iter().filter(|member| member.is_learner) {
            // A learner without a name has not caught up. Asking for its promotion would only fill the log.
            if learner.name.is_empty() {
                return Err("a learner has not caught up".to_owned());
            }
            let request = MemberPromoteRequest { id: learner.id };
            client::unary::<MemberPromoteResponse>(&first, client::MEMBER_PROMOTE, &request).await?;
        }
        Ok(())
    };
    site.until(|| on_this_thread(promote()))
}

fn update(site: &mut Site) -> Result<String, String> {
    let pods = Objects::pods();
    let random = Cell::new(0);
    let numbers: Vec<usize> = scattered(site.plan.keys / KEYS_FOR_AN_UPDATE, site.plan.keys, &random).collect();
    let txns = numbers.chunks(PODS_IN_A_TXN).map(|numbers| bulk::pods(&pods, numbers.iter().copied()));
    on_member(site, leader(site)?, async |server| bulk::send_all(&server.0, 1, txns).await)?;
    Ok(format!("{} pods", numbers.len()))
}

fn compact(site: &mut Site) -> Result<String, String> {
    on_member(site, leader(site)?, async |server| server.compact(server.revision().await?, true).await)?;
    Ok(String::new())
}

fn defragment(site: &mut Site) -> Result<String, String> {
    let leader = leader(site)?;
    let before_mib = site.cluster.store_bytes_of(leader)? >> 20;
    on_member(site, leader, async |server| {
        server.0.unary::<DefragmentResponse>(client::DEFRAGMENT, &DefragmentRequest {}).await
    })?;
    Ok(format!("m{leader}: from {before_mib} to {} MiB", site.cluster.store_bytes_of(leader)? >> 20))
}

/// Leaves neither the snapshot nor the restored member, which take more space than the cluster.
fn snapshot(site: &mut Site) -> Result<String, String> {
    let dir = site.plan.dir.join("restored");
    let _ = fs::remove_dir_all(&dir);
    let needed = site.plan.keys as u64 * SNAPSHOT_BYTES_OF_A_POD + site.cluster.store_bytes()? + SPARE_BYTES;
    if let Some(free) = usage::free_bytes(&site.plan.dir).filter(|free| *free < needed) {
        return Err(format!("{} MiB of the disk are free, and {} MiB are needed", free >> 20, needed >> 20));
    }
    let outcome = save_and_restore(site, &dir);
    let _ = fs::remove_dir_all(&dir);
    outcome
}

/// The client and the restored member have no limits.
fn save_and_restore(site: &Site, dir: &Path) -> Result<String, String> {
    let ports = Ports::free(1)?[0];
    let mut restored = Cluster::in_kept_dir(&[ports], dir)?;
    let file = dir.join("saved.db").display().to_string();
    let endpoint = format!("--endpoints={}", url(site.ports[follower(site)?].client));
    let [ca, cert, key] = [("cacert", "trusted-ca"), ("cert", "cert"), ("key", "key")]
        .map(|(flag, name)| format!("--{flag}={}/{name}.pem", site.plan.certificates().display()));
    let save = ctl(&site.plan, &[&endpoint, &ca, &cert, &key, "snapshot", "save", &file])?;
    let saved_mib = fs::metadata(&file).map_err(|why| format!("{file}: {why}"))?.len() >> 20;
    let data = format!("--data-dir={}/m0.etcd", dir.display());
    let peers = format!("--initial-cluster=m0={}", url(ports.peer));
    let own = format!("--initial-advertise-peer-urls={}", url(ports.peer));
    let restore = ctl(&site.plan, &["snapshot", "restore", &file, "--name=m0", &data, &peers, &own])?;
    fs::remove_file(&file).map_err(|why| format!("remove {file}: {why}"))?;
    let began = Instant::now();
    restored.launch(Command::new(&site.plan.program), ports, "new", &[KUBEADM, QUOTA].concat())?;
    restored.wait_up()?;
    let start = began.elapsed();
    on_this_thread(async {
        expect_all_pods(&site.plan, &ApiServer(Calls::open(&restored.endpoints()[0]).await?)).await
    })?;
    Ok(format!("{saved_mib} MiB; save: {save}; restore: {restore}; the restored member starts in {start:.1?}"))
}

/// Runs lockstepctl, and describes what it has used.
fn ctl(plan: &Plan, args: &[&str]) -> Result<String, String> {
    let log = plan.dir.join("ctl.log");
    let began = Instant::now();
    let mut child = spawn(Command::new(&plan.ctl).args(args), &log)?;
    let mut cpu_s = 0.0;
    let mut heap_mib = 0.0;
    loop {
        cpu_s = usage::cpu_seconds(child.id()).unwrap_or(cpu_s);
        heap_mib = usage::heap_mib(child.id()).unwrap_or(0.0).max(heap_mib);
        match child.try_wait().map_err(|why| format!("wait for lockstepctl: {why}"))? {
            None => std::thread::sleep(Duration::from_millis(50)),
            Some(status) if status.success() => break,
            Some(status) => return Err(format!("lockstepctl has failed ({status}): {}", log_end(&log))),
        }
    }
    Ok(format!("{:.1?}, client's CPU {cpu_s:.1}s and heap {heap_mib:.0} MiB", began.elapsed()))
}

/// The member keeps its page cache, as a restarted container does.
fn kill(site: &mut Site) -> Result<String, String> {
    let follower = follower(site)?;
    site.kill_and_start(follower)?;
    site.admit(follower)?;
    let pid = site.cluster.pids()[follower];
    let cpu_s = usage::cpu_seconds(pid).unwrap_or(f64::NAN);
    let heap_mib = usage::heap_mib(pid).unwrap_or(f64::NAN);
    Ok(format!("m{follower} is ready with CPU {cpu_s:.1}s and heap {heap_mib:.0} MiB"))
}

fn hash(site: &mut Site) -> Result<String, String> {
    if site.ports.len() < 2 {
        return Err("one member has nothing to compare with: run the phase join".to_owned());
    }
    on_this_thread(async {
        let servers = ApiServer::connect(&site.cluster.endpoints(), site.ports.len()).await?;
        let request = HashKvRequest { revision: servers[0].revision().await? };
        let hash = async |server: &ApiServer| {
            // After this linearizable read, the member has the revision.
            expect_all_pods(&site.plan, server).await?;
            let answer: HashKvResponse = server.0.unary(client::HASH_KV, &request).await?;
            Ok::<_, String>((answer.hash, answer.compact_revision))
        };
        let hashes = try_join_all(servers.iter().map(hash)).await?;
        if hashes.iter().any(|hash| *hash != hashes[0]) {
            return Err(format!("hashes and compacted revisions differ at revision {}: {hashes:?}", request.revision));
        }
        Ok(format!("{} members agree at revision {}", hashes.len(), request.revision))
    })
}

async fn expect_all_pods(plan: &Plan, server: &ApiServer) -> Result<(), String> {
    let count = server.range(&RangeRequest { count_only: true, ..all_of(Objects::pods().prefix) }).await?.count;
    if count == plan.keys as i64 { Ok(()) } else { Err(format!("a member has {count} of {} pods", plan.keys)) }
}

fn leader(site: &Site) -> Result<usize, String> {
    retry(|| on_this_thread(site.cluster.leader()))
}

/// The leader, if it is the only member.
fn follower(site: &Site) -> Result<usize, String> {
    Ok((leader(site)? + 1) % site.ports.len())
}

fn on_member<T>(
    site: &Site,
    number: usize,
    client: impl AsyncFnOnce(&ApiServer) -> Result<T, String>,
) -> Result<T, String> {
    on_this_thread(async { client(&ApiServer(Calls::open(&site.cluster.endpoints()[number]).await?)).await })
}
