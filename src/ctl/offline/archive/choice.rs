//! Which timeline and entry a target means. If the archive cannot vouch for the target, the error names the nearest
//! state for which it can.

use lockstep_core::member::archive::catalog::{self, Contents, Plan, Refusal, Target};
use lockstep_core::member::archive::format::Timeline;
use lockstep_core::member::archive::times::{self, Located};
use lockstep_core::member::moments::Moment;
use lockstep_core::ports::bucket::Bucket;
use lockstep_host::text::time;

use super::Error;

/// A cluster that takes no writes uploads one entry each minute.
pub(crate) const QUIET_MS: u64 = 70_000;

/// All timelines, the oldest first. If one is named, the others may be unreadable.
pub(crate) fn contents(bucket: &dyn Bucket, named: Option<u64>) -> Result<Vec<Contents>, Error> {
    let (numbers, mut all) = (catalog::timelines(bucket)?, Vec::new());
    for &number in &numbers {
        match Contents::read(bucket, number) {
            Err(error) if named.is_some_and(|named| named != number) => {
                // The revision of a restore must pass this timeline's, too.
                let newest = catalog::snapshots(bucket, number)?.pop().map(|snapshot| snapshot.moment);
                let (timeline, damage) = (Timeline { number, ..Timeline::default() }, Some(error));
                all.extend(newest.map(|newest| Contents { timeline, stretches: Vec::new(), newest, damage }));
            }
            Err(error) if named.is_none() && numbers.len() > 1 => {
                return Err(Error::Refused(format!("{error}. Name one of the other timelines with --timeline")));
            }
            contents => all.push(contents?),
        }
    }
    if all.is_empty() {
        return Err(Error::Refused("there is no archive at this URL: it has no timeline".to_owned()));
    }
    if let Some(named) = named.filter(|named| all.iter().all(|one| one.timeline.number != *named)) {
        return Err(Error::Refused(format!("the archive has no timeline {named}. It has:{}", describe(&all))));
    }
    Ok(all)
}

/// How to reach a target, for each command that reads a state. The newest state must have all known writes.
pub(crate) fn plan(bucket: &dyn Bucket, all: &[Contents], named: Option<u64>, target: Target) -> Result<Plan, Error> {
    let (chosen, exact) = choose(bucket, all, named, target)?;
    if let Some(last) = chosen.stretches.last().filter(|_| target == Target::Newest) {
        // What the damaged object holds is not known, so it may be part of the target.
        if let Some(source) = chosen.damage.clone() {
            return Err(Error::Broken { source, revision: last.to.revision });
        }
        if chosen.newest.index > last.last_index {
            let why =
                format!(": the cluster had reached revision {}, but a gap lies before that", chosen.newest.revision);
            return Err(refused(all, target, &why, Some((chosen, last.to))));
        }
    }
    chosen.plan(bucket, exact)?.ok_or_else(|| outside(all, std::slice::from_ref(chosen), target))
}

/// The timeline in which [`plan`] looks for the newest state, for commands that can do without its last writes.
pub(crate) fn newest_timeline<'a>(
    bucket: &dyn Bucket,
    all: &'a [Contents],
    named: Option<u64>,
) -> Result<&'a Contents, Error> {
    Ok(choose(bucket, all, named, Target::Newest)?.0)
}

