//! Which lines of a scenario can be played for real, and how.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Component, Path};
use std::rc::Rc;
use std::time::Duration;

use lockstep_proto::etcdserverpb::DefragmentRequest;
use lockstep_sim::fault::Fault;
use lockstep_sim::fault::knob::MemberKnob;
use lockstep_sim::history::Operation;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::network::Impairment;
use lockstep_sim::ops::{LeaseOp, WatchOp};
use lockstep_sim::scenario::{Scenario, What};
use lockstep_sim::words::parse_time_us;
use tokio::time::sleep;

use crate::client;
use crate::cluster::Change;
use crate::disk::{Calls, Slowness};
use crate::lab::Lab;

/// The client that compacts.
const OPERATOR: u64 = 0;
/// The knobs that have the same meaning for real members.
const KNOBS: &str = "spares clients safety_ms core_ms rest_ms heartbeat_ms election_ms pre_vote delay_us late_permille \
                     late_most_us request_timeout_ms strict_reconfig publish replay_seed draw_seed early_election \
                     propose_again relay plain_member auto_repair auto_rejoin tick_advance";

enum Action {
    Network(Vec<Impairment>),
    CutClients,
    End {
        signal: i32,
        down_us: u64,
    },
    Pause,
    PauseCommand,
    Wipe {
        down_us: u64,
    },
    /// Flips the bits of each mask at its offset. Nobody restores them.
    Damage {
        path: String,
        flips: Vec<(u64, u8)>,
    },
    /// Of the fault's members, or of all.
    Disk(Slowness),
    Full {
        free_bytes: u64,
    },
    Change {
        change: Change,
        member: u64,
        by: u64,
    },
    MoveLeader,
    Defragment,
    Compact,
    Knob(MemberKnob),
}

/// Refuses a scenario with a line that cannot be played. Returns what its faults of disks must intercept.
pub(crate) fn check(scenario: &Scenario) -> Result<Calls, String> {
    let refuse = |line: &dyn std::fmt::Display, why: &str| Err(format!("`{line}` cannot be played for real: {why}"));
    if let Some(mutation) = scenario.knobs.mutation {
        return refuse(&format!("mutation {}", mutation.name()), "only the simulator has deliberate bugs");
    }
    if let Some(setting) = scenario.knobs.work.iter().find(|entry| entry.contains(' ')) {
        return refuse(setting, "only the simulator has this setting");
    }
    if let Some(exception) = scenario.exceptions.first() {
        return refuse(exception, "real members make their own choices");
    }
    let plain = Knobs::plain(scenario.knobs.members, scenario.until_ms());
    let usual = plain.numbers().into_iter().zip(plain.with_server_defaults().numbers());
    for ((name, value), ((_, plain), (_, of_server))) in scenario.knobs.numbers().into_iter().zip(usual) {
        if value != plain && value != of_server && !KNOBS.split(' ').any(|known| known == name) {
            return refuse(&format!("knob {name} {value}"), &instead_of_knob(name, value));
        }
    }
    let mut calls = Calls::None;
    for event in &scenario.events {
        match check_line(&event.what, &scenario.knobs) {
            Ok(needed) => calls = calls.max(needed),
            Err(why) => return refuse(&event.what, why),
        }
    }
    Ok(calls)
}

fn instead_of_knob(name: &str, value: u64) -> String {
    if !["log_slack_entries", "log_catch_up_entries"].contains(&name) {
        return "remove it; flags for the members go behind `--`".to_owned();
    }
    let flag = if name == "log_slack_entries" { "snapshot-count" } else { "snapshot-catchup-entries" };
    format!(
        "remove it, and end the command line with `-- --{flag}={value}`. etcd 3.4 has only --snapshot-count, and sends \
         a snapshot only to a member that has missed 5,000 entries"
    )
}

fn check_line(what: &What, knobs: &Knobs) -> Result<Calls, &'static str> {
    const MARKS: &str = "only the simulator counts marks; expect a message instead, like `expect reached MsgSnap`";
    const CLIENTS: &str = "real clients use keys, leases without `keys`, and watchers without `beside`";
    match (what, what.step()) {
        (_, Some(step)) if matches!(step.workload(), Some("lock" | "election")) => Err(CLIENTS),
        (_, Some(step))
            if step.to_string().strip_prefix("expect reached ").is_some_and(|it| !it.starts_with("Msg")) =>
        {
            Err(MARKS)
        }
        (_, Some(step)) => step.example().map_or(Ok(Calls::None), |example| check_line(&example, knobs)),
        (What::Fault(fault), None) => match Action::of(&**fault, &[])? {
            Action::Wipe { .. } | Action::Damage { .. } if knobs.auto_rejoin == 0 => {
                Err("no operator comes; add `knob auto_repair 1` and `knob auto_rejoin 1`")
            }
            Action::Disk(_) => Ok(Calls::Syncs),
            Action::Full { .. } => Ok(Calls::SyncsAndWrites),
            _ => Ok(Calls::None),
        },
        (What::Client { operation, .. }, None) => match operation {
            Operation::Lock(_) | Operation::User(_) | Operation::V2(_) | Operation::Api(_) => Err(CLIENTS),
            Operation::Lease(LeaseOp::Keys { .. }) | Operation::Watch(WatchOp::Create { beside: Some(_), .. }) => {
                Err(CLIENTS)
            }
            _ => Ok(Calls::None),
        },
    }
}

