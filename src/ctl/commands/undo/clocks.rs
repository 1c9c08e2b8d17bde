//! The link between times and revisions in a running cluster.
//!
//! Each member knows when it has applied which revision, since its own start. One that was cut off has applied entries
//! late, so all members are asked, and the earliest time counts. The result needs a [`Proof::Majority`].
//! A member that was following a leader then gives only an estimate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_core::member::doubts::{Claim, Proof};
use lockstep_host::text::time;
use serde_json::Value;
use tokio::time::timeout;

use crate::client::{Client, block_on};
use crate::say_error;

const PAGE_LIMIT: Duration = Duration::from_secs(2);
const REVISIONS_PER_PAGE: usize = 400;
/// Clocks that differ by less count as equal.
const TOLERANCE_MS: i64 = 500;

#[derive(Debug, thiserror::Error)]
#[error("no member knows the revision at {}: {why}", time::show(*unix_ms))]
pub(super) struct Unknown {
    unix_ms: u64,
    why: String,
    /// Whether a jump of a member's clock gives the time two meanings.
    pub is_ambiguous: bool,
    /// A revision that may be too old. It is good enough for commands that only read.
    pub estimate: Option<i64>,
}

/// The members that answer.
pub(super) struct Clocks<'a> {
    client: &'a Client,
    voters: BTreeSet<u64>,
    members: Vec<Clock>,
}

struct Clock {
    url: String,
    /// 0 if it is not known.
    id: u64,
    /// By how much this clock is ahead of the one that the user's times refer to.
    ahead_ms: i64,
    has_jumped: bool,
}

/// The revision at a time. A relative time is one of this machine's clock.
pub(super) fn revision_at(client: &Client, unix_ms: u64, is_relative: bool) -> Result<i64, Unknown> {
    let mut clocks = Clocks::read(client, is_relative);
    let mut why = match clocks.members.is_empty() {
        true => "that needs a member of Lockstep, and with authentication the user root".to_owned(),
        false => "members know times only since their last start".to_owned(),
    };
    let answers = clocks.ask(&|clock| format!("time={}", unix_ms.saturating_add_signed(clock.ahead_ms)));
    let (mut claims, mut is_ambiguous) = (Vec::new(), false);
    let blurs_ms = answers.iter().filter(|answer| answer["revision"].is_i64()).map(|answer| answer["blur_ms"].as_i64());
    let blur_ms = blurs_ms.min().flatten().filter(|blur_ms| *blur_ms > TOLERANCE_MS);
    for (clock, answer) in clocks.members.iter().zip(answers) {
        let mut revision = answer["revision"].as_i64();
        // Nobody knows whether the clock was right before its jump or after it.
        if clock.has_jumped {
            let as_shown = block_on(page(client, &clock.url, format!("time={unix_ms}")));
            revision = as_shown.and_then(|answer| answer["revision"].as_i64());
            if revision != answer["steady"].as_i64() {
                let both = revision.into_iter().chain(answer["steady"].as_i64()).map(|one| one.to_string());
                let both = both.collect::<Vec<_>>().join(" or ");
                why = format!("the clock of {} has jumped, and it may have been {both}", clock.url);
                is_ambiguous = true;
                continue;
            }
        }
        let (was_current, had_backlog) = (answer["current"] != false, answer["backlog"] == true);
        claims.extend(revision.map(|value| Claim { id: clock.id, value, was_current, had_backlog }));
    }
    let Some(revision) = claims.iter().map(|claim| claim.value).max() else {
        return Err(Unknown { unix_ms, why, is_ambiguous, estimate: None });
    };
    let proof = Proof::of(&claims, &clocks.voters);
    let estimate = (proof != Proof::None).then_some(revision);
    let why = if estimate.is_none() {
        format!("those that remember it were cut off or behind, at revision {revision}")
    } else if proof == Proof::Estimate {
        format!("only a minority was up to date and remembers it, as revision {revision}, which may be too old")
    } else if let Some(blur_ms) = blur_ms.filter(|ms| clocks.has_passed(revision, unix_ms.saturating_add_signed(*ms))) {
        format!("members remember it only to {:.1} s, so revision {revision} may be too old", blur_ms as f64 / 1e3)
    } else {
        return Ok(revision);
    };
    Err(Unknown { unix_ms, why, is_ambiguous, estimate })
}

