//! Compares the data of all members by the hash of their history, `HashKV`.
//!
//! Hashes can be compared only if the members have hashed the same revisions: up to the same one, and with the same
//! compaction behind them. Both move while clients write, so a comparison may need several attempts.

use std::time::Duration;

use lockstep_host::client::hashes::ask_one_etcd_at_a_time;
use lockstep_host::client::{Client, Log, Retry, Settings, maintenance};
use lockstep_proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use tokio::time::{Instant, sleep};

use super::survey::{Cluster, Member};
use crate::client::connect;

const ATTEMPTS_MAX: u32 = 20;
const PAUSE: Duration = Duration::from_millis(100);
/// The errors for a revision that a member does not have any more, or not yet.
const NOT_THERE: [&str; 2] = ["required revision has been compacted", "required revision is a future revision"];

/// The result of a comparison.
#[derive(Debug)]
pub(super) enum Compared {
    /// The revision, and the hash of each member by its ID.
    At(i64, Vec<(u64, u32)>),
    /// Why the data could not be compared.
    Failed(String),
}

impl Compared {
    pub(super) fn hash(&self, id: u64) -> Option<u32> {
        let Compared::At(_, hashes) = self else { return None };
        hashes.iter().find(|(member, _)| *member == id).map(|(_, hash)| *hash)
    }
}

/// Compares all members that can be asked. Learners answer no such requests. Returns `None` if there is no member to
/// ask, or no leader: the token of a user may need one.
pub(super) async fn compare(settings: &Settings, cluster: &Cluster, limit: Duration) -> Option<Compared> {
    if !cluster.has_leader() {
        return None;
    }
    let deadline = Instant::now() + limit;
    let voters = cluster.members.iter().filter(|member| !member.is_learner && member.state.is_ok());
    let members: Vec<&Member> = voters.collect();
    // All members have this revision already.
    let mut revision = members.iter().filter_map(|member| member.state()).map(|state| state.revision()).min()?;
    let mut has_differed = false;
    let mut why = "the revisions of the members differ".to_owned();
    for _ in 0..ATTEMPTS_MAX {
        let ask = |member| hash(settings, member, revision, deadline);
        let answers = ask_one_etcd_at_a_time(members.iter().copied(), |member| !member.is_lockstep(), ask).await;
        let answers: Result<Vec<HashKvResponse>, (&Member, String)> = answers.into_iter().collect();
        revision = match answers {
            Err((member, error)) => {
                why = format!("{}: {error}", member.shown());
                if !NOT_THERE.iter().any(|text| error.contains(text)) {
                    return Some(Compared::Failed(why));
                }
                0
            }
            Ok(answers) => {
                let newest = |answer: &HashKvResponse| answer.header.unwrap_or_default().revision;
                let hashed = |answer: &HashKvResponse| if revision == 0 { newest(answer) } else { revision };
                let first = answers[0];
                let is_same = |answer: &HashKvResponse| {
                    (hashed(answer), answer.compact_revision) == (hashed(&first), first.compact_revision)
                };
                let agree = answers.iter().all(|answer| answer.hash == first.hash);
                // A difference counts when it is seen twice.
                if answers.iter().all(is_same) && (agree || has_differed) {
                    let hashes = members.iter().zip(&answers).map(|(member, answer)| (member.id, answer.hash));
                    return Some(Compared::At(hashed(&first), hashes.collect()));
                }
                has_differed |= answers.iter().all(is_same);
                // Without a revision, each member hashes its newest one, which are the same while nobody writes.
                if revision == 0 { answers.iter().map(newest).min().unwrap_or(0) } else { 0 }
            }
        };
        sleep(PAUSE).await;
    }
    Some(Compared::Failed(why))
}

async fn hash<'a>(
    settings: &Settings,
    member: &'a Member,
    revision: i64,
    deadline: Instant,
) -> Result<HashKvResponse, (&'a Member, String)> {
    let endpoint = member.state().map(|state| state.endpoint.clone()).unwrap_or_default();
    // The call may take long, but must not wait for a server that has ended since.
    connect(settings, &endpoint).await.map_err(|why| (member, why))?;
    let client = Client::new(settings, vec![endpoint], Log::Command).map_err(|why| (member, why))?;
    let send = async |channel, request| maintenance(channel).hash_kv(request).await;
    client.call(deadline, Retry::No, HashKvRequest { revision }, send).await.map_err(|why| (member, why))
}