impl Action {
    fn of(fault: &dyn Fault, ids: &[u64]) -> Result<Action, &'static str> {
        if let Some(impairments) = fault.impairments(ids) {
            return Ok(Action::Network(impairments));
        }
        match fault.member_knob() {
            Some(knob) if KNOBS.split(' ').any(|known| known == knob.name) => return Ok(Action::Knob(knob.clone())),
            Some(_) => return Err("real members can differ in election_ms and pre_vote"),
            None => {}
        }
        let time = |word: &str| parse_time_us(word).expect("a fault prints times");
        let id = |word: &str| word.parse::<u64>().expect("a fault prints numbers");
        let change = |change, member, by| Action::Change { change, member: id(member), by: id(by) };
        let damage = |path: &str, flips| match Path::new(path).components().all(|it| matches!(it, Component::Normal(_)))
        {
            true => Ok(Action::Damage { path: path.to_owned(), flips }),
            false => Err("the path must lie within the data directory"),
        };
        let line = fault.to_string();
        Ok(match line.split(' ').collect::<Vec<_>>()[..] {
            ["cut-clients", ..] => Action::CutClients,
            ["kill", _, "for", down] => Action::End { signal: libc::SIGKILL, down_us: time(down) },
            ["restart", _, "for", down, ..] => Action::End { signal: libc::SIGTERM, down_us: time(down) },
            ["pause", ..] => Action::Pause,
            ["pause-command", ..] => Action::PauseCommand,
            ["wipe", _, "for", down] => Action::Wipe { down_us: time(down) },
            ["rot-wal" | "rot-store", _, path, ref bits @ .., "for", _] => {
                damage(path, bits.chunks(3).map(|words| (id(words[0]), 1 << id(words[2]))).collect())?
            }
            ["corrupt", _, path, offset, "by", masks, ..] => {
                damage(path, (id(offset)..).zip(masks.split(',').map(|mask| id(mask) as u8)).collect())?
            }
            ["stall", _, files, ..] => {
                Action::Disk(Slowness { log: files != "store", store: files != "log", by: Duration::MAX })
            }
            ["slow-disk", _, "by", by, ..] | ["slow-disks", "by", by, ..] => {
                Action::Disk(Slowness { log: true, store: true, by: Duration::from_micros(time(by)) })
            }
            ["full", _, "after", bytes, ..] => Action::Full { free_bytes: id(bytes) },
            ["add", member, "by", by] => change(Change::Add, member, by),
            ["learner", member, "by", by] => change(Change::Learner, member, by),
            ["replica", member, "by", by] => change(Change::Replica, member, by),
            ["promote", member, "by", by] => change(Change::Promote, member, by),
            ["remove", member, "by", by] => change(Change::Remove, member, by),
            ["move-leader", _] => Action::MoveLeader,
            ["defragment", _] => Action::Defragment,
            ["compact", _] => Action::Compact,
            _ if line.starts_with("crash") => return Err("the page cache would survive; use `kill`"),
            _ => return Err("only the simulator has this fault"),
        })
    }
}

/// Injects a fault, and undoes it when it ends, or when the time for faults does.
pub(crate) async fn strike(lab: Rc<Lab>, fault: Rc<dyn Fault>) {
    let turn = if fault.to_string().ends_with(" in-turn") { Some(lab.restart_turn.lock().await) } else { None };
    let bar = lab.record().fault_begins(&*fault);
    let outcome = carry_out(&lab, &*fault).await;
    lab.record().fault_ends(bar, &*fault, outcome);
    lab.show_health();
    if turn.is_some() {
        // The end of the run judges a member that does not return.
        let _ = lab.until_serving(fault.members()[0]).await;
    }
}

