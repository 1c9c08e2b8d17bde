//! Takes three members with gigabytes of pods through their upkeep, under writes and readiness probes. They have
//! kubeadm's flags, a slow disk and a memory limit each. The data is kept, so that a run can repeat single phases.
//!
//! ```text
//! site     the members, and what a later run needs to start them again
//! limits   the cgroups of a member
//! traffic  steady writes, probes, and samples of the heap
//! phases   the upkeep
//! ```

mod limits;
mod phases;
mod site;
mod traffic;

use self::site::Site;
use super::objects::Objects;
use crate::args::Args;
use crate::compare::{lockstepd, side};
use crate::report::{print_head, whole};
use crate::{tls, usage};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The most fits into [`crate::servers::QUOTA`].
const GIGABYTES: std::ops::RangeInclusive<f64> = 0.02..=50.0;

struct Plan {
    program: PathBuf,
    ctl: PathBuf,
    keys: usize,
    disk_bytes_per_s: u64,
    fsync_ms: u64,
    memory_bytes: u64,
    /// Followers can finish their work after the member that was asked, so the counts continue for this long.
    linger: Duration,
    dir: PathBuf,
}

/// Does the work of a row of the table, and returns a remark for it.
type Step = fn(&mut Site) -> Result<String, String>;

pub fn main(mut args: Args) -> Result<bool, String> {
    let names = phases::ALL.map(|(name, _)| name).join(",");
    let mut steps: Vec<(&str, Step)> = vec![("cold start", phases::start)];
    for name in args.list::<String>("--only", &names)? {
        let phase = phases::ALL.iter().find(|(known, _)| *known == name);
        steps.extend(phase.ok_or_else(|| format!("--only {name}: there are {names}"))?.1);
    }
    let plan = Plan::new(args)?;
    tls::enable(&plan.certificates(), &rcgen::PKCS_RSA_SHA256)?;
    let mut site = Site::open(plan)?;
    if site.is_empty() {
        steps.insert(0, ("load, without limits", phases::load));
    }
    println!("{}\n", site.plan.summary());
    print_head(
        "phase | s | CPU s | failed writes | longest gap, ms | failed probes | slowest probe, ms | peak heap, MiB | \
         heap after, MiB | file, MiB | disk read, MB | disk written, MB | remarks",
    );
    let mut good = true;
    for (name, step) in steps {
        good &= measure(&mut site, name, step).map_err(|why| format!("{name}: {why}"))?;
    }
    println!("\nThe data and the logs stay in {}.", site.plan.dir.display());
    Ok(good)
}

/// Prints a row, also if the step fails. Returns whether all writes and probes have succeeded.
fn measure(site: &mut Site, name: &str, step: Step) -> Result<bool, String> {
    let cpu = |site: &Site| -> BTreeMap<u32, f64> {
        site.cluster.pids().into_iter().filter_map(|pid| Some((pid, usage::cpu_seconds(pid)?))).collect()
    };
    let cpu_before = cpu(site);
    let disk_before = site.disk_bytes();
    let began = Instant::now();
    let outcome = step(site);
    let took = began.elapsed();
    std::thread::sleep(site.plan.linger);
    let tally = site.traffic.take_tally();
    let pids = site.cluster.pids();
    let disk = site.disk_bytes();
    let remarks = [outcome.as_ref().ok(), tally.writes.first_failure.as_ref(), tally.probes.first_failure.as_ref()];
    let remarks: Vec<&str> = remarks.into_iter().flatten().map(String::as_str).filter(|it| !it.is_empty()).collect();
    let store_bytes = (0..pids.len()).filter_map(|number| site.cluster.store_bytes_of(number).ok()).max();
    let cells = [
        format!("{:.1}", took.as_secs_f64()),
        format!("{:.1}", cpu(site).iter().map(|(pid, now)| now - cpu_before.get(pid).unwrap_or(&0.0)).sum::<f64>()),
        format!("{} of {}", tally.writes.failed, tally.writes.all),
        whole(tally.longest_gap.as_secs_f64() * 1e3),
        format!("{} of {}", tally.probes.failed, tally.probes.all),
        whole(tally.slowest_probe.as_secs_f64() * 1e3),
        whole(tally.peak_heap_mib),
        whole(pids.into_iter().filter_map(usage::heap_mib).fold(f64::NAN, f64::max)),
        whole(store_bytes.map_or(f64::NAN, |bytes| (bytes >> 20) as f64)),
        whole(disk[0].saturating_sub(disk_before[0]) as f64 / 1e6),
        whole(disk[1].saturating_sub(disk_before[1]) as f64 / 1e6),
        remarks.join("; "),
    ];
    println!("| {name} | {} |", cells.join(" | "));
    site.cluster.check()?;
    outcome.map(|_| tally.writes.failed + tally.probes.failed == 0)
}

impl Plan {
    fn new(mut args: Args) -> Result<Plan, String> {
        let program = side(&mut args, "--b", lockstepd())?.program;
        let gigabytes = args.value("--gigabytes", 20.0)?;
        let plan = Plan {
            ctl: args.value("--ctl", program.with_file_name("lockstepctl"))?,
            program,
            keys: (gigabytes * 1e9) as usize / Objects::pods().mean_bytes(),
            disk_bytes_per_s: u64::from(args.value("--disk-rate", 125u32)?) * 1_000_000,
            fsync_ms: args.value("--fsync", 5)?,
            memory_bytes: u64::from(args.value("--memory-mib", 4_096u32)?) << 20,
            linger: args.seconds("--seconds", 5.0)?,
            dir: args.value("--dir", PathBuf::from("target/bench"))?.join("large"),
        };
        args.finish()?;
        if !GIGABYTES.contains(&gigabytes) {
            return Err(format!("--gigabytes must be from {} to {}", GIGABYTES.start(), GIGABYTES.end()));
        }
        if !plan.ctl.is_file() {
            return Err(format!("--ctl: there is no program {}", plan.ctl.display()));
        }
        Ok(plan)
    }

    fn certificates(&self) -> PathBuf {
        self.dir.join("tls")
    }

    fn summary(&self) -> String {
        let limit = |amount: u64, unit: &str| if amount == 0 { "none".to_owned() } else { format!("{amount} {unit}") };
        format!(
            "{} pods. Limits of each member, by cgroups: disk {}, memory {}. strace adds {} ms to \
             each fsync.\nCPU and disk are sums, heap and file those of the largest member. Counts include {:?} after \
             each phase.",
            whole(self.keys as f64),
            limit(self.disk_bytes_per_s / 1_000_000, "MB/s"),
            limit(self.memory_bytes >> 20, "MiB"),
            self.fsync_ms,
            self.linger,
        )
    }
}