/// The timeline that a target means, and the target with a time replaced by its entry.
fn choose<'a>(
    bucket: &dyn Bucket,
    all: &'a [Contents],
    named: Option<u64>,
    target: Target,
) -> Result<(&'a Contents, Target), Error> {
    let named = all.iter().find(|one| Some(one.timeline.number) == named);
    let among = named.map_or(all, std::slice::from_ref);
    let (chosen, exact) = match target {
        Target::Time { unix_ms } => at_time(bucket, all, among, unix_ms)?,
        _ => match catalog::choose(among, target) {
            Ok(chosen) => (chosen, target),
            Err(Refusal::Outside) => return Err(outside(all, among, target)),
            Err(Refusal::Ambiguous(rivals)) => return Err(ambiguous(all, &rivals, target)),
        },
    };
    let is_later = |one: &&Contents| one.timeline != chosen.timeline && one.newest.unix_ms > chosen.newest.unix_ms;
    if let Some(later) = among.iter().rfind(is_later).filter(|_| target == Target::Newest) {
        let why = format!(": timeline {} has later entries, but no complete snapshot for them", later.timeline.number);
        return Err(refused(all, target, &why, chosen.stretches.last().map(|last| (chosen, last.to))));
    }
    let is_guess = matches!(target, Target::Newest | Target::Time { .. });
    if let Some(former) = may_have_run_on(among, chosen).filter(|_| is_guess) {
        let (new, former) = (chosen.timeline.number, former.timeline.number);
        return Err(Error::Refused(format!(
            "timeline {new} ends within about a minute of the last entry of timeline {former}, whose cluster may only \
             have been quiet. If timeline {new} is of a rehearsal, give --timeline {former}. If clients have used it, \
             give --timeline {new}. The archive has:{}",
            describe(all)
        )));
    }
    Ok((chosen, exact))
}

/// An earlier timeline whose cluster may have outlived the chosen one, which would then be of a rehearsal.
fn may_have_run_on<'a>(all: &'a [Contents], chosen: &Contents) -> Option<&'a Contents> {
    let begin_ms = chosen.stretches.first()?.from().unix_ms;
    let is_close =
        |one: &&Contents| one.timeline != chosen.timeline && one.newest.unix_ms + QUIET_MS >= chosen.newest.unix_ms;
    // A time in an earlier timeline is not made doubtful by those that follow it.
    let is_former = |one: &&Contents| one.stretches.first().is_some_and(|first| first.from().unix_ms <= begin_ms);
    all.iter().filter(is_former).rfind(is_close)
}

/// The only timeline that has this time, and its last entry at that time.
fn at_time<'a>(
    bucket: &dyn Bucket,
    all: &[Contents],
    among: &'a [Contents],
    unix_ms: u64,
) -> Result<(&'a Contents, Target), Error> {
    let (target, mut having) = (Target::Time { unix_ms }, Vec::new());
    for one in among {
        having.push((one, times::locate(bucket, one, unix_ms)?));
    }
    having.retain(|(_, located)| *located != Located::Outside);
    match having[..] {
        [] => Err(outside(all, among, target)),
        [(one, Located::At(index))] => Ok((one, Target::Index(index))),
        [(one, Located::After(before))] => {
            let why = ": after a change of leader, a restart or a jump of the clock, the time of the next write is \
                       unknown. The nearest state may lack writes from before that time";
            Err(refused(all, target, why, Some((one, before))))
        }
        [(one, Located::Twice(first, second))] => {
            let why =
                format!(": the leader's clock went back, and showed that time again at revision {}", second.revision);
            Err(refused(all, target, &why, Some((one, first))))
        }
        _ => Err(ambiguous(all, &Vec::from_iter(having.iter().map(|(one, _)| one.timeline.number)), target)),
    }
}

fn outside(all: &[Contents], among: &[Contents], target: Target) -> Error {
    let distance = |moment: Moment| match target {
        Target::Newest => 0,
        Target::Revision(revision) => revision.abs_diff(moment.revision),
        Target::Index(index) => index.abs_diff(moment.index),
        Target::Time { unix_ms } => unix_ms.abs_diff(moment.unix_ms),
    };
    let edges = among.iter().flat_map(|one| one.stretches.iter().flat_map(move |it| [(one, it.from()), (one, it.to)]));
    let nearest = edges.min_by_key(|(_, moment)| distance(*moment));
    let is_later = matches!((target, nearest), (Target::Time { unix_ms }, Some((_, edge))) if edge.unix_ms < unix_ms);
    refused(all, target, if is_later { ": the archive may lack writes from before that time" } else { "" }, nearest)
}

