//! `--feature-gates`: the gates of etcd 3.7 and one of 3.8, what each does in this server, and etcd's errors for
//! invalid values.
//!
//! A gate is accepted if its feature is always on here, if it only tunes etcd's internals, or if the feature can be
//! switched here as well.

use std::collections::BTreeMap;

use super::value::parse_bool;
use crate::telemetry::metrics::Metrics;

/// The gates that were set, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates(BTreeMap<&'static str, bool>);

/// One row of [`GATES`].
pub(crate) struct Gate {
    pub name: &'static str,
    pub stage: Stage,
    pub default: bool,
    pub here: Here,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Alpha,
    Beta,
}

/// The effect of a gate in this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Here {
    /// The gate enables and disables the same feature as in etcd.
    Switched,
    /// The feature is always on, whatever the gate's value.
    Always,
    /// Accepted without effect, because the gate only chooses between two implementations within etcd.
    Tunes,
}
use Here::{Always, Switched, Tunes};
use Stage::{Alpha, Beta};

const fn gate(name: &'static str, stage: Stage, default: bool, here: Here) -> Gate {
    Gate { name, stage, default, here }
}

const ALL_ALPHA: &str = "AllAlpha";
const ALL_BETA: &str = "AllBeta";

/// Sorted by name.
pub(crate) const GATES: &[Gate] = &[
    gate(ALL_ALPHA, Alpha, false, Switched),
    gate(ALL_BETA, Beta, false, Switched),
    gate("CompactHashCheck", Alpha, false, Switched),
    gate("FastLeaseKeepAlive", Beta, true, Tunes),
    gate("InitialCorruptCheck", Alpha, false, Switched),
    gate("LeaseCheckpoint", Alpha, false, Always),
    gate("LeaseCheckpointPersist", Alpha, false, Always),
    gate("NonBlockingDefrag", Beta, true, Always),
    gate("PriorityRequest", Alpha, false, Always),
    gate("SetMemberLocalAddr", Alpha, false, Switched),
    gate("StopGRPCServiceOnDefrag", Alpha, false, Switched),
    gate("TxnModeWriteWithSharedBuffer", Beta, true, Tunes),
];

/// Parses `Name=true,Other=false`. If a gate occurs more than once, its last value counts.
pub fn parse(text: &str) -> Result<Gates, String> {
    let mut said = Vec::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = (name.trim(), value.trim());
        if !pair.contains('=') {
            return Err(format!("missing bool value for {name}"));
        }
        let is_on = parse_bool(value).map_err(|_| {
            format!("invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax")
        })?;
        said.push((name, is_on));
    }
    let known = |(name, is_on)| match GATES.iter().find(|gate| gate.name == name) {
        Some(gate) => Ok((gate.name, is_on)),
        None => Err(format!("unrecognized feature gate: {name}")),
    };
    said.into_iter().map(known).collect::<Result<_, _>>().map(Gates)
}

/// Refuses combinations that etcd refuses.
pub fn check(gates: &Gates) -> Result<(), String> {
    if gates.is_on("LeaseCheckpointPersist") && !gates.is_on("LeaseCheckpoint") {
        return Err(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint".into()
        );
    }
    Ok(())
}

impl Gates {
    /// Whether a gate is on: by its own value, by that of `AllAlpha` or `AllBeta`, or by default.
    pub fn is_on(&self, name: &str) -> bool {
        let Some(gate) = GATES.iter().find(|gate| gate.name == name) else { return false };
        let all = if gate.stage == Alpha { ALL_ALPHA } else { ALL_BETA };
        *self.0.get(name).or_else(|| self.0.get(all)).unwrap_or(&gate.default)
    }

    /// Whether the gate's feature is active in this server.
    pub(crate) fn is_done(&self, gate: &Gate) -> bool {
        gate.here == Always || self.is_on(gate.name)
    }
}

impl Stage {
    /// The name of the stage as etcd writes it.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Alpha => "ALPHA",
            Beta => "BETA",
        }
    }
}

impl Metrics {
    /// Exports the state of the feature gates.
    pub fn features(&self, gates: &Gates) {
        for gate in GATES {
            self.features.with_label_values(&[gate.name, gate.stage.as_str()]).set(gates.is_done(gate).into());
        }
    }
}
