//! What operators do in a run from a seed: one or two [plots](plot), a few stray acts, and some other faults.
//!
//! `A` is one machine, `B` and `C` are each half of the others, and `b` and `c` their first machines.
//! `N` and `O` are spares, and `R` and `S` those that become replicas.

use super::outcome::QUIET_TIMEOUTS;
use crate::fault::operator;
use crate::knobs::Knobs;
use crate::random::{Purpose, Random};
use crate::scenario::{Event, What, parse_fault};
use crate::words::print_members;
use crate::world::plot;

/// How the cluster has come about.
const PRELUDES: &[&str] = &[
    "4000..7000 -",
    // A member has replaced itself.
    "3000 wipe A|A|b; 6000 -",
    "3000 wipe A|A|b; 6000 -",
    // It has grown from one member, as with kubeadm.
    "0 stop B,C; 0 flags A name A; 7500 add b; 7000 add c; 3000 -",
    // It has been restored.
    "4000 save A; 500 restore A,B,C from A; 4000 -",
    // It has a replica.
    "7000 replica R; 2000 -",
];

const PLOTS: &[&str] = &[
    // Restores: one member at a time, from different files, twice from one file, beside empty members.
    "0 save|save|- A; 1500 restore A from A; 0..5000 restore B from A; 0..5000 restore|- C from A",
    "0 save A; 1500 save b; 500 restore A from A; 0 restore B from b; 0..3000 restore C from A|b",
    "0 save A; 500 restore A,B,C from A; 2000..6000 restore A|A,B from A; 0..4000 restore B|C from A",
    "0 save A; 500 stop B,C; 0 restore A from A; 0 wipe B,C|B,C|B; 0..3000 start B,C; \
     300..1200 isolate|isolate|- A; 3000 connect A",
    // A machine returns late.
    "0 save|save|- A; 2500 stop|isolate C; 0 restore A,B from A; 0..7000 start C; 0 connect C; \
     0..3000 -|damage-log|damage-store|wipe A|C",
    // A disk is rolled back.
    "0 image A; 0..1000 stop|stop|- C; 3000 roll-back A; 500..2500 stop|crash B; 0 start C; 5000 start B",
    // Volumes are mounted late.
    "0 unmount A|A,B|A,B,C; 1000..7000 mount A; 0..4000 mount B; 0..4000 mount C",
    "0 unmount A,B,C; 4000 wipe|- A; 5000 mount A; 0..3000 damage-log|damage-store|- A; 4000 mount|- B,C",
    // Stale flags.
    "0 flags A name A; 0..3000 wipe|unmount A; 7000 mount A",
    "0 flags N,O name A,N,O; 0 start N,O|N; 7000 stop N,O",
    // A forced cluster, whose flag may be left over.
    "0 isolate A; 2000 force A; 0 stop B,C; 2000 unforce|- A; 0 connect A; 0 unmount|wipe b; 0 add|start b; \
     5000 mount b; 0..3000 start B,C",
    "0 isolate A; 2000 stop B,C; 0 force A; 0 connect A; 2000 unforce A; 0 unmount B,C; 0 start B,C; 9000 mount b",
    "0 stop|stop|- B,C; 0 force A; 1500 start B,C; 500 wipe b; 0 add b; 5000 crash|unmount A; 5000 unforce A; \
     0 mount A",
    // Replacements and removals that may be unable to finish.
    "3000 standby N; 2000 unmount|damage-log A; 3000 mount A",
    "0 shrink-disk A; 0 damage-log A",
    "2000 damage-values A|A|A,B|C; 4000 retain A|A|A,B",
    // A restore that overlooks `--wal-dir`.
    "0 save A; 0..2000 wal-dir A|A,B,C; 4000 restore A,B,C|A from A",
    // A recovery beside members that wait, and a salvage with a backup from before or after a restore.
    "0 stop|stop|- C; 3000 damage-log|damage-store A,B; 0 start C; 4000 recover c",
    "0 save A; 0 save b; 500 restore A,B,C from A; 4000 save|- b; 0..6000 salvage A from A|b; 0 restore A,B,C from A",
    // The first site is lost, a replica takes over, and the site returns: by itself, and then as a replica.
    "2500 replica R; 1000 replica|- S; 2000 isolate|- S|R; 0..1500 stop A,B,C; 0 connect R,S; 1500..3000 recover R|S; \
     1000..4000 start A,B,C|A; 2000 crash|stop|- R; 4000 start R; 3000 wipe A; 0 replica|add A",
    // A planned move to the second site; voters that lose all volumes; a replica that is damaged, or forced in a drill.
    "2500 replica R; 1000 replica|- S; 2000 promote R; 6000 retain R",
    "2500 replica R; 2000 crash|isolate|- R; 0 wipe A,B,C; 3000 connect R; 3000 recover R",
    "2500 replica R; 3000 wipe|damage-log|damage-store|force R; 4000 unforce R; 0..3000 wipe|damage-log|- A",
    // A replica is cut off while the voters change.
    "2500 replica R; 2000 isolate R; 1000 crash|- R; 1000 wipe|damage-log|crash A; 3000..8000 connect R",
    // All machines are reverted in turn.
    "0 image A,B,C; 0..500 crash|- A,B,C; 4000 roll-back A; 0..2000 roll-back B; 0..2000 roll-back C",
    // A majority is reverted, and uses a term again. A voter or a replica returns with the lost writes.
    "0 image A,B; 0 crash A,B,C; 4000..6000 stop C; 0 roll-back A,B; 3000..12000 start C",
    "2500 replica R; 2000 image A,B,C; 0 crash|crash|- A,B,C; 4000 isolate|stop R; 0 roll-back A,B,C; \
     3000..12000 start R; 0 connect R",
    // The force flag is left over in a cluster that has grown again.
    "0 stop B,C; 0 force A; 2000 wipe B,C; 0 add b; 7000 add c; 3000 crash A; 3000..6000 crash|- A|A,B,C",
    // Two survivors are forced: in turn, or while they cannot meet.
    "0 stop B,C; 0 force A; 2000 isolate|stop|- A; 0 force b; 0 start b; 2000 unforce|- A,b; \
     0..3000 connect|connect|- A; 0 start A",
    // A member that lags is forced beside the others, which may fail later.
    "0 stop A; 2000 force A; 0 stop|-|- C; 0 start A; 3000 unforce|stop|- A|B,C",
    // A restore leaves out a voter or a replica, which then needs a repair.
    "0 save A; 500 restore A,B from A; 3000 damage-log|damage-log|damage-store C",
    "2500 replica R; 2000 save A; 500 restore A,B,C from A; 0..4000 damage-log|damage-store|- R; 7000 wipe R; \
     0 replica R",
    // A disk is cloned, to a spare or over a member.
    "0 clone N|b|b from A; 2000..6000 crash|- A; 4000 stop N",
];

