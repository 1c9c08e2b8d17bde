//! What operators do in a run from a seed: up to three incidents, and some other faults.
//!
//! In an incident, each machine draws its own state: how far it lags, what happens to its volume and its flags, and
//! when. An incident offers only a few fates, mostly of one kind, so that machines often share one. The lines are
//! [plots](plot). `X` is the machine, `A` and `B` are two initial machines, `N` and `O` are spares, and `R` and `S`
//! those that become replicas.

use super::outcome::QUIET_TIMEOUTS;
use crate::fault::operator;
use crate::knobs::Knobs;
use crate::random::{Purpose, Random};
use crate::scenario::{Event, What, parse_fault};
use crate::words::print_members;
use crate::world::plot;

/// How the cluster has come about. `Z` stands for all initial machines but `A`, and `B` and `C` for two of those.
const PRELUDES: &[&str] = &[
    "3000..6000 -",
    "3000..6000 -",
    "3000 wipe A|A|B; 6000 -",
    // It has grown from one member, as with kubeadm.
    "0 stop Z; 0 flags A name A; 7500 add B; 7000 add C; 3000 -",
    "7000 standby N; 1000 -",
    "7000 replica R; 2000 -",
    "7000 replica R; 1000 replica|- S; 2000 -",
];

const NOTHING: &str = "0 -";
const STOP: &str = "0 stop X; 3000..12000 start|start|- X";
const WIPE: &str = "0 wipe X";
const RESTORE: &str = "0 restore X from A";
const UNMOUNT: &str = "0 unmount X; 1000..9000 mount X; 0..3000 -|-|damage-log|damage-store X";
const ROLL_BACK: &str = "0 roll-back X";
const DAMAGE: &str = "3000 damage-log|damage-log|damage-store X";
const FORCE: &str = "0 force X; 1500..9000 unforce|- X; 6000..12000 -|crash X";
/// The strict checks may refuse the first attempt.
const REPLACE: &str = "0 stop X; 2000 wipe X; 0..4000 add|add|add|replica X; 7000 add X";
const RECOVER: &str = "4000..7000 recover X";

/// The kinds of incident: the fates of machines, and what the operator may try soon afterwards at any machine.
const KINDS: &[(&[&str], &[&str])] = &[
    (&[RESTORE, RESTORE, "0 restore X from B", "0 wal-dir X; 0..2000 restore X from A", STOP, DAMAGE], &[NOTHING]),
    (&[RESTORE, RESTORE, WIPE], &[NOTHING, "0..1500 isolate X; 3000 connect X", "5000..9000 salvage X from A|B"]),
    (&[ROLL_BACK, ROLL_BACK, STOP], &[NOTHING, "500..2500 crash|stop X; 5000 start X"]),
    (&[UNMOUNT, "0 flags X name X; 0..3000 wipe|unmount X; 7000 mount X"], &[NOTHING, RECOVER]),
    (&[FORCE, "0 isolate X; 0..2000 force X; 2000..5000 unforce|- X; 0 connect X", STOP, NOTHING], &[NOTHING]),
    (&[FORCE, REPLACE, REPLACE], &[NOTHING, "14000 crash X"]),
    (&[DAMAGE, DAMAGE, "0 stop X; 3000 start X"], &[RECOVER, RECOVER, "0 salvage X from A|B; 0 restore A,Z from X"]),
    (&["0 shrink-disk X; 0 damage-log X", "0 damage-values X"], &[NOTHING, "2000..4000 retain A|A|A,B"]),
    (&[STOP, WIPE, NOTHING], &["1500..4000 recover R|R|X", "0 promote R; 6000 retain R"]),
    (
        &["0 clone X from A; 3000..6000 stop X", "0 crash X", NOTHING, NOTHING],
        &["0 clone N from A; 4000 stop N", "0 flags N,O name A,N,O; 0 start N,O|N; 7000 stop N,O"],
    ),
];

/// So many incidents in a thousand spare all machines but one.
const SOLE_VICTIM_PERMILLE: u64 = 350;
/// So many fates in a thousand are those of any kind.
const STRAY_PERMILLE: u64 = 100;

