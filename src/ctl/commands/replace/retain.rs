//! `member retain`: shrinks a cluster to the members with the given peer URLs.
//!
//! A majority of the voters that stay must be sound, and members that do not answer are removed first. So every
//! cluster on the way has a quorum.

use std::time::Duration;

use lockstep_proto::etcdserverpb::Member;

use super::cluster::{Cluster, shown};
use super::{change, no_quorum};
use crate::client::{Client, Settings, block_on};
use crate::commands::confirm::{DRY_RUN, YES, confirm};
use crate::commands::snapshot::failed;
use crate::flags::{Kind, flag};
use crate::survey::probe::{find_damage, status_and_version};
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("replica-domain", Kind::Text, "", "also remove the replicas whose peer URLs are in this DNS domain"),
        flag("keep-replicas", Kind::List, "", "peer URLs of replicas that stay, and need not have started or joined"),
        DRY_RUN,
        YES,
    ],
    long: "Removes the other members one at a time, and the leader last. Refuses unless a majority of the voters that
stay are sound, and each URL is that of a member. If there is nothing to remove, it succeeds in any case.
Replicas stay, if a member that answers knows their role. It is unknown for one that was added as a plain learner and
has not started, or that last started while the voters ran etcd: name these in --keep-replicas.
",
    ..leaf("retain", "<peer URL>... [options]", "Removes all members without one of these URLs", Action::Run(run))
};

const HASH_LIMIT: Duration = Duration::from_secs(120);

fn run(context: &mut Context) -> Result<(), Failure> {
    let args = Vec::from_iter(context.flags.args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()));
    let urls = Vec::from_iter(args.iter().flat_map(|arg| arg.split(',')).map(str::trim));
    if urls.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "member retain requires the peer URLs of the members that stay"));
    }
    let client = Client::open(context).map_err(no_quorum)?;
    let cluster = Cluster::read(&client).map_err(no_quorum)?;
    let (domain, wanted) = (context.flags.text("replica-domain"), context.flags.list("keep-replicas"));
    let replicas = cluster.replicas()?.ids;
    let stays = |member: &&Member| {
        member.peer_ur_ls.iter().any(|url| urls.contains(&url.as_str()) || wanted.contains(url))
            || replicas.contains(&member.id) && !member.peer_ur_ls.iter().any(|url| is_in_domain(url, &domain))
    };
    let (kept, mut surplus): (Vec<&Member>, Vec<&Member>) = cluster.members.iter().partition(stays);
    if surplus.is_empty() {
        emit(if replicas.is_empty() { b"There is no other member.\n" } else { b"There is no member to remove.\n" });
        return Ok(());
    }
    // A misspelled URL would have its member removed.
    if let Some(url) = urls.iter().find(|url| !kept.iter().any(|it| it.peer_ur_ls.iter().any(|own| own == *url)))
        && surplus.iter().any(|member| !replicas.contains(&member.id))
    {
        return Err(failed(format!("no member has the peer URL {url}: see `member list`")));
    }
    for learner in kept.iter().filter(|it| it.is_learner && it.peer_ur_ls.iter().any(|url| urls.contains(&&**url))) {
        let (name, id) = (shown(learner), learner.id);
        say_error(&format!("Warning: {name} is a learner. If it is to vote, first run `member promote {id:x}`."));
    }
    let voters = Vec::from_iter(kept.into_iter().filter(|member| !member.is_learner));
    if voters.is_empty() {
        return Err(failed("no voter has one of these peer URLs: see `member list`"));
    }
    // A member finds damage only in what it reads, and a hash reads all rows. Its status then tells.
    let quiet =
        Client::open_with(&Settings { report: |_| {}, command_timeout: HASH_LIMIT, ..client.settings.clone() })?;
    let reached = Vec::from_iter(voters.iter().filter_map(|voter| Some(cluster.reach(voter).ok()?.0)));
    // An etcd tells of no damage, and would serve no request meanwhile.
    let is_etcd = |url: &str| matches!(block_on(status_and_version(&quiet.at(url))), Ok((_, None)));
    reached.iter().filter(|url| !is_etcd(url)).for_each(|url| _ = quiet.hash_kv(url, Default::default()));
    // The log and cached pages need a verification, whose result the check reads.
    find_damage(&client.settings, &reached);
    let (_, status) = cluster.reach(cluster.precheck(&voters, None)?).map_err(failed)?;
    surplus.sort_by_cached_key(|member| (cluster.reach(member).is_ok(), member.id == status.leader));
    let names = Vec::from_iter(surplus.iter().map(|member| shown(member)));
    emit(format!("Plan: remove {}.\n", names.join(", ")).as_bytes());
    if !confirm(&context.flags, "Carry it out?")? {
        return Ok(());
    }
    for member in surplus {
        let successor = cluster.precheck(&voters, None)?;
        // The given endpoints may be members that leave.
        let client = client.at(&cluster.reach(successor).map_err(failed)?.0);
        if let Some((url, _)) = cluster.reach(member).ok().filter(|(_, status)| status.leader == member.id)
            && let Err(failure) = client.at(&url).move_leader(successor.id)
        {
            say_error(&format!("Warning: {} still leads: {}", shown(member), failure.message.unwrap_or_default()));
        }
        change(&client, || client.member_remove(member.id).map(drop), |now| now.member(member.id).is_none())?;
        emit(format!("Removed {}.\n", shown(member)).as_bytes());
    }
    Ok(())
}

fn is_in_domain(url: &str, domain: &str) -> bool {
    !domain.is_empty() && url.rsplit_once(':').is_some_and(|(host, _)| host.ends_with(&format!(".{domain}")))
}
