//! What is found at the client URL of a member, also without a quorum.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::facts::{Facts, Listed};
use crate::member::membership::Membership;
use crate::member::membership::history::History;
use crate::member::repair::Obstacle;
use crate::member::repair::boot_repair::Waiting;

pub const PAGE: &str = "/lockstep/recovery";

/// What a member says about itself, also without a quorum. An answer without the fields up to `members` is no such
/// page, so what is withheld is zero or empty.
#[derive(Default, Serialize, Deserialize)]
pub struct Page {
    pub cluster_id: String,
    pub member_id: String,
    pub has_leader: bool,
    pub last_term: u64,
    pub last_index: u64,
    pub revision: i64,
    pub members: Vec<Listed>,
    #[serde(default)]
    pub idle_ms: u64,
    /// Always 1. The `lockstepctl` of the previous release takes a page without it for that of an older one.
    #[serde(default)]
    pub version: u64,
    #[serde(default)]
    pub is_corrupt: bool,
    /// The log removes this member, so it cannot become a cluster of its own.
    #[serde(default)]
    pub is_leaving: bool,
    /// The member's history is new, and has not skipped the revisions of the former one yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plans_skip: bool,
    /// The one verification for clients other than `root` has ended, so asking again is pointless.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verifies_no_more: bool,
    /// The variables of the member's archive. Only for `root`.
    pub archive: Option<BTreeMap<String, String>>,
    /// Why the member has not booted. The page then tells what its files still show, or zeros.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
    /// With a leader, only for `root`.
    #[serde(flatten, skip_serializing_if = "are_withheld")]
    pub facts: Facts,
    #[serde(skip)]
    pub url: String,
}

fn are_withheld(facts: &Facts) -> bool {
    facts.history_began.is_empty() && facts.settings.pid.is_none()
}

pub enum Answer {
    Page(Page),
    /// A member that waits for a repair or for its peers. It neither votes nor takes orders.
    Waiting(Page),
    /// A member that has no page at this URL.
    Status {
        cluster_id: String,
        member_id: String,
    },
    /// Nothing listens at the port.
    Closed(String),
    /// No connection, no response, or a proxy that has no server.
    Silent(String),
    /// Something answers, which may be a member.
    Unclear(String),
}

impl Page {
    pub fn of(cluster_id: u64, member_id: u64) -> Page {
        Page {
            cluster_id: format!("{cluster_id:x}"),
            member_id: format!("{member_id:x}"),
            version: 1,
            ..Page::default()
        }
    }

    pub fn with_members(self, membership: &Membership) -> Page {
        let members =
            membership.members().map(|member| Listed { name: member.shown(), ..Listed::of(membership, member) });
        Page { members: members.collect(), ..self }
    }

    pub fn has_facts(&self) -> bool {
        !are_withheld(&self.facts)
    }

    pub fn last(&self) -> (u64, u64) {
        (self.last_term, self.last_index)
    }

    pub fn name(&self) -> &str {
        self.own().map_or(&self.url, |member| &member.name)
    }

    pub fn is_learner(&self) -> bool {
        self.own().is_some_and(|member| member.is_learner)
    }

    pub fn is_replica(&self) -> bool {
        self.own().is_some_and(|member| member.is_replica)
    }

    /// Whether the member has a log or a store, however damaged.
    pub fn has_data(&self) -> bool {
        self.waiting.as_ref().is_none_or(|waiting| waiting.kind != Obstacle::Empty)
    }

    pub fn history(&self) -> Option<History> {
        self.facts.history.as_ref()?.parse().ok()
    }

    /// Whether both have one cluster ID, but different histories. Their logs cannot be compared then.
    pub fn is_stranger_to(&self, other: &Page) -> bool {
        self.cluster_id == other.cluster_id
            && self.history().zip(other.history()).is_some_and(|(own, theirs)| own.differs(theirs))
    }

    fn own(&self) -> Option<&Listed> {
        self.members.iter().find(|member| member.id == self.member_id)
    }
}

impl Answer {
    /// The IDs of the cluster and the member that have answered, if it has booted.
    pub fn ids(&self) -> Option<(&str, &str)> {
        match self {
            Answer::Page(Page { cluster_id, member_id, .. }) | Answer::Status { cluster_id, member_id } => {
                Some((cluster_id, member_id))
            }
            Answer::Waiting(_) | Answer::Closed(_) | Answer::Silent(_) | Answer::Unclear(_) => None,
        }
    }

    pub fn describe(&self, url: &str) -> String {
        match self {
            Answer::Page(page) => format!("{url}: member {} of cluster {} answers", page.member_id, page.cluster_id),
            Answer::Waiting(page) => {
                format!("{url}: the member waits: {}", excerpt(page.waiting.as_ref().map_or("", |why| &why.reason)))
            }
            Answer::Status { cluster_id, member_id } => format!(
                "{url}: member {member_id} of cluster {cluster_id} answers, but has no {PAGE}, like an etcd, a proxy \
                 or a port only for gRPC"
            ),
            Answer::Closed(why) | Answer::Silent(why) | Answer::Unclear(why) => format!("{url}: {why}"),
        }
    }
}

/// The beginning of a stranger's text, safe for a terminal.
pub fn excerpt(body: &str) -> String {
    format!("{:?}", body.trim().chars().take(120).collect::<String>())
}