async fn carry_out(lab: &Rc<Lab>, fault: &dyn Fault) -> Result<(), String> {
    let ids: Vec<u64> = (1..=lab.knobs.machines()).collect();
    let named = Some(fault.members()).filter(|named| !named.is_empty()).unwrap_or_else(|| ids.clone());
    let (member, members) = (lab.member(named[0]), || named.iter().map(|id| lab.member(*id)));
    let wait = |us: u64| {
        lab.show_health();
        let now_us = lab.record().now_us();
        let ends_us = [lab.knobs.safety_ms, lab.knobs.safety_ms + lab.knobs.core_ms].map(|ms| ms * 1_000);
        let left_us = ends_us.iter().find_map(|end_us| end_us.checked_sub(now_us));
        sleep(Duration::from_micros(us.min(left_us.unwrap_or(lab.knobs.rest_ms * 1_000))))
    };
    let lasts_us = fault.lasts_us().unwrap_or(0);
    match Action::of(fault, &ids)? {
        Action::Network(impairments) => {
            impairments.iter().for_each(|impairment| lab.wire.network.borrow_mut().impair(impairment));
            wait(lasts_us).await;
            impairments.iter().for_each(|impairment| lab.wire.network.borrow_mut().mend(impairment));
            lab.wire.release();
        }
        Action::CutClients => {
            members().for_each(|member| member.client_cuts.update(|cuts| cuts + 1));
            wait(lasts_us).await;
            members().for_each(|member| member.client_cuts.update(|cuts| cuts - 1));
        }
        Action::End { signal, down_us } => {
            let process = member.process.take().ok_or("the member is down")?;
            member.is_held.set(true);
            lab.show_health();
            let status = process.end(signal).await;
            lab.record().process_ends(named[0], fault.kind());
            let is_killed = status.signal() == Some(libc::SIGKILL);
            if !is_killed && let Err(crash) = lab.check_exit(named[0], status, true) {
                lab.crash.set(Some(crash));
            }
            wait(down_us).await;
            member.is_held.set(false);
            if is_killed && signal != libc::SIGKILL {
                return Err("the member did not stop in time, and was killed".to_owned());
            }
        }
        Action::Wipe { down_us } => {
            lab.has_changes.set(true);
            member.is_held.set(true);
            kill(lab, named[0]).await;
            let removed = std::fs::remove_dir_all(lab.data_dir(named[0]));
            wait(down_us).await;
            member.is_held.set(false);
            removed.map_err(|error| format!("cannot remove the data directory: {error}"))?;
        }
        Action::Damage { path, flips } => {
            lab.has_changes.set(true);
            flip(&lab.data_dir(named[0]).join(&path), &flips).map_err(|error| format!("{path}: {error}"))?;
            wait(lasts_us).await;
            // A running member seldom reads its files again.
            let was_held = member.is_held.replace(true);
            kill(lab, named[0]).await;
            member.is_held.update(|is_held| is_held && was_held);
        }
        Action::Pause => {
            let process = member.process.borrow().clone().ok_or("the member is down")?;
            process.pause(1);
            wait(lasts_us).await;
            process.pause(-1);
        }
        Action::PauseCommand if lab.setup.command.run.is_none() => return Err("there is no --run".to_owned()),
        Action::PauseCommand => {
            lab.command_pauses.update(|pauses| pauses + 1);
            wait(lasts_us).await;
            lab.command_pauses.update(|pauses| pauses - 1);
        }
        Action::Disk(slowness) => {
            members().for_each(|member| member.disk.slow_down(slowness));
            wait(lasts_us).await;
            members().for_each(|member| member.disk.speed_up(slowness));
        }
        Action::Full { .. } if member.disk.is_limited() => return Err("the disk is full already".to_owned()),
        Action::Full { free_bytes } => {
            member.disk.limit(Some(free_bytes));
            wait(lasts_us).await;
            member.disk.limit(None);
        }
        Action::Change { change, member, by } => lab.change(change, member, by).await?,
        Action::Knob(knob) => lab.set_knob(&knob),
        Action::MoveLeader => {
            let leader = lab.record().director.meter.leader();
            lab.move_leader(leader, named[0]).await?;
        }
        Action::Compact => {
            let revision = lab.record().witnessed();
            client::ask(lab.clone(), OPERATOR, named[0], Operation::Compact { revision }).await;
        }
        Action::Defragment => lab.admin(named[0], "Maintenance/Defragment", DefragmentRequest::default()).await?,
    }
    Ok(())
}

async fn kill(lab: &Lab, member: u64) {
    if let Some(process) = lab.member(member).process.take() {
        process.end(libc::SIGKILL).await;
        lab.record().process_ends(member, "kill");
    }
}

fn flip(path: &Path, flips: &[(u64, u8)]) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    flips.iter().try_for_each(|(offset, mask)| {
        let mut byte = [0];
        file.read_exact_at(&mut byte, *offset).and_then(|()| file.write_all_at(&[byte[0] ^ mask], *offset))
    })
}
