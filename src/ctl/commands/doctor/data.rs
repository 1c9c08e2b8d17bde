//! Examines the data of a cluster with a quorum: reads at each member, and compares `HashKV` at one revision.
//!
//! Hashes are comparable only if they cover the same revisions, from the same compaction on. Both ends move while
//! clients write, so a comparison may need several attempts, and a difference counts only when it is seen twice.
//! The voters are compared first, and then each replica with one of their majority.

use std::time::Duration;

use futures_util::future::join_all;
use lockstep_host::client::hashes::ask_one_etcd_at_a_time;
use lockstep_host::client::{Retry, maintenance, tenancy};
use lockstep_proto::etcdserverpb::{HashKvRequest, HashKvResponse, RangeRequest};
use lockstep_proto::locksteppb::{Folder, SizesRequest};
use tokio::time::{Instant, sleep};

use super::cluster::lacks_space;
use super::facts::Member;
use super::view::View;
use crate::client::{Client, Log, Settings, connect};

const MOST_ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(50);
/// A hash reads the whole store, so the comparison may take so many times `--command-timeout`.
const HASH_PATIENCE: u32 = 12;
const NOT_THERE: [&str; 2] = ["required revision has been compacted", "required revision is a future revision"];

/// Members are named by their endpoints.
#[derive(Default)]
pub(super) struct Data {
    pub failed_reads: Vec<(String, String)>,
    /// Those whose data is not the majority's, each with the evidence.
    pub different: Vec<(String, String)>,
    /// The revision at which the hashes were compared.
    pub compared_at: Option<i64>,
    /// The replicas that were compared with a voter.
    pub compared_replicas: Vec<String>,
    /// The error that has prevented the comparison. `None` also if compactions have.
    pub obstacle: Option<String>,
    /// It is looked for only if the store is nearly full, because that takes a pass over all keys.
    pub largest_key: Option<Folder>,
}

pub(super) async fn examine(settings: &Settings, view: &View<'_>) -> Data {
    let mut data = Data::default();
    let Some(client) = Client::new(settings, settings.endpoints.clone(), Log::Command).ok().filter(|_| view.serves())
    else {
        return data;
    };
    let members = Vec::from_iter(view.running().filter(|member| member.status.leader_id.is_some()));
    if !view.best.is_etcd() && members.iter().any(|member| lacks_space(member)) {
        data.largest_key = largest_key(&client, view.best).await;
    }
    let is_learner = |member: &Member| !view.votes(member) && !member.is_replica();
    let reads = join_all(members.iter().map(|member| read(&client, member, is_learner(member)))).await;
    let (mut voters, mut replicas) = (Vec::new(), Vec::new());
    for (member, read) in members.into_iter().zip(reads) {
        match read {
            Err(why) => data.failed_reads.push((member.endpoint.clone(), why)),
            Ok(_) if view.votes(member) && !member.is_damaged() => voters.push(member),
            Ok(_) if member.is_replica() && !member.is_damaged() => replicas.push(member),
            Ok(_) => {}
        }
    }
    // The hash of a single member shows that it can read all its values.
    if !voters.is_empty() {
        data.obstacle = compare(&client, &voters, &mut data).await.err();
    }
    if data.obstacle.is_none() {
        voters.retain(|voter| data.different.iter().all(|(endpoint, _)| *endpoint != voter.endpoint));
        compare_replicas(&client, &replicas, &voters, &mut data).await;
    }
    data
}

/// `None` after an error, and at releases up to 0.7. The step that would name the key runs `du`, which tells why.
async fn largest_key(client: &Client, member: &Member) -> Option<Folder> {
    let request = SizesRequest { limit: 1, key_limit: 1, ..SizesRequest::default() };
    let send = async |channel, request| tenancy(channel).sizes(request).await;
    client.at(&member.endpoint).call(client.deadline(), Retry::No, request, send).await.ok()?.keys.pop()
}

async fn compare_replicas(client: &Client, replicas: &[&Member], voters: &[&Member], data: &mut Data) {
    let compare_pair = |(replica, voter)| async move {
        let mut pair = Data::default();
        pair.obstacle = compare(client, &[replica, voter], &mut pair).await.err();
        pair
    };
    let pairs = replicas.iter().copied().zip(voters.iter().copied().cycle());
    let pairs = ask_one_etcd_at_a_time(pairs, |(_, voter)| voter.is_etcd(), compare_pair).await;
    for (replica, pair) in replicas.iter().zip(pairs) {
        if pair.compared_at.is_some() || !pair.different.is_empty() {
            data.compared_replicas.push(replica.endpoint.clone());
        }
        data.different.extend(pair.different);
        data.obstacle = data.obstacle.take().or(pair.obstacle);
    }
}

