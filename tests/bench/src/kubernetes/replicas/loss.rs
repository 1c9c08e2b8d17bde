//! The loss of all voters: which writes a replica lacks, and how soon `cluster recover` makes it writable.

use super::sites::{Link, Load, Shares, Sites, status};
use super::{Plan, or_report, verdict};
use crate::client::{self, unary};
use crate::kubernetes::Latencies;
use crate::kubernetes::api_server::all_of;
use crate::kubernetes::objects::Objects;
use crate::kubernetes::traffic::{Traffic, connect};
use crate::ops::ctl;
use crate::report::print_head;
use crate::servers::retry;
use crate::streams::on_this_thread;
use futures_util::future::try_join_all;
use lockstep_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use std::rc::Rc;
use std::time::{Duration, Instant};

const LINKS: [(Load, Link); 4] =
    [(Load::Usual, Link::Near), (Load::Usual, Link::Far), (Load::Usual, Link::Narrow), (Load::Flood, Link::Narrow)];
/// The machines of a lost site usually do not even refuse a connection.
const DEATHS: [(&str, libc::c_int); 2] = [("refuse connections", libc::SIGKILL), ("are silent", libc::SIGSTOP)];
const OBJECTS: usize = 100_000;
const OBJECT_BYTES: usize = 10_000;
/// The time until an operator acts. The command must not recover before the links to silent voters have timed out.
const NOTICED: Duration = Duration::from_secs(6);
const GOAL: Duration = Duration::from_secs(5);

struct Recovery {
    /// The command refuses while the replica has a leader, or is connected to a voter.
    refused_for: Duration,
    /// From the start of the accepted command.
    first_write: Duration,
    command: Duration,
}

pub fn lost_writes(plan: &Plan) -> Result<bool, String> {
    println!(
        "The lag is the time from a write's request until its event at the replica. After {:?} of load, the link is \
         cut and the voters are killed. What is on the wire still arrives. One run each.\n",
        plan.seconds
    );
    print_head("load | replica | lag p50, ms | lag p99, ms | acknowledged writes | missing after the recovery");
    Ok(!LINKS.map(|(load, link)| or_report(link.name(), lose(plan, load, link))).contains(&false))
}

pub fn recovery_time(plan: &Plan) -> Result<bool, String> {
    println!("{} objects of 10 KB that do not shrink. The replica's data is on the disk.\n", plan.scaled(OBJECTS));
    print_head(&format!(
        "the voters | store, MB | from the loss to the command, s | it takes, s | from its start to the first \
         write, s | at most {GOAL:?}"
    ));
    Ok(!DEATHS.map(|(name, signal)| or_report(name, recover_large(plan, name, signal))).contains(&false))
}

fn lose(plan: &Plan, load: Load, link: Link) -> Result<bool, String> {
    let (traffic, lag) = (load.traffic(plan), Rc::new(Latencies::default()));
    let mut sites = Sites::with_relays(plan, &traffic)?;
    sites.set_replicas(1, Shares::Cpu)?;
    let first_revision = on_this_thread(async {
        let (servers, replica) = (connect(&sites.voters).await?, connect(&sites.replicas()).await?.remove(0));
        let revision = replica.revision().await?;
        let watch = |resource| replica.watch(resource, revision, false, lag.clone());
        let _caches = try_join_all(traffic.resources().into_iter().map(watch)).await?;
        sites.set_link(link);
        traffic.offer(&servers, load.rate(plan), plan.seconds).await?;
        sites.cut_link();
        sites.signal_voters(libc::SIGKILL);
        Ok(revision)
    })?;
    if lag.count() == 0 {
        return Err("the replica has sent no event".to_owned());
    }
    recover(plan, &sites)?;
    let keys = read(&sites, RangeRequest { keys_only: true, ..all_of("/registry/") })?.kvs;
    let kept_revision = keys.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
    let [written, lost] = [first_revision, kept_revision]
        .map(|revision| traffic.resources().iter().map(|resource| resource.puts_after(revision)).sum::<usize>());
    let (p50, p99) = (lag.quantile_ms(0.5), lag.p99_ms());
    println!("| {} | {} | {p50:.1} | {p99:.1} | {written} | {lost} |", load.name(plan), link.name());
    Ok(true)
}

fn recover_large(plan: &Plan, name: &str, signal: libc::c_int) -> Result<bool, String> {
    let pods = |count| Traffic::of_pods(Objects::encrypted(OBJECT_BYTES), count);
    // The replica joins an empty cluster, so that it has a log as after long service, and not a fresh snapshot.
    let mut sites = Sites::direct(plan, &plan.lockstep, &pods(0))?;
    sites.set_replicas(1, Shares::CpuAndDisk)?;
    on_this_thread(pods(plan.scaled(OBJECTS)).fill(&sites.voters))?;
    sites.await_replicas()?;
    sites.signal_voters(signal);
    std::thread::sleep(NOTICED);
    let Recovery { refused_for, first_write, command } = recover(plan, &sites)?;
    let count = read(&sites, RangeRequest { count_only: true, ..all_of("/registry/") })?.count;
    if count as usize != plan.scaled(OBJECTS) {
        return Err(format!("the recovered cluster has {count} objects"));
    }
    let (megabytes, is_held) = (status(&sites.replicas()[0])?.db_size / 1_000_000, first_write <= GOAL);
    let times =
        [NOTICED + refused_for, command, first_write].map(|time| format!("{:.2}", time.as_secs_f64())).join(" | ");
    println!("| {name} | {megabytes} | {times} | {} |", verdict(is_held));
    Ok(is_held)
}

fn recover(plan: &Plan, sites: &Sites) -> Result<Recovery, String> {
    let (endpoint, lost) = (sites.replicas().remove(0), Instant::now());
    // The cluster may be writable before the command ends.
    let write = || {
        if status(&endpoint)?.is_learner {
            return Err("the replica has no vote".to_owned());
        }
        let put = PutRequest { key: "recovered".into(), ..Default::default() };
        on_this_thread(unary::<PutResponse>(&endpoint, client::PUT, &put)).map(|_| Instant::now())
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| retry(write));
        let args = ["--endpoints", &endpoint, "cluster", "recover", "--yes"];
        let (began, command) = retry(|| Ok((Instant::now(), ctl(&plan.lockstep, &args)?)))?;
        let written = writer.join().expect("the writer does not panic")?;
        Ok(Recovery { refused_for: began - lost, first_write: written - began, command })
    })
}

fn read(sites: &Sites, range: RangeRequest) -> Result<RangeResponse, String> {
    on_this_thread(unary(&sites.replicas()[0], client::RANGE, &range))
}
