//! Checks that users see and do only what they have a right to, and that they may use the rights they have. Each
//! authorization CVE of etcd from 2023 to 2026 is a violation of the first rule.
//!
//! * **Writes.** A value may appear in the store only if the user who put it had the right to all of its request at the
//!   request's place in the log.
//! * **Answers.** A user may receive a value only if it had the right to read its key after that value had been
//!   written, and after the user had sent the request.
//! * **Events.** The same for the events of a watch: a stream must end when its user loses the right to one of its
//!   keys.
//! * **Refusals.** A request for one key may be refused for lack of a right only if the right was missing at some time
//!   while the request was under way.
//!
//! The log orders the changes of rights. A member that lags answers serializable reads by the rights that it knows. So
//! an answer is judged by all states of the users since the oldest that the member can have used. Keys of contenders
//! for locks and elections are not judged: all users have the right to them.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;
use lockstep_proto::mvccpb::KeyValue;
use lockstep_proto::raftpb::Entry;

use super::users::{Access, Users, values};
use super::{Checker, Objection, PerMember, Seen, WatchEvent, object, object_naming, request_of, unseen};
use crate::history::{Operation, Outcome};
use crate::ops::user::{UserOp, user};
use crate::ops::{LeaseOp, OpAnswer, WatchOp};

#[derive(Debug)]
pub(crate) struct Rights {
    /// The users after each log entry that has changed them, with the index of the entry.
    history: Vec<(u64, Users)>,
    committed: u64,
    /// The index that each member has applied.
    applied: PerMember<u64>,
    /// For each revision at which a member has published a view: the highest applied index of such a view. The next
    /// revision was made by a later entry.
    published: BTreeMap<i64, u64>,
    asked: BTreeMap<u64, Asked>,
    /// The client of each watcher.
    watchers: BTreeMap<u64, u64>,
    /// The values whose requests the members must refuse, and why.
    refused: BTreeMap<Vec<u8>, String>,
    /// The values that some committed request may put. Contenders for a lock all put the same one.
    allowed: BTreeSet<Vec<u8>>,
}

/// What was known when an operation was sent.
#[derive(Clone, Copy, Debug)]
struct Asked {
    committed: u64,
    /// The index that the operation's member had applied.
    applied: u64,
}

/// What an answer proves that its user had the right to.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Root,
    Keys(Vec<(Access, String)>),
}

impl Default for Rights {
    fn default() -> Rights {
        Rights {
            history: vec![(0, Users::default())],
            committed: 0,
            applied: PerMember::default(),
            published: BTreeMap::new(),
            asked: BTreeMap::new(),
            watchers: BTreeMap::new(),
            refused: BTreeMap::new(),
            allowed: BTreeSet::new(),
        }
    }
}

impl Rights {
    fn committed(&mut self, entry: &Entry) {
        let Some(request) = request_of(entry) else { return };
        let (_, users) = self.history.last().expect("it begins with nobody");
        let refusal = users.refusal(&request);
        for value in values(&request) {
            match &refusal {
                Some(why) => drop(self.refused.insert(value, format!("entry {}: {why}", entry.index()))),
                None => drop(self.allowed.insert(value)),
            }
        }
        if !Users::is_change(&request) {
            return;
        }
        let mut users = users.clone();
        if users.apply(&request) {
            self.history.push((entry.index(), users));
        }
    }

    fn published(&mut self, member: u64, view: &View) {
        let index = view.applied_index();
        *self.applied.of(member) = index;
        let known = self.published.entry(view.rev()).or_default();
        *known = index.max(*known);
    }

    /// An index before that of the entry that made this revision.
    fn before(&self, revision: i64) -> u64 {
        self.published.range(..revision).next_back().map_or(0, |(_, index)| *index)
    }

    /// Whether this was true at some time since the entry `index` was applied.
    fn ever(&self, index: u64, is_true: impl Fn(&Users) -> bool) -> bool {
        let first = self.history.partition_point(|(at, _)| *at <= index).saturating_sub(1);
        self.history[first..].iter().any(|(_, users)| is_true(users))
    }

    fn made(&self, revision: i64, events: &[KeyValue]) -> Result<(), Objection> {
        for kv in events.iter().filter(|kv| kv.version > 0) {
            if let Some(why) = self.refused.get(&kv.value[..]).filter(|_| !self.allowed.contains(&kv.value[..])) {
                let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
                let story = format!("revision {revision} puts {key}={value}, which no member may apply: {why}");
                return object("write without a right", story);
            }
        }
        Ok(())
    }

    fn heard(&self, watcher: u64, member: u64, events: &[lockstep_proto::mvccpb::Event]) -> Result<(), Objection> {
        let Some(client) = self.watchers.get(&watcher) else { return Ok(()) };
        let user = user(*client);
        for kv in events.iter().filter_map(|event| event.kv.as_ref()) {
            let since = self.before(kv.mod_revision) + 1;
            if !self.ever(since, |users| users.may(user, Access::Read, &kv.key)) {
                let (key, revision) = (kv.key.escape_ascii(), kv.mod_revision);
                let story = format!(
                    "watcher {watcher} of {user} hears from member {member} of {key} at revision {revision}, and has \
                     had no right to read it since then"
                );
                return object("event without a right", story);
            }
        }
        Ok(())
    }

