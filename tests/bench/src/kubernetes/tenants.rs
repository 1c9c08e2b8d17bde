//! 100 tenants of which one floods, and what tenants and the audit log cost. A server without tenants gets the same
//! requests.

use super::Plan;
use super::api_server::ApiServer;
use super::costs::SETTLED;
use super::neighbours::{put, renew, repeat, together};
use crate::compare::Side;
use crate::load::step;
use crate::servers::{Cluster, QUOTA};
use crate::streams::{Figures, on_this_thread};
use crate::{client, usage};
use futures_util::future::try_join_all;
use lockstep_proto::etcdserverpb::PutRequest;
use lockstep_proto::locksteppb::tenant_change::Action;
use lockstep_proto::locksteppb::{Tenant, TenantChange};
use lockstep_proto::method::Method;
use std::cell::Cell;
use std::time::Duration;

const VALUE_BYTES: usize = 2_500;
/// Each of the 99 quiet tenants writes about ten times a second.
const INTERVAL: Duration = Duration::from_millis(1);

pub fn flood(plan: &Plan, side: &Side, members: usize) -> Result<Figures, String> {
    let cluster = plan.start(side, members)?;
    usage::await_calm_disk(cluster.dir())?;
    let endpoints = &cluster.endpoints();
    let has_tenants = change(endpoints, Action::Add, 100, 0)?;
    let quiet = || {
        let put = |tenant| put(&format!("{}key", prefix(tenant + 1)), VALUE_BYTES);
        on_this_thread(async { renew(&ApiServer::connect(endpoints, 99).await?, put, INTERVAL, plan.seconds).await })
    };
    let request = put(&format!("{}key", prefix(0)), VALUE_BYTES);
    let flood = || together(quiet, repeat(endpoints, 8, 500, plan.seconds, client::PUT, &request));
    let (idle, free) = (together(quiet, async { Ok(0.0) })?, flood()?);
    if has_tenants {
        change(endpoints, Action::Set, 1, 1_000)?;
    }
    let limited = flood()?;
    Ok(vec![
        ("p99 of 99 tenants, ms", idle.0),
        ("the same while one has 4,000 puts open, ms", free.0),
        ("its puts per second", free.1),
        ("p99 with --write-rate 1000 for that one, if there is such a thing, ms", limited.0),
        ("its puts per second", limited.1),
    ])
}

/// Three servers get the same puts in short turns, so that the machine's moods hit all alike.
pub fn costs(plan: &Plan, side: &Side, rounds: usize) -> Result<(), String> {
    println!("| value | CPU for a put, µs | with 1,000 tenants | with an audit log |\n| --- | ---: | ---: | ---: |");
    for bytes in [256, VALUE_BYTES] {
        let mut seconds = [0.0; 3];
        for round in 1..=rounds {
            usage::progress(&format!("values of {bytes} B, round {round} of {rounds}"));
            seconds.iter_mut().zip(cpu_seconds(plan, side, bytes)?).for_each(|(sum, more)| *sum += more);
        }
        usage::progress("");
        let [plain, tenants, audit] = seconds.map(|seconds| seconds * 1e6 / (rounds * TURNS * TURN_PUTS) as f64);
        println!("| {bytes} B | {plain:.2} | {:.3} | {:.3} |", tenants / plain, audit / plain);
    }
    Ok(())
}

const TURNS: usize = 60;
const TURN_PUTS: usize = 5_000;
const WRITERS: usize = 100;

fn cpu_seconds(plan: &Plan, side: &Side, bytes: usize) -> Result<[f64; 3], String> {
    let start = |name, flags: &[&str]| {
        Cluster::start(&side.program, &[0], &plan.dir.with_extension(name), &[QUOTA, flags].concat())
    };
    let audit = format!("--audit-log={}/audit.log", plan.dir.with_extension("audit").display());
    let clusters = [start("plain", &[])?, start("tenants", &[])?, start("audit", &[&audit])?];
    if !change(&clusters[1].endpoints(), Action::Add, 1_000, 1_000_000)? {
        return Err(format!("{} has no tenants", side.name));
    }
    let (before, request, random) = (clusters.each_ref().map(Cluster::cpu_seconds), put("", bytes), Cell::new(0));
    on_this_thread(async {
        let servers = ApiServer::connect(&clusters.each_ref().map(Cluster::endpoints).concat(), 3).await?;
        for server in servers.iter().cycle().take(3 * TURNS) {
            let writer = async |_| {
                for _ in 0..TURN_PUTS / WRITERS {
                    let number = step(&random) as usize % plan.keys;
                    let key = format!("{}registry/pods/default/app-{number}", prefix(number % 1_000)).into();
                    server.0.unary::<()>(client::PUT, &PutRequest { key, ..request.clone() }).await?;
                }
                Ok::<_, String>(())
            };
            try_join_all((0..WRITERS).map(&writer)).await?;
        }
        Ok(())
    })?;
    std::thread::sleep(SETTLED);
    Ok([0, 1, 2].map(|at| clusters[at].cpu_seconds() - before[at]))
}

/// Adds the first `count` tenants, or sets their rate. Returns `false` if the server knows no tenants.
fn change(endpoints: &[String], action: Action, count: usize, write_rate: u64) -> Result<bool, String> {
    on_this_thread(async {
        let server = ApiServer::connect(endpoints, 1).await?.remove(0);
        for number in 0..count {
            let (name, prefixes) = (format!("tenant-{number}"), vec![prefix(number).into()]);
            let tenant = Some(Tenant { name, prefixes, write_rate, max_bytes: 2 << 30, ..Tenant::default() });
            let change = TenantChange { action: action.into(), tenant, fields: vec!["write_rate".to_owned()] };
            match server.0.unary::<()>(TenantChange::PATH, &change).await {
                Err(why) if why.contains("unknown") => return Ok(false),
                changed => changed?,
            }
        }
        Ok(true)
    })
}

fn prefix(tenant: usize) -> String {
    format!("/tenant-{tenant}/")
}