/// Each follows an act closely. `X` and `Y` are two of the initial machines.
const FAULTS: &[&str] = &[
    "kill|crash-prefix|crash-torn|restart X for 100ms|2s",
    "pause X for 300ms|2s",
    "one-way|half-open X->Y for 500ms|2s",
    "stall X log|store for 500ms|2s",
    "slow-disk X by 600ms|1200ms for 6s",
];
const LONGEST_FAULT_MS: u64 = 6_000;

/// Draws the acts, and makes the run last until they have had their effect.
pub(in crate::world) fn draw(seed: u64, knobs: &mut Knobs) -> Vec<Event> {
    let random = &mut Random::new(seed, Purpose::Schedule);
    let mut machines = Vec::from_iter(1..=knobs.members);
    machines.rotate_left(random.below(knobs.members) as usize);
    let prelude = *random.pick(PRELUDES);
    let mut steps = Vec::from_iter(plot::steps(&plot::draw(prelude, random)));
    let mut victims = Vec::from_iter(machines.iter().map(u64::to_string));
    victims.extend(["R", "S"].into_iter().filter(|replica| prelude.contains(replica)).map(str::to_owned));
    let mut kind = random.pick(KINDS);
    for _ in 0..*random.pick(&[1, 1, 1, 2, 2, 3]) {
        let begins_ms = steps.iter().map(|(at_us, _)| at_us / 1_000).max().unwrap_or(0);
        steps.extend(incident(begins_ms, &victims, kind, random));
        // Operators repeat themselves.
        kind = if random.permille(250) { kind } else { random.pick(KINDS) };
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

    let (nth, spare) = (
        |nth: usize| print_members(&machines[nth % machines.len()..][..1]),
        |nth: u64| (knobs.members + nth).to_string(),
    );
    let cast = |word: &str| {
        let of = |letter: &str| match letter {
            "A" => nth(0),
            "B" => nth(1),
            "C" => nth(2),
            "Z" => print_members(&machines[1..]),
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

/// The steps of one incident.
fn incident(
    begins_ms: u64,
    machines: &[String],
    (fates, aftermaths): &(&[&str], &[&str]),
    random: &mut Random,
) -> Vec<(u64, String)> {
    let count = *random.pick(&[1, 2, 3, 3]);
    let fates = Vec::from_iter((0..count).map(|_| {
        let among = if random.permille(STRAY_PERMILLE) { random.pick(KINDS).0 } else { fates };
        *random.pick(among)
    }));
    let (strikes_ms, spread_ms) = (begins_ms + random.between(1_000, 5_000), *random.pick(&[0, 0, 2_000, 5_000]));
    let mut plots = vec![format!("{begins_ms} save|save|save|- A; 0..500 save B; 1 crash|-|-|-|-|-|- A,Z")];
    let sole_victim = random.permille(SOLE_VICTIM_PERMILLE).then(|| random.pick(machines));
    let (lag_odds, image_ms) = (*random.pick(&[6, 30]), *random.pick(&[0, 0, 0, 1_000]));
    for machine in machines {
        let fate = if sole_victim.is_none_or(|victim| victim == machine) { *random.pick(&fates) } else { NOTHING };
        let lag_ms = random.between(begins_ms, strikes_ms);
        let at_ms = strikes_ms + random.between(0, spread_ms);
        let mut own =
            vec![format!("{begins_ms}..{} image X; 1 crash|- X", begins_ms + image_ms), format!("{at_ms} -; {fate}")];
        match random.below(lag_odds) {
            0 => own.push(format!("{lag_ms} stop X; {}..{} start X", at_ms - lag_ms, at_ms - lag_ms + 3_000)),
            1 => own.push(format!("{lag_ms} isolate X; {}..{} connect X", at_ms - lag_ms, at_ms - lag_ms + 3_000)),
            2 => own.push(format!("{lag_ms} crash X")),
            _ => {}
        }
        own.retain(|plot| !plot.contains("image") || fate.contains("roll-back"));
        plots.extend(own.iter().map(|plot| plot.replace('X', machine)));
    }
    let aftermath = random.pick(aftermaths).replace('X', random.pick::<String>(machines));
    plots.push(format!("{strikes_ms} -; {aftermath}; 1000..4000 -"));
    plots.iter().flat_map(|plot| Vec::from_iter(plot::steps(&plot::draw(plot, random)))).collect()
}
