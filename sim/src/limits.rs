//! The limits of the fault model: the one table that excuses objections.
//!
//! A rule objects whenever it is broken, and states the circumstances. If the table has a limit for that rule in one of
//! these circumstances, the run goes on, and its verdict is `limit`. Any other objection is a failure.
//! `docs/internals/fault-model.md` says why no member can do better.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What was the case when a rule was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Circumstance {
    /// A member uses an image of its disk. The image lacks each lost write, and the members have not agreed since.
    RolledBack,
    /// Likewise for an empty disk, on which a member has met only peers that do not know of its first start.
    TakenForNew,
    /// The disk of another member was rolled back, too.
    SeveralRolledBack,
    /// The operator has forced a cluster out of this history.
    Forced,
    /// The other forced member cannot be reached.
    RivalIsCutOff,
    /// The operator has restored a snapshot.
    Restored,
    /// A cluster that was forced out of an earlier restore of this snapshot still runs.
    RestoredTwice,
    /// Empty members have started a cluster.
    Bootstrapped,
    /// A clone has no original that answers.
    OriginalIsSilent,
    /// No history has a majority of voters that run on sound disks and are connected.
    MajorityIsLost,
    /// The operator has added a learner, and `--max-learners` leaves no place for a member that rejoins.
    LearnersAreFull,
    /// The quorum needs a new voter, and a member that might know of an earlier start of it has no log.
    NewVoterIsUnproven,
    /// A member has not announced its release, so it may be an etcd, whose lock calls win with a key that they find.
    UnknownRelease,
    /// The leader works, or cannot know that it should yield, and is faulty or out of this member's reach.
    LeaderCannotYield,
}

struct Limit {
    name: &'static str,
    circumstance: Circumstance,
    /// The objections that it excuses.
    rules: &'static [&'static [&'static str]],
}

pub(crate) const LOST: &str = "an acknowledged write is lost";
pub(crate) const NEEDS_OPERATOR: &str = "no majority serves until an operator starts a voter without --auto-rejoin";
/// What follows when a member takes part with less than it once had.
const FORGETTING: &[&str] = &[
    LOST,
    "a last copy is destroyed",
    "a salvage hides a loss",
    "a member has other entries than its leader",
    "a member takes part twice",
    "a known old copy votes",
];
const IDLE: &[&str] = &[
    "a sound majority does not serve",
    "a replica does not serve",
    "a member with a sound log fetches no store",
    "a voter is removed and not added",
    "a member does not rejoin",
];
const SILENT: &[&str] = &["writes are not answered", "reads are not answered", "keep-alives are not answered"];

const TABLE: &[Limit] = &[
    limit("a rolled-back disk votes", Circumstance::RolledBack, &[FORGETTING, IDLE]),
    limit("an empty member is taken for new", Circumstance::TakenForNew, &[FORGETTING, IDLE, &["needless probes"]]),
    limit("several disks are rolled back", Circumstance::SeveralRolledBack, &[&["a known old copy votes"]]),
    limit("a member is forced", Circumstance::Forced, &[&[LOST], IDLE]),
    limit("two survivors are forced apart", Circumstance::RivalIsCutOff, &[&["two forced survivors serve"]]),
    limit("an older snapshot is restored", Circumstance::Restored, &[&[LOST]]),
    limit(
        "a file is restored beside its forced cluster",
        Circumstance::RestoredTwice,
        &[&["another history removes a member", "a restored majority does not serve"]],
    ),
    limit("an empty cluster starts", Circumstance::Bootstrapped, &[&[LOST]]),
    limit("a clone cannot ask its original", Circumstance::OriginalIsSilent, &[&["a clone runs"]]),
    limit("a majority is lost", Circumstance::MajorityIsLost, &[&[LOST, "no member serves"]]),
    limit(
        "a learner keeps a member from rejoining",
        Circumstance::LearnersAreFull,
        &[&["a voter is removed and not added", "a member does not rejoin"]],
    ),
    limit("a new voter waits for a member without a log", Circumstance::NewVoterIsUnproven, &[&[NEEDS_OPERATOR]]),
    limit("a member may be an etcd", Circumstance::UnknownRelease, &[&["key is left in the queue"]]),
    limit("a limit of Raft", Circumstance::LeaderCannotYield, &[SILENT]),
];

/// The limits that a run has met, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Met(pub BTreeMap<&'static str, Damage>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// The numbers of the acknowledged writes that were lost.
    pub lost_writes: BTreeSet<u64>,
    /// The rules that were broken.
    pub rules: BTreeSet<&'static str>,
}

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|limit| limit.name)
}

impl Met {
    /// Records an objection and returns true, if a limit excuses it.
    pub(crate) fn excuses(&mut self, rule: &'static str, circumstances: &[Circumstance], lost_writes: &[u64]) -> bool {
        let applies = |limit: &&Limit| {
            circumstances.contains(&limit.circumstance) && limit.rules.iter().any(|rules| rules.contains(&rule))
        };
        let Some(limit) = TABLE.iter().find(applies) else { return false };
        let damage = self.0.entry(limit.name).or_default();
        damage.rules.insert(rule);
        damage.lost_writes.extend(lost_writes);
        true
    }

    pub fn names(&self) -> String {
        Vec::from_iter(self.0.keys().copied()).join("; ")
    }
}

impl fmt::Display for Met {
    /// A line for each limit.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.0.iter().map(|(name, damage)| format!("{name}: {damage}"));
        out.write_str(&Vec::from_iter(lines).join("\n"))
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lost = match self.lost_writes.len() {
            0 => None,
            1 => Some("1 acknowledged write lost".to_owned()),
            count => Some(format!("{count} acknowledged writes lost")),
        };
        let others = self.rules.iter().filter(|rule| **rule != LOST).map(|rule| (*rule).to_owned());
        out.write_str(&Vec::from_iter(lost.into_iter().chain(others)).join("; "))
    }
}

const fn limit(name: &'static str, circumstance: Circumstance, rules: &'static [&'static [&'static str]]) -> Limit {
    Limit { name, circumstance, rules }
}
