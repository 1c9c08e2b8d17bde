//! Measures all rows on one cluster, with the load of `tests/conformance/clients/clientv3/controlplane`.

use super::Plan;
use super::cores::Cores;
use super::rows::Row;
use crate::compare::Side;
use crate::go::GoClient;
use crate::kubernetes::objects::Objects;
use crate::servers::{Cluster, Ports};
use crate::streams::on_this_thread;
use crate::usage::{self, Processors, Thread};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub const CONNECTIONS: usize = 60;
/// A list of these has 13 MB, and is a long one for Lockstep, whose limit is 8 MiB.
pub const PODS: usize = 2_000;
const LEASES: usize = 1_000;
const MEMBERS: usize = 3;
const WARM_UP: Duration = Duration::from_secs(1);
/// Both servers have committed their store this long after a write.
const LAST_COMMIT: Duration = Duration::from_secs(6);

/// One measurement, of all members together. Costs are for one [`Row::unit`]. What a row does not have is NaN.
pub struct Figures {
    pub cpu_us: f64,
    pub wake_ups: f64,
    /// CPU time divided by the elapsed time.
    pub cores_used: f64,
    /// The part of the real cores' time that no program has used. It shows whether other load has disturbed a run.
    pub idle_percent: f64,
    /// By all programs of the machine.
    pub device_kb_per_second: f64,
    pub rss_mib: f64,
    pub threads: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// From the sending of a write to its event.
    pub event_p50_ms: f64,
    pub light_p50_ms: f64,
    pub light_p99_ms: f64,
    /// By the name of the threads, without their numbers.
    pub by_thread: BTreeMap<String, ThreadCost>,
}

#[derive(Clone, Copy, Default)]
pub struct ThreadCost {
    pub cpu_us: f64,
    pub wake_ups: f64,
}

pub fn rows(plan: &Plan, server: &Side, cores: &Cores) -> Result<Vec<(Row, Figures)>, String> {
    let commands = (0..MEMBERS).map(|_| cores.command(&server.program));
    let progress = format!("--watch-progress-notify-interval={}ms", plan.progress.as_millis());
    let mut cluster = Cluster::start_with(&Ports::free(MEMBERS)?, commands, &plan.dir.join("cluster"), &[&progress])?;
    let measured = on_cluster(plan, server, cores, &cluster);
    cluster.check()?;
    cluster.kill_all();
    measured
}

fn on_cluster(plan: &Plan, server: &Side, cores: &Cores, cluster: &Cluster) -> Result<Vec<(Row, Figures)>, String> {
    cores.check(cluster.pids()[0])?;
    let leader = on_this_thread(cluster.leader())?;
    let client = start_client(plan, cluster, leader)?;
    ask(&client, &json!({"Name": "fill"}))?;
    let mut written = Instant::now();
    ask(&client, &json!({"Name": "watch"}))?;
    await_commit(written);
    let mut measured = Vec::new();
    for &row in &plan.rows {
        let is_writing = matches!(row, Row::Writes(_));
        warm_page_cache(&server.program, cluster);
        if row != Row::Idle {
            ask(&client, &row.step(WARM_UP))?;
        }
        // A row with writes has the commit of earlier writes in place of that of its last ones.
        if !is_writing {
            await_commit(written);
        }
        if plan.shows_threads {
            let pids = cluster.pids();
            eprintln!(
                "{}, {}, {} cores: processes {pids:?}, leader {}",
                row.name(),
                server.name,
                cores.count,
                pids[leader]
            );
        }
        measured.push((row, measure(cluster, || ask(&client, &row.step(plan.seconds)))?));
        if is_writing {
            written = Instant::now();
        }
    }
    Ok(measured)
}

fn await_commit(written: Instant) {
    std::thread::sleep(LAST_COMMIT.saturating_sub(written.elapsed()));
}

fn start_client(plan: &Plan, cluster: &Cluster, leader: usize) -> Result<GoClient, String> {
    let load = json!({
        "Endpoints": cluster.endpoints(), "Leader": leader, "Certificates": plan.certificates(),
        "Connections": CONNECTIONS, "Pods": Objects::pods().for_go(PODS, true),
        "Leases": Objects::leases().for_go(LEASES, true),
    });
    GoClient::start(&plan.go_program(), &load)
}

fn ask(client: &GoClient, step: &Value) -> Result<Value, String> {
    serde_json::from_str(&client.ask(&step.to_string())?).map_err(|why| format!("the Go client's answer: {why}"))
}

/// Reads the program and the stores, because a kernel may reclaim idle pages even without pressure.
fn warm_page_cache(program: &Path, cluster: &Cluster) {
    let stores = (0..MEMBERS).flat_map(|member| std::fs::read_dir(cluster.store_dir(member))).flatten().flatten();
    for path in stores.map(|file| file.path()).chain([program.to_path_buf()]) {
        // A server may have removed the file meanwhile.
        let _ = File::open(path).and_then(|mut file| std::io::copy(&mut file, &mut std::io::sink()));
    }
}

fn measure(cluster: &Cluster, work: impl FnOnce() -> Result<Value, String>) -> Result<Figures, String> {
    let threads = || cluster.pids().into_iter().flat_map(usage::threads).collect::<BTreeMap<PathBuf, Thread>>();
    let device_kb = || usage::device_bytes(cluster.dir()).map_or(f64::NAN, |bytes| bytes as f64 / 1e3);
    let threads_before = threads();
    let device_kb_before = device_kb();
    let cpu_seconds_before = cluster.cpu_seconds();
    let processors = Processors::now();
    let began = Instant::now();
    let answer = work()?;
    let seconds = began.elapsed().as_secs_f64();
    let cpu_seconds = cluster.cpu_seconds() - cpu_seconds_before;
    let idle_percent = 100.0 * Processors::now().idle_since(processors);
    let threads_after = threads();

    let units = answer["requests"]["count"].as_f64().unwrap_or(seconds);
    let mut by_thread = BTreeMap::<String, ThreadCost>::new();
    // A thread that has ended meanwhile is missing here, but counts in `cpu_seconds`.
    for (path, thread) in &threads_after {
        let before = threads_before.get(path).cloned().unwrap_or_default();
        let name = thread.name.trim_end_matches(|last: char| last.is_ascii_digit() || last == '-');
        let cost = by_thread.entry(name.to_owned()).or_default();
        cost.cpu_us += thread.cpu_ns.saturating_sub(before.cpu_ns) as f64 / 1e3 / units;
        cost.wake_ups += thread.wake_ups.saturating_sub(before.wake_ups) as f64 / units;
    }
    let latency = |of: &str, quantile: &str| answer[of][quantile].as_f64().unwrap_or(f64::NAN);
    Ok(Figures {
        cpu_us: cpu_seconds * 1e6 / units,
        wake_ups: by_thread.values().map(|cost| cost.wake_ups).sum(),
        cores_used: cpu_seconds / seconds,
        idle_percent,
        device_kb_per_second: (device_kb() - device_kb_before) / seconds,
        rss_mib: cluster.memory_mib().0,
        threads: threads_after.len() as f64,
        p50_ms: latency("requests", "p50_ms"),
        p99_ms: latency("requests", "p99_ms"),
        event_p50_ms: latency("events", "p50_ms"),
        light_p50_ms: latency("light", "p50_ms"),
        light_p99_ms: latency("light", "p99_ms"),
        by_thread,
    })
}