/// Returns the revision; `None` if the member has answered with a refusal that other findings explain. A learner serves
/// only serializable reads.
async fn read(client: &Client, member: &Member, serializable: bool) -> Result<Option<i64>, String> {
    const REFUSALS: [&str; 3] = ["permission denied", "user name is empty", "corrupt cluster"];
    let request = RangeRequest { key: "health".into(), count_only: true, serializable, ..RangeRequest::default() };
    match client.at(&member.endpoint).range_until(client.deadline(), request).await {
        Ok(response) => Ok(Some(response.header.unwrap_or_default().revision)),
        Err(why) if REFUSALS.iter().any(|refusal| why.ends_with(refusal)) => Ok(None),
        // A call that has found no connection reports only its deadline.
        Err(why) => match connect(&client.settings, &member.endpoint).await {
            Ok(()) => Err(why),
            Err(of_dial) => Err(format!("{why}: {of_dial}")),
        },
    }
}

async fn compare(client: &Client, members: &[&Member], data: &mut Data) -> Result<(), String> {
    let deadline = Instant::now() + client.settings.command_timeout.saturating_mul(HASH_PATIENCE);
    let revisions = async || {
        let reads = join_all(members.iter().map(|member| read(client, member, false))).await;
        reads.into_iter().collect::<Result<Option<Vec<i64>>, String>>()
    };
    let mut has_differed = false;
    for attempt in 0..MOST_ATTEMPTS {
        // A linearizable read returns no older revision than a read that ended before it began.
        let seen = revisions().await?.into_iter().flatten().max().unwrap_or(0);
        if let Some(now) = revisions().await?.filter(|now| now.iter().any(|revision| *revision < seen)) {
            let have_reached = Vec::from_iter(now.iter().map(|revision| *revision >= seen));
            data.different = minority(members, &have_reached, |own, other| {
                format!(
                    "a linearizable read has revision {}, and {} at {}",
                    now[own],
                    now[other],
                    members[other].name()
                )
            });
            return Ok(());
        }
        // At the revision of a compaction, some members answer with a hash from before it, and some refuse. With 0,
        // each hashes its newest revision, which is the same while nobody writes.
        let revision = if attempt % 2 == 0 { seen } else { 0 };
        let ask = |member| hash(client, member, revision, deadline);
        let answers = ask_one_etcd_at_a_time(members.iter().copied(), |member| member.is_etcd(), ask).await;
        let answers = match answers.into_iter().collect::<Result<Vec<HashKvResponse>, String>>() {
            Err(why) if NOT_THERE.iter().any(|text| why.contains(text)) => continue,
            answers => answers?,
        };
        let span = |answer: &HashKvResponse| {
            let newest = answer.header.unwrap_or_default().revision;
            (answer.compact_revision.max(0), if revision == 0 { newest } else { revision })
        };
        if answers.iter().all(|answer| span(answer) == span(&answers[0])) {
            let (at, hashes) = (span(&answers[0]).1, Vec::from_iter(answers.iter().map(|answer| answer.hash)));
            let different = minority(members, &hashes, |own, other| {
                let name = members[other].name();
                format!("its HashKV at revision {at} is {}, and that of {name} is {}", hashes[own], hashes[other])
            });
            if different.is_empty() || has_differed {
                (data.different, data.compared_at) = (different, (members.len() > 1).then_some(at));
                return Ok(());
            }
            has_differed = true;
        }
        sleep(PAUSE).await;
    }
    if has_differed { Err("the hashes have differed once, and could not be compared again".to_owned()) } else { Ok(()) }
}

async fn hash(client: &Client, member: &Member, revision: i64, deadline: Instant) -> Result<HashKvResponse, String> {
    let named = |why| format!("{}: {why}", member.name());
    // The call may take long, but must not wait for a server that has ended since.
    connect(&client.settings, &member.endpoint).await.map_err(named)?;
    let send = async |channel, request| maintenance(channel).hash_kv(request).await;
    client.at(&member.endpoint).call(deadline, Retry::No, HashKvRequest { revision }, send).await.map_err(named)
}

/// The members whose value is not the most frequent one. In a tie, the leader's counts: new members get its data.
/// A replica loses each tie. `evidence` gets the index of such a member, and that of one of the majority.
fn minority<T: PartialEq>(
    members: &[&Member],
    values: &[T],
    evidence: impl Fn(usize, usize) -> String,
) -> Vec<(String, String)> {
    let weight = |at: &usize| {
        (values.iter().filter(|value| **value == values[*at]).count(), members[*at].leads(), !members[*at].is_replica())
    };
    let common = (0..values.len()).max_by_key(weight).unwrap_or(0);
    let others = (0..values.len()).filter(|at| values[*at] != values[common]);
    others.map(|at| (members[at].endpoint.clone(), evidence(at, common))).collect()
}