impl Clocks<'_> {
    /// The Unix milliseconds at which these revisions were written, as far as the members can vouch for them.
    pub(super) fn times(&mut self, revisions: impl Iterator<Item = i64>) -> BTreeMap<i64, u64> {
        let revisions = Vec::from_iter(revisions.collect::<BTreeSet<i64>>());
        let mut times = BTreeMap::new();
        for some in revisions.chunks(REVISIONS_PER_PAGE) {
            let list: Vec<String> = some.iter().map(i64::to_string).collect();
            let answers = self.ask(&|_| format!("revisions={}", list.join(",")));
            for (at, revision) in some.iter().enumerate() {
                let claim = |(clock, answer): (&Clock, &Value)| {
                    let as_shown = answer["times"][at].as_i64()?;
                    let steady = answer["steady"][at].as_i64().unwrap_or(as_shown).saturating_sub(clock.ahead_ms);
                    let value = if clock.has_jumped { as_shown } else { steady };
                    let was_current = answer["current"][at] != false;
                    is_near(value, steady).then_some(Claim { id: clock.id, value, was_current, had_backlog: false })
                };
                let claims: Vec<Claim> = self.members.iter().zip(&answers).filter_map(claim).collect();
                let earliest = claims
                    .iter()
                    .map(|claim| claim.value)
                    .min()
                    .filter(|_| Proof::of(&claims, &self.voters) != Proof::None);
                times.extend(earliest.map(|unix_ms| (*revision, unix_ms.max(0) as u64)));
            }
        }
        times
    }

    /// Asks the endpoints, and a URL of each member if the cluster has several.
    pub(super) fn read(client: &Client, is_relative: bool) -> Clocks<'_> {
        let list = client.member_list(false).unwrap_or_default();
        let mut urls: BTreeMap<&String, u64> = client.settings.endpoints.iter().map(|url| (url, 0)).collect();
        let several = list.members.iter().filter(|_| list.members.len() > 1);
        urls.extend(several.filter_map(|member| Some((member.client_ur_ls.first()?, member.id))));
        let read = async |(url, id): (&String, u64)| {
            let sent_ms = time::unix_ms() as i64;
            let answer = page(client, url, format!("time={sent_ms}")).await?;
            let (received_ms, now_ms) = (time::unix_ms() as i64, answer["now"].as_i64().unwrap_or(sent_ms));
            let is_right = (sent_ms - TOLERANCE_MS..=received_ms + TOLERANCE_MS).contains(&now_ms);
            let id_of = |name: &str| u64::from_str_radix(answer[name].as_str()?, 16).ok();
            // From this machine, an advertised URL may lead to another cluster.
            id_of("cluster").zip(list.header).is_none_or(|(id, ours)| id == ours.cluster_id).then(|| Clock {
                url: url.clone(),
                id: id_of("member").unwrap_or(id),
                ahead_ms: if is_right { 0 } else { now_ms.saturating_sub(received_ms) },
                has_jumped: answer["jumped"] == true,
            })
        };
        let members = block_on(async { join_all(urls.into_iter().map(&read)).await }).into_iter().flatten().collect();
        let voters = list.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let mut clocks = Clocks { client, voters, members };
        if !is_relative {
            clocks.prefer_members();
        }
        clocks
    }

    /// If no member agrees with this machine's clock, times refer to the members' clocks, as in their logs.
    fn prefer_members(&mut self) {
        let steady = self.members.iter().filter(|clock| !clock.has_jumped);
        let by_id: BTreeMap<u64, i64> = steady.map(|clock| (clock.id, clock.ahead_ms)).collect();
        let mut all: Vec<i64> = by_id.into_values().collect();
        all.sort_unstable();
        let Some(median_ms) = all.get(all.len() / 2).copied().filter(|_| !all.contains(&0)) else { return };
        let seconds = median_ms as f64 / 1e3;
        say_error(&format!(
            "Warning: times are by the members' clocks, which differ from this one by {seconds:+.1} s."
        ));
        for Clock { ahead_ms, .. } in &mut self.members {
            *ahead_ms = if is_near(*ahead_ms, median_ms) { 0 } else { ahead_ms.saturating_sub(median_ms) };
        }
    }

    /// One answer for each member. Members that do not answer are dropped.
    fn ask(&mut self, query: &dyn Fn(&Clock) -> String) -> Vec<Value> {
        let answers = block_on(join_all(self.members.iter().map(|clock| page(self.client, &clock.url, query(clock)))));
        let mut in_order = answers.iter();
        self.members.retain(|_| in_order.next().is_some_and(Option::is_some));
        answers.into_iter().flatten().collect()
    }

    /// Whether a member had applied a later revision by this time.
    fn has_passed(&mut self, revision: i64, unix_ms: u64) -> bool {
        let answers = self.ask(&|clock| format!("time={}", unix_ms.saturating_add_signed(clock.ahead_ms)));
        answers.is_empty() || answers.iter().any(|answer| answer["revision"].as_i64() > Some(revision))
    }
}

async fn page(client: &Client, url: &str, query: String) -> Option<Value> {
    match timeout(PAGE_LIMIT, client.settings.page(url, "GET", &format!("/lockstep/moments?{query}"))).await {
        Ok(Ok((200, body))) => serde_json::from_str(&body).ok(),
        _ => None,
    }
}

fn is_near(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= TOLERANCE_MS as u64
}