const STRAYS: &[&str] = &[
    "0 stop X; 100..5000 start X",
    "0 stop A,b|B|B,C; 3000..6000 start A,B,C",
    "0 isolate X; 100..5000 connect X",
    "0 crash X|X|A,B,C",
    "0 wipe|damage-log|damage-store X",
    "0 unmount X; 1000..5000 mount X",
    "0 image X; 100..8000 roll-back X",
    "0 restore X from A",
    "0 isolate|- X; 0 force X; 1500 unforce X; 0 connect X",
];

/// Each follows an act closely. `X` and `Y` are two of the initial machines.
const FAULTS: &[&str] = &[
    "kill|crash-prefix|crash-torn|restart X for 100ms|2s",
    "pause X for 300ms|2s",
    "one-way|half-open X->Y for 500ms|2s",
    "stall X log|store for 500ms|2s",
];
const LONGEST_FAULT_MS: u64 = 2_000;

/// Draws the acts, and makes the run last until they have had their effect.
pub(in crate::world) fn draw(seed: u64, knobs: &mut Knobs) -> Vec<Event> {
    let random = &mut Random::new(seed, Purpose::Schedule);
    const { assert!(PLOTS.len() % 2 == 1 && !PLOTS.len().is_multiple_of(5), "seeds that end in 0 would miss plots") };
    let first = PLOTS[(seed % PLOTS.len() as u64) as usize];
    let mut story = format!("{}; {first}", random.pick(PRELUDES));
    if random.permille(250) {
        story = format!("{story}; 1000..8000 -; {}", random.pick(PLOTS));
    }
    let mut steps = Vec::from_iter(plot::steps(&plot::draw(&story, random)));
    let last_ms = steps.last().map_or(0, |(at_us, _)| at_us / 1_000);
    for _ in 0..*random.pick(&[0, 0, 1, 2]) {
        let stray = format!("3000..{} -; {}", last_ms + 3_000, random.pick(STRAYS));
        let stray = stray.replace('X', &random.between(1, knobs.members).to_string());
        steps.extend(plot::steps(&plot::draw(&stray, random)));
    }
    for _ in 0..*random.pick(&[0, 0, 1, 3]) {
        let (at_ms, x) = (random.pick(&steps).0 / 1_000, random.between(1, knobs.members));
        let fault = format!("{at_ms}..{} {}; {LONGEST_FAULT_MS} -", at_ms + 2_500, random.pick(FAULTS));
        let fault = fault.replace('X', &x.to_string()).replace('Y', &(x % knobs.members + 1).to_string());
        steps.extend(plot::steps(&plot::draw(&fault, random)));
    }
    steps.sort_by_key(|(at_us, _)| *at_us);
    knobs.episode = None;
    knobs.replay_seed = random.between(1, 1_000_000);
    knobs.safety_ms = steps.last().map_or(0, |(at_us, _)| at_us / 1_000) + 100;
    (knobs.core_ms, knobs.rest_ms) = (0, QUIET_TIMEOUTS * knobs.election_ms);

    let mut machines = Vec::from_iter(1..=knobs.members);
    machines.rotate_left(random.below(knobs.members) as usize);
    let ((a, others), spare) = (machines.split_at(1), |nth: u64| (knobs.members + nth).to_string());
    let (b, c) = others.split_at(others.len().div_ceil(2));
    let cast = |word: &str| {
        let of = |letter: &str| match letter {
            "A" => print_members(a),
            "B" => print_members(b),
            "C" => print_members(c),
            "b" => print_members(&b[..b.len().min(1)]),
            "c" => print_members(&c[..c.len().min(1)]),
            "N" => spare(1),
            "O" => spare(2),
            "R" => spare(3),
            "S" => spare(4),
            other => other.to_owned(),
        };
        Vec::from_iter(word.split(',').map(of).filter(|list| !list.is_empty())).join(",")
    };
    // `-` is no act, and a small cluster lacks some machines.
    let event = |(at_us, step): (u64, String)| {
        let act = format!("{} {}", operator::KIND.name, Vec::from_iter(step.split(' ').map(cast)).join(" "));
        let line = if step.contains(" for ") { step } else { act };
        Some(Event { at_us, what: What::Fault(parse_fault(&line, knobs.machines()).ok()?) })
    };
    steps.into_iter().filter_map(event).collect()
}
