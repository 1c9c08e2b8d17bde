//! The report of a run: its verdict, figures, trace and record.

use std::collections::BTreeMap;

use crate::figures::{Details, Figures};
use crate::knobs::Knobs;
use crate::limits::Met;
use crate::scenario::Scenario;
use crate::timeline::Timeline;

/// A finished run, of simulated or of real members.
#[derive(Clone, Debug)]
pub struct Run {
    pub report: Report,
    pub figures: Figures,
    /// Empty unless the report has a timeline.
    pub details: Details,
}

#[derive(Clone, Debug)]
pub struct Report {
    /// `None` for a run that was played from a scenario.
    pub seed: Option<u64>,
    pub knobs: Knobs,
    /// SHA-256 of the trace's text.
    pub trace_hash: String,
    pub trace_lines: u64,
    pub simulated_us: u64,
    pub events: u64,
    pub messages: u64,
    /// For each kind of fault, how often it was injected.
    pub faults: BTreeMap<&'static str, u64>,
    /// For each kind of fault, how often it was drawn but refused by the fault budget.
    pub refused: BTreeMap<&'static str, u64>,
    /// For each workload, how many operations it has drawn.
    pub work: BTreeMap<String, u64>,
    /// The number of requests of all clients that were answered without an error.
    pub acknowledged: u64,
    /// For each drawn fault that the fault budget refused, and each line of a scenario that had no effect: the time,
    /// the fault and the reason.
    pub notes: Vec<String>,
    /// The `sometimes!` marks that this run hit, and how often.
    pub marks: BTreeMap<&'static str, u64>,
    pub verdict: Verdict,
    /// The last lines of the trace, for the output about a failure.
    pub trace_tail: String,
    /// The whole trace, if the run's options requested it.
    pub trace: Option<String>,
    /// The data for a picture of the run, if the run's options requested it.
    pub timeline: Option<Timeline>,
    /// The record of the run as a scenario. It replays the run without random decisions.
    pub scenario: Scenario,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No rule was broken.
    Ok,
    /// Rules were broken, but only as the fault model allows.
    Limit(Met),
    /// The failure's signature consists of `checker` and `place`.
    Fail { checker: &'static str, place: &'static str, story: String },
    /// The checker exhausted its budget before it reached a result.
    Unknown { checker: &'static str, story: String },
}

impl Verdict {
    /// `ok`, `limit`, `fail` or `unknown`.
    pub fn word(&self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Limit(_) => "limit",
            Verdict::Fail { .. } => "fail",
            Verdict::Unknown { .. } => "unknown",
        }
    }

    pub fn has_passed(&self) -> bool {
        matches!(self, Verdict::Ok | Verdict::Limit(_))
    }

    /// Identifies a failure: `linearizability: stale read`. Failures with equal signatures are considered the same.
    pub fn signature(&self) -> Option<String> {
        match self {
            Verdict::Fail { checker, place, .. } => Some(format!("{checker}: {place}")),
            _ => None,
        }
    }
}
