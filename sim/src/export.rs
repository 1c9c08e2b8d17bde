//! A run in the formats of other tools: its history for Porcupine and Jepsen, its messages for ShiViz.
//!
//! The histories have what the linearizability checker judges: no serializable reads, no refused requests, and no
//! keys that a lease may delete. Each operation is a txn that first reads some keys, and then writes some.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::check::writes;
use crate::history::{Operation, Outcome};
use crate::timeline::{Span, Timeline};

type Values = BTreeMap<String, Option<String>>;

struct Txn<'a> {
    span: &'a Span,
    /// Time and revision of the answer. Without one, `reads` are the condition for `writes`.
    answer: Option<(u64, i64)>,
    reads: Values,
    writes: Values,
}

/// One JSON object a line, for the model in `sim/porcupine/`.
pub(crate) fn porcupine(timeline: &Timeline) -> String {
    let line = |Txn { span, answer, reads, writes }| {
        let (returned_us, revision) = Option::unzip(answer);
        let object = json!({
            "client": span.client, "call": span.from_us, "return": returned_us, "revision": revision,
            "reads": reads, "writes": writes,
        });
        format!("{object}\n")
    };
    txns(timeline).into_iter().map(line).collect()
}

/// Jepsen's `history.edn`, with the micro-operations of its txn workloads. A deletion writes `nil`.
pub fn jepsen(timeline: &Timeline) -> String {
    let edn = |value: Option<&String>| value.map_or("nil".to_owned(), |text| Value::from(text.as_str()).to_string());
    let (mut events, mut processes, mut count) = (Vec::new(), BTreeMap::new(), 0);
    for txn in txns(timeline) {
        let process = *processes.entry(txn.span.client).or_insert_with(|| {
            count += 1;
            count - 1
        });
        let end = txn.answer.map_or((txn.span.told_us.unwrap_or(timeline.end_us), "info"), |(at_us, _)| (at_us, "ok"));
        for (at_us, kind) in [(txn.span.from_us, "invoke"), end] {
            let reads = txn.reads.iter().map(|(key, value)| ("r", key, value.as_ref().filter(|_| kind == "ok")));
            let parts = reads.chain(txn.writes.iter().map(|(key, value)| ("w", key, value.as_ref())));
            let parts: Vec<String> =
                parts.map(|(f, key, value)| format!("[:{f} {} {}]", edn(Some(key)), edn(value))).collect();
            events.push((at_us, format!(":type :{kind}, :process {process}, :f :txn, :value [{}]", parts.join(" "))));
        }
        // For Jepsen, a process ends with an unknown outcome.
        if txn.answer.is_none() {
            processes.remove(&txn.span.client);
        }
    }
    events.sort_by_key(|(at_us, _)| *at_us);
    let line = |(index, (at_us, rest)): (usize, (u64, String))| {
        format!("{{:index {index}, :time {}, {rest}}}\n", at_us * 1_000)
    };
    events.into_iter().enumerate().map(line).collect()
}

/// A log with vector clocks. Its first line is the expression with which ShiViz parses it.
pub fn shiviz(timeline: &Timeline) -> String {
    let mut events = Vec::new();
    for (number, arrow) in timeline.messages.iter().enumerate() {
        events.push((arrow.sent_us, number, false));
        events.extend(arrow.arrived_us.map(|at_us| (at_us, number, true)));
    }
    events.sort_unstable();
    let mut out = "(?<host>\\S*) (?<clock>{.*})\\n(?<event>.*)\n\n".to_owned();
    let mut clocks: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
    let mut carried: BTreeMap<usize, BTreeMap<String, u64>> = BTreeMap::new();
    for (at_us, number, is_arrival) in events {
        let arrow = &timeline.messages[number];
        let (host, verb) = if is_arrival { (arrow.to, "receives") } else { (arrow.from, "sends") };
        let host = format!("member{host}");
        let clock = clocks.entry(host.clone()).or_default();
        for (other, count) in carried.remove(&number).unwrap_or_default() {
            clock.entry(other).and_modify(|known| *known = count.max(*known)).or_insert(count);
        }
        *clock.entry(host.clone()).or_default() += 1;
        if !is_arrival && arrow.arrived_us.is_some() {
            carried.insert(number, clock.clone());
        }
        out += &format!("{host} {}\n{:.6} {verb} {}\n", json!(clock), at_us as f64 / 1e6, arrow.text);
    }
    out
}

fn txns(timeline: &Timeline) -> Vec<Txn<'_>> {
    let operations = || timeline.operations.iter().map(|span| &span.operation);
    let aside: BTreeSet<String> = operations().flat_map(writes::of_session).map(|(key, _)| key).collect();
    let written: BTreeSet<&str> = operations().flat_map(Operation::writes).map(|(key, _)| key).collect();
    let mut txns = Vec::new();
    for span in timeline.operations.iter().filter(|span| span.operation.shows_progress()) {
        let asked = span.operation.writes().into_iter().map(|(key, value)| (key.to_owned(), value.map(str::to_owned)));
        let mut txn = Txn { span, answer: None, reads: Values::new(), writes: asked.collect() };
        match (&span.operation, &span.outcome) {
            (_, Some(Outcome::Refused { .. })) => continue,
            (operation, Some(outcome @ (Outcome::Done { revision, .. } | Outcome::Read { revision, .. }))) => {
                txn.answer = span.to_us.map(|at_us| (at_us, *revision));
                if let Operation::Range { key, end, .. } = operation {
                    let covered = written.range(key.as_str()..).take_while(|key| **key < end.as_str());
                    txn.reads.extend(covered.map(|key| ((*key).to_owned(), None)));
                }
                txn.reads.extend(writes::observed(operation, outcome).1);
                if writes::changed_at(operation, outcome).is_none() {
                    txn.writes.clear();
                }
            }
            (Operation::Cas { key, old, .. }, _) => txn.reads.extend([(key.clone(), old.clone())]),
            (Operation::Transfer { from, .. }, _) => txn.reads.extend(from.iter().cloned()),
            _ => {}
        }
        txn.reads.retain(|key, _| !aside.contains(key));
        txn.writes.retain(|key, _| !aside.contains(key));
        if txn.answer.is_some() || !txn.writes.is_empty() {
            txns.push(txn);
        }
    }
    txns
}