fn refused(all: &[Contents], target: Target, why: &str, nearest: Option<(&Contents, Moment)>) -> Error {
    let nearest = nearest.map(|(one, Moment { index, revision, unix_ms })| {
        let (time, timeline) = (time::show(unix_ms), one.timeline.number);
        format!(" The nearest state is revision {revision} of {time}: --timeline {timeline} --to-index {index}.")
    });
    let (what, nearest) = (name(target), nearest.unwrap_or_default());
    Error::Refused(format!("{what} cannot be restored{why}.{nearest} The archive has:{}", describe(all)))
}

fn ambiguous(all: &[Contents], rivals: &[u64], target: Target) -> Error {
    let rivals: Vec<Contents> = all.iter().filter(|one| rivals.contains(&one.timeline.number)).cloned().collect();
    let (what, rivals) = (name(target), describe(&rivals));
    Error::Refused(format!("timelines with different histories have {what}; name one with --timeline:{rivals}"))
}

fn name(target: Target) -> String {
    match target {
        Target::Newest => "the newest state".to_owned(),
        Target::Revision(revision) => format!("revision {revision}"),
        Target::Index(index) => format!("entry {index}"),
        Target::Time { unix_ms } => format!("the state at {}", time::show(unix_ms)),
    }
}

/// One line for each stretch and each gap. Every line begins with a line end.
pub(crate) fn describe(all: &[Contents]) -> String {
    let mut text = String::new();
    for Contents { timeline, stretches, newest, damage } in all {
        text += &format!("\ntimeline {}, of cluster {:x}", timeline.number, timeline.cluster_id);
        let is_former =
            |one: &&Contents| one.timeline.cluster_id == timeline.cluster_id && one.timeline.number < timeline.number;
        if let Some(former) = all.iter().rfind(is_former).filter(|former| !former.stretches.is_empty()) {
            let (number, revision) = (former.timeline.number, former.newest.revision);
            text += &format!("\n  gap: no log leads here from revision {revision}, the end of timeline {number}");
        }
        for (at, stretch) in stretches.iter().enumerate() {
            let (from, to) = (stretch.from(), stretch.to);
            let (since, until) = (time::show(from.unix_ms), time::show(to.unix_ms));
            text += &format!("\n  revisions {} to {}, from {since} to {until}", from.revision, to.revision);
            match stretches.get(at + 1) {
                Some(next) => {
                    text += &format!("\n  gap: nothing between revisions {} and {}", to.revision, next.from().revision)
                }
                None if newest.index > stretch.last_index => text += "\n  gap: the next snapshot is not complete",
                None => {}
            }
        }
        if stretches.is_empty() {
            text += "\n  nothing: it has no complete snapshot";
        }
        text.extend(damage.iter().map(|damage| format!("\n  {damage}")));
    }
    text
}

#[cfg(test)]
mod tests {
    use lockstep_core::member::archive::catalog::Stretch;
    use lockstep_core::member::archive::format::Snapshot;

    use super::*;

    fn timeline(number: u64, from_s: u64, to_s: u64) -> Contents {
        let [moment, to] = [from_s, to_s].map(|seconds| Moment { unix_ms: seconds * 1_000, ..Moment::default() });
        let stretches = vec![Stretch { snapshots: vec![Snapshot { moment, log_from: 1 }], to, last_index: 0 }];
        Contents { timeline: Timeline { number, ..Timeline::default() }, stretches, newest: to, damage: None }
    }

    #[test]
    fn the_doubt_ends_once_the_former_cluster_would_have_written() {
        for (from_s, to_s, is_in_doubt) in [(105, 106, true), (105, 170, true), (105, 171, false), (171, 171, false)] {
            let all = [timeline(1, 0, 100), timeline(2, from_s, to_s)];
            assert_eq!(may_have_run_on(&all, &all[1]).is_some(), is_in_doubt, "from {from_s} to {to_s}");
            assert_eq!(may_have_run_on(&all, &all[0]), None);
        }
    }
}
