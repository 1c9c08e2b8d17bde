//! Prints the availability of a run as text, JSON and CSV.

use std::io::{self, Write};

use serde_json::{Map, Value, json};

use crate::figures::{Figures, NOT_COUNTED, Served};

/// The columns of [`csv`]. The member `all` is the whole cluster.
pub const CSV_HEAD: &str = "member,asked,answered,longest_gap_ms,p50_ms,p99_ms,max_ms,elections,leases_lost";
/// So many of the figures, from the first on, differ between members.
const MEMBER_VALUES: usize = 6;

pub fn print(out: &mut dyn Write, figures: &Figures) -> io::Result<()> {
    let Figures { are_counted: true, all, members, elections, leaders, leases_lost } = figures else {
        return writeln!(out, "figures     {NOT_COUNTED}");
    };
    let (gap_s, from_s) = (all.longest_gap_us() as f64 / 1e6, all.gap_us.0 as f64 / 1e6);
    match all.asked {
        0 => writeln!(out, "gap         not measured: add a line like `load put every 50ms`")?,
        _ => writeln!(out, "gap         {gap_s:.3} s without an answer, from {from_s:.3} s on")?,
    }
    let leaders: String = leaders.iter().map(|leader| format!(" {}", leader.member)).collect();
    writeln!(out, "elections   {elections}{}{leaders}", if leaders.is_empty() { "" } else { "; leaders:" })?;
    if *leases_lost > 0 {
        writeln!(out, "leases      {leases_lost} ended while their clients renewed them")?;
    }
    for (member, served) in members {
        let (share, gap_s) = (served.answered_permille() as f64 / 10.0, served.longest_gap_us() as f64 / 1e6);
        let (p50, p99) = (ms(served.p50_us), ms(served.p99_us));
        let latency = if served.answered > 0 { format!(", p50 {p50:.1} ms, p99 {p99:.1} ms") } else { String::new() };
        writeln!(out, "member {member:<4} {share:5.1} % of {} answered, gap {gap_s:.3} s{latency}", served.asked)?;
    }
    Ok(())
}

/// Adds the figures to an object. They are `null` if they were not counted.
pub fn add_json(mut object: Value, figures: &Figures) -> Value {
    let fields = |served| CSV_HEAD.split(',').skip(1).map(str::to_owned).zip(values(figures, served));
    fields(&figures.all).for_each(|(name, value)| object[name] = value);
    let of_member = |served| Map::from_iter(fields(served).take(MEMBER_VALUES));
    object["members"] =
        figures.members.iter().map(|(member, served)| (member.to_string(), of_member(served))).collect();
    object
}

/// Prints a row for the cluster, and one for each member. Each begins with the cells `first`.
pub fn csv(out: &mut dyn Write, first: &str, figures: &Figures) -> io::Result<()> {
    let members = figures.members.iter().map(|(member, served)| (member.to_string(), served));
    for (member, served) in [("all".to_owned(), &figures.all)].into_iter().chain(members) {
        let cells =
            values(figures, served).map(|value| if value.is_null() { String::new() } else { value.to_string() });
        writeln!(out, "{first},{member},{}", cells.join(","))?;
    }
    Ok(())
}

/// In the order of [`CSV_HEAD`].
fn values(figures: &Figures, served: &Served) -> [Value; 8] {
    let [p50, p99, max] = [served.p50_us, served.p99_us, served.max_us].map(|us| json!(ms(us)));
    let gap_ms = (served.longest_gap_us() + 500) / 1_000;
    let [asked, answered, gap, elections, lost] =
        [served.asked, served.answered, gap_ms, figures.elections, figures.leases_lost].map(Value::from);
    let values = [asked, answered, gap, p50, p99, max, elections, lost];
    if figures.are_counted { values } else { Default::default() }
}

fn ms(us: u64) -> f64 {
    us as f64 / 1e3
}
