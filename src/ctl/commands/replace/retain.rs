//! `member retain`: shrinks a cluster to the members with the given peer URLs.
//!
//! A majority of the voters that stay must answer, and members that do not answer are removed first. So every cluster
//! on the way has a quorum.

use lockstep_proto::etcdserverpb::Member;

use super::cluster::{Cluster, shown};
use super::{change, no_quorum};
use crate::client::Client;
use crate::commands::confirm::{DRY_RUN, YES, confirm};
use crate::commands::snapshot::failed;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(crate) const COMMAND: Command = Command {
    flags: &[DRY_RUN, YES],
    long: "Removes the other members one at a time, and the leader last. Refuses unless a majority of the voters that
stay answer, and each URL is that of a member. If there is nothing to remove, it succeeds in any case.
",
    ..leaf("retain", "<peer URL>... [options]", "Removes all members without one of these URLs", Action::Run(run))
};

fn run(context: &mut Context) -> Result<(), Failure> {
    let args = Vec::from_iter(context.flags.args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()));
    let urls = Vec::from_iter(args.iter().flat_map(|arg| arg.split(',')).map(str::trim));
    if urls.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "member retain requires the peer URLs of the members that stay"));
    }
    let client = Client::open(context).map_err(no_quorum)?;
    let cluster = Cluster::read(&client).map_err(no_quorum)?;
    let stays = |member: &&Member| member.peer_ur_ls.iter().any(|url| urls.contains(&url.as_str()));
    let (kept, mut surplus): (Vec<&Member>, Vec<&Member>) = cluster.members.iter().partition(stays);
    if surplus.is_empty() {
        emit(b"There is no other member.\n");
        return Ok(());
    }
    // A misspelled URL would have its member removed.
    if let Some(url) = urls.iter().find(|url| !kept.iter().any(|it| it.peer_ur_ls.iter().any(|own| own == *url))) {
        return Err(failed(format!("no member has the peer URL {url}: see `member list`")));
    }
    let voters = Vec::from_iter(kept.into_iter().filter(|member| !member.is_learner));
    if voters.is_empty() {
        return Err(failed("no voter has one of these peer URLs: see `member list`"));
    }
    let running = Vec::from_iter(voters.iter().filter_map(|voter| Some((voter.id, cluster.reach(voter).ok()?))));
    let Some((successor, (url, status))) = running.first().filter(|_| running.len() > voters.len() / 2) else {
        let (running, all) = (running.len(), voters.len());
        return Err(failed(format!("only {running} of the {all} voters that stay answer: start the others first")));
    };
    surplus.sort_by_cached_key(|member| (cluster.reach(member).is_ok(), member.id == status.leader));
    let names = Vec::from_iter(surplus.iter().map(|member| shown(member)));
    emit(format!("Plan: remove {}.\n", names.join(", ")).as_bytes());
    if !confirm(&context.flags, "Carry it out?")? {
        return Ok(());
    }
    // The given endpoints may be members that leave.
    let client = client.at(url);
    for member in surplus {
        if let Some((url, _)) = cluster.reach(member).ok().filter(|(_, status)| status.leader == member.id)
            && let Err(failure) = client.at(&url).move_leader(*successor)
        {
            say_error(&format!("Warning: {} still leads: {}", shown(member), failure.message.unwrap_or_default()));
        }
        change(&client, || client.member_remove(member.id).map(drop), |now| now.member(member.id).is_none())?;
        emit(format!("Removed {}.\n", shown(member)).as_bytes());
    }
    Ok(())
}