    fn answered(
        &mut self,
        number: u64,
        client: u64,
        operation: &Operation,
        outcome: &Outcome,
    ) -> Result<(), Objection> {
        let Some(asked) = self.asked.remove(&number) else { return Ok(()) };
        let user = user(client);
        if let Outcome::Refused { error } = outcome {
            let Some(need) = need_of_one_key(operation) else { return Ok(()) };
            let is_denied = error == EtcdError::PermissionDenied.message();
            sometimes!(is_denied, "request refused for lack of a right");
            if !is_denied || self.ever(asked.applied, |users| !need.is_met(users, user)) {
                return Ok(());
            }
            let story = format!("operation {number} ({operation}) of {user} is refused, but {user} had the right");
            return object_naming("refused in spite of a right", story, &[number]);
        }
        let Some(need) = need_of_answer(operation, outcome) else { return Ok(()) };
        let is_local = operation.is_serializable()
            || matches!(operation, Operation::Compact { .. } | Operation::Lease(LeaseOp::Keys { .. }));
        let mut since = if is_local { asked.applied } else { asked.committed };
        if let Outcome::Read { revision, .. } = outcome {
            since = since.max(self.before(*revision) + 1);
        }
        if self.ever(since, |users| need.is_met(users, user)) {
            return Ok(());
        }
        let story = format!("operation {number} ({operation}) of {user} is answered {outcome}, which takes {need:?}");
        object_naming("answer without a right", story, &[number])
    }
}

impl Need {
    fn is_met(&self, users: &Users, user: &str) -> bool {
        match self {
            Need::Root => users.is_root(user),
            Need::Keys(keys) => keys.iter().all(|(access, key)| users.may(user, *access, key.as_bytes())),
        }
    }
}

/// What an operation needs, if this depends on one key only.
fn need_of_one_key(operation: &Operation) -> Option<Need> {
    let key = |access: &[Access], key: &String| Some(Need::Keys(access.iter().map(|a| (*a, key.clone())).collect()));
    match operation {
        Operation::Put { key: k, .. } => key(&[Access::Write], k),
        Operation::Get { key: k, .. } => key(&[Access::Read], k),
        Operation::Delete { key: k } | Operation::Cas { key: k, .. } => key(&[Access::Read, Access::Write], k),
        Operation::User(UserOp::Swap { key: k, .. }) => key(&[Access::Read, Access::Write], k),
        Operation::User(_) | Operation::Compact { .. } => Some(Need::Root),
        Operation::Range { .. } | Operation::Transfer { .. } => None,
        // The model judges these.
        Operation::Api(_) => None,
        // The v2 API has users of its own.
        Operation::Watch(_) | Operation::Lease(_) | Operation::Lock(_) | Operation::V2(_) => None,
    }
}

fn need_of_answer(operation: &Operation, outcome: &Outcome) -> Option<Need> {
    let all = |access, keys: BTreeSet<&String>| keys.into_iter().map(|key| (access, key.clone())).collect();
    match (operation, outcome) {
        (_, Outcome::Unknown { .. } | Outcome::Refused { .. }) => None,
        (Operation::Range { key, .. }, Outcome::Read { found, .. }) => {
            Some(Need::Keys(all(Access::Read, found.iter().map(|(key, _)| key).chain([key]).collect())))
        }
        (Operation::Transfer { from, .. }, _) => {
            let keys: BTreeSet<&String> = from.iter().map(|(key, _)| key).collect();
            let mut needs: Vec<_> = all(Access::Read, keys.clone());
            needs.extend::<Vec<_>>(all(Access::Write, keys));
            Some(Need::Keys(needs))
        }
        (Operation::Lease(LeaseOp::Attach { key, .. }), _) => Some(Need::Keys(vec![(Access::Write, key.clone())])),
        (Operation::Lease(_), Outcome::Answer { answer: OpAnswer::Keys(keys), .. }) => {
            Some(Need::Keys(all(Access::Read, keys.iter().collect())))
        }
        _ => need_of_one_key(operation),
    }
}

impl Checker for Rights {
    fn name(&self) -> &'static str {
        "rights"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Begins { index, contents, .. } => {
                (self.committed, self.history) = (*index, vec![(0, contents.users.clone())]);
            }
            Seen::Committed { entries, .. } => {
                unseen(&mut self.committed, entries).iter().for_each(|entry| self.committed(entry))
            }
            Seen::Booted { member, view, .. } => *self.applied.of(*member) = view.applied_index(),
            Seen::Published { member, view } => self.published(*member, view),
            Seen::Made { revision, events } => return self.made(*revision, events),
            Seen::Asked { number, client, member, operation } => {
                if let Operation::Watch(WatchOp::Create { watcher, .. }) = operation {
                    self.watchers.insert(*watcher, *client);
                }
                let asked = Asked { committed: self.committed, applied: *self.applied.of(*member) };
                self.asked.insert(*number, asked);
            }
            Seen::Answered { number, client, operation, outcome, .. } => {
                return self.answered(*number, *client, operation, outcome);
            }
            Seen::Watch { watcher, member, event: WatchEvent::Events { events, .. } } => {
                return self.heard(*watcher, *member, events);
            }
            _ => {}
        }
        Ok(())
    }
}
