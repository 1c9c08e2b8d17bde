//! `member replace`: exchanges a dead member by way of a learner.
//!
//! The steps are: check, remove, add a learner, wait until it has caught up, promote. A learner does not count towards
//! the quorum, so a replacement that never starts does no harm. Run again, the command goes on where it was. Nothing
//! records an earlier run, so a learner is promoted only if it is the one that was named, and runs.

mod cluster;
pub(crate) mod retain;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use lockstep_core::member::error::{EtcdError, LEADER_NEEDS_TOKEN};
use lockstep_core::member::repair::DOCTOR;
use lockstep_proto::etcdserverpb::{Member, MemberAddRequest};

use self::cluster::{Cluster, Liveness, shown};
use super::confirm::{DRY_RUN, YES, confirm};
use super::import_check::shell_word;
use super::member::{check_urls, start_settings};
use super::replicas;
use super::snapshot::failed;
use crate::client::{Client, Settings};
use crate::flags::{Flags, Kind, flag};
use crate::offline::interrupt::Deferred;
use crate::progress::Stages;
use crate::survey::probe::{PAUSE, hex};
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("name", Kind::Text, "", "the name of the new member (that of the old one by default)"),
        flag("peer-urls", Kind::Text, "", "the peer URLs of the new member (those of the old one by default)"),
        flag("wait", Kind::Duration, "10m", "how long to wait for the new member; with 0, only print its settings"),
        flag("keep-learner", Kind::Bool, "false", "do not promote the new member"),
        DRY_RUN,
        YES,
    ],
    long: "Removes the member, adds a learner, prints the settings to start it with, and promotes it when it has
caught up. Refuses if the member still answers, or if the whole change could not finish. If it is interrupted, run it
again with the same name. A learner that runs is promoted. A dead learner is replaced by a learner: to go on with that
after an interruption, add --keep-learner. A replica is replaced by a replica, and is never promoted.
",
    ..leaf("replace", "<name or ID> [options]", "Replaces a dead member with a new one", Action::Run(run))
};

/// A server refuses changes until it has been connected to its peers for 5 s.
const HEALTH_PATIENCE: Duration = Duration::from_secs(15);

/// The learner that takes the place of the old member.
struct Successor {
    id: u64,
    name: String,
    /// The learner was chosen only for having no name yet, so it may be somebody else's.
    is_guessed: bool,
    gets_vote: bool,
    /// This run has removed a voter.
    follows_voter: bool,
    is_replica: bool,
}

fn run(context: &mut Context) -> Result<(), Failure> {
    let [wanted] = super::texts(context, "member replace requires exactly one argument, the name or ID of a member")?;
    if wanted.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "the name or ID of the member is empty: see `member list`"));
    }
    let client = Client::open(context).map_err(no_quorum)?;
    let (flags, cluster) = (&context.flags, Cluster::read(&client).map_err(no_quorum)?);
    let is_wanted = |member: &&Member| member.name == wanted || hex(member.id) == wanted.trim_start_matches('0');
    let old = match cluster.members.iter().filter(is_wanted).collect::<Vec<_>>()[..] {
        [] => None,
        [old] => Some(old),
        _ => return Err(failed(format!("several members are called {wanted}: give the ID"))),
    };
    let name = [flags.text("name"), old.map(|old| old.name.clone()).unwrap_or_default(), wanted.clone()];
    let name = name.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
    let given = flags.changed("peer-urls").then(|| check_urls(&flags.text("peer-urls"))).transpose()?;
    let given: Option<Vec<String>> = given.map(|urls| urls.iter().map(|url| url.trim().to_owned()).collect());
    // The learner of an earlier run has no name until it starts.
    let fits = |member: &Member| {
        let has_urls = given.as_ref().is_none_or(|urls| has_peer_urls(member, urls));
        member.is_learner && (member.name.is_empty() || member.name == name) && has_urls
    };
    let successor = match old {
        Some(old) if fits(old) && old.name.is_empty() => resume(&cluster, flags, old, name, false)?,
        Some(old) => match cluster.liveness(old) {
            Liveness::Answers | Liveness::Connected(_) if fits(old) => resume(&cluster, flags, old, name, false)?,
            liveness => {
                let urls = given.unwrap_or_else(|| old.peer_ur_ls.clone());
                cluster.check(old, liveness, &name, &urls)?;
                begin(&client, flags, old, cluster.replicas()?.ids.contains(&old.id), name, &urls)?
            }
        },
        None => {
            let learner = only_learner(cluster.members.iter().filter(|member| fits(member)).collect(), &wanted, &name)?;
            // The ID of a removed member does not tell its successor's name.
            let is_id = name.len() >= 12 && u64::from_str_radix(&name, 16).is_ok();
            resume(&cluster, flags, learner, name, given.is_none() && !is_id)?
        }
    };
    let limit = Duration::from_nanos(flags.duration("wait").max(0) as u64);
    successor.map_or(Ok(()), |successor| finish(&client, &successor, limit))
}

fn only_learner<'a>(mut fitting: Vec<&'a Member>, wanted: &str, name: &str) -> Result<&'a Member, Failure> {
    if fitting.iter().any(|learner| learner.name == name) {
        fitting.retain(|learner| learner.name == name);
    }
    match fitting[..] {
        [only] => Ok(only),
        [] => Err(failed(format!(
            "no member has the name or ID {wanted}: see `member list`. If an earlier run has removed it and added no \
             learner, {}",
            add_by_hand(name, "learner", "URLS")
        ))),
        _ => Err(failed(format!("several learners could be the successor of {wanted}: give --peer-urls, or an ID"))),
    }
}

/// `None` with `--dry-run`.
fn resume(
    cluster: &Cluster,
    flags: &Flags,
    learner: &Member,
    name: String,
    is_guessed: bool,
) -> Result<Option<Successor>, Failure> {
    let is_replica = cluster.replicas()?.ids.contains(&learner.id);
    let gets_vote = !flags.bool("keep-learner") && !is_replica;
    if flags.bool("dry-run") {
        emit(format!("Plan: {} the learner {name}.\n", if gets_vote { "promote" } else { "wait for" }).as_bytes());
        return Ok(None);
    }
    // Nothing records whether the old member was a voter. Scripts have never been asked here.
    if gets_vote && std::io::stdin().is_terminal() {
        confirm(flags, &format!("Make the learner {name} a voter? With --keep-learner it stays a learner."))?;
    }
    if learner.name.is_empty() {
        show_settings(
            "If the new member has not been started yet, its settings are:",
            cluster,
            learner,
            &name,
            is_replica,
        );
    }
    Ok(Some(Successor { id: learner.id, name, is_guessed, gets_vote, follows_voter: false, is_replica }))
}

/// `None` with `--dry-run`.
fn begin(
    client: &Client,
    flags: &Flags,
    old: &Member,
    is_replica: bool,
    name: String,
    urls: &[String],
) -> Result<Option<Successor>, Failure> {
    let list = urls.join(",");
    emit(format!("Plan: remove {} ({:x}), and add {name} at {list}.\n", shown(old), old.id).as_bytes());
    // Another name or URL corrects an earlier run, whose learner was to become a voter.
    let is_learner = is_replica || old.is_learner && !old.name.is_empty();
    let role = if is_replica { "replica" } else { "learner" };
    if is_learner {
        let again = if is_replica { "" } else { " If you run this command again, add --keep-learner." };
        emit(format!("{} is a {role}, so the new member stays one.{again}\n", shown(old)).as_bytes());
    }
    let gets_vote = !is_learner && !flags.bool("keep-learner");
    if !confirm(flags, "Carry it out?")? {
        return Ok(None);
    }
    if !flags.bool("yes") {
        let now = Cluster::read(client)?;
        if now.member(old.id) != Some(old) {
            return Err(failed(format!("{} has changed since the plan was made: run the command again", shown(old))));
        }
        now.check(old, now.liveness(old), &name, urls)?;
    }
    // Between the two changes, only this process knows the peer URLs.
    let signals = Deferred::begin();
    change(client, || client.member_remove(old.id).map(drop), |now| now.member(old.id).is_none())?;
    emit(format!("Removed {}. Keep its data directory until the new member is healthy.\n", shown(old)).as_bytes());
    let is_new = |member: &Member| member.is_learner && has_peer_urls(member, urls);
    let add = || match is_replica {
        true => replicas::add(client, urls.to_vec()).map(drop),
        false => client.member_add(MemberAddRequest { peer_ur_ls: urls.to_vec(), is_learner: true }).map(drop),
    };
    change(client, add, |now| now.members.iter().any(is_new)).map_err(|failure| {
        failed(format!("{}. To go on, {}", failure.message.unwrap_or_default(), add_by_hand(&name, role, &list)))
    })?;
    drop(signals);
    let now = Cluster::read(client)?;
    // The server may have spelled the URLs in another way.
    let new = now.members.iter().filter(|member| member.is_learner || has_peer_urls(member, urls));
    let new = new.max_by_key(|member| (has_peer_urls(member, urls), member.name.is_empty()));
    let new = new.ok_or_else(|| failed(format!("{name} has been removed from the cluster")))?;
    show_settings("Start the new member on an empty data directory, with:", &now, new, &name, is_replica);
    Ok(Some(Successor {
        id: new.id,
        name,
        is_guessed: !has_peer_urls(new, urls),
        gets_vote,
        follows_voter: !old.is_learner,
        is_replica,
    }))
}

fn show_settings(heading: &str, cluster: &Cluster, new: &Member, name: &str, is_replica: bool) {
    let identity = start_settings(&cluster.members, new.id, name, &new.peer_ur_ls.join(","));
    let role = if is_replica { replicas::SETTING } else { "" };
    emit(format!("{heading}\n{identity}{}{role}", cluster.archive_settings(new)).as_bytes());
}

/// Waits until the learner has caught up, and promotes it.
fn finish(client: &Client, successor: &Successor, limit: Duration) -> Result<(), Failure> {
    let Successor { id, ref name, is_guessed, gets_vote, follows_voter, .. } = *successor;
    let (started, mut stages) = (Instant::now(), Stages::default());
    let quiet = Client::open_with(&Settings { report: |_| {}, ..client.settings.clone() })?;
    let (mut commit_index, mut was_unstarted) = (None, false);
    // A member publishes its role together with its name.
    let is_replica = |cluster: &Cluster| -> Result<bool, Failure> {
        Ok(cluster.member(id).is_some_and(|new| !new.name.is_empty()) && cluster.replicas()?.ids.contains(&id))
    };
    loop {
        let (doing, why) = match Cluster::read(&quiet).and_then(|cluster| Ok((is_replica(&cluster)?, cluster))) {
            Err(failure) => ("to catch up", failure.message),
            Ok((is_replica, cluster)) => match cluster.member(id) {
                None => return Err(failed(format!("{name} has been removed from the cluster"))),
                Some(new) if new.name.is_empty() => {
                    was_unstarted = true;
                    ("to start", None)
                }
                Some(new)
                    if is_replica && (gets_vote && follows_voter || (gets_vote || is_guessed) && new.name != *name) =>
                {
                    return Err(failed(format!(
                        "{} has started as a replica, and gets no vote. If it is to be a voter, restart it without \
                         --replica, and run `member replace {id:x}`",
                        new.name
                    )));
                }
                Some(new) if is_guessed && new.name != *name => {
                    return Err(failed(format!(
                        "the learner has started as {}, not as {name}. To promote it, run `member replace {id:x}`",
                        new.name
                    )));
                }
                Some(new) => {
                    let index = *commit_index.get_or_insert_with(|| cluster.commit_index());
                    let obstacle = match cluster.check_learner(new, index, was_unstarted) {
                        // A server with `--auto-promote-learners` may have been quicker.
                        Ok(()) if gets_vote && new.is_learner && !is_replica => promote(&quiet, id)?,
                        checked => checked.err(),
                    };
                    if obstacle.is_none() {
                        drop(stages);
                        report(&cluster, new, successor, is_replica);
                        return Ok(());
                    }
                    ("to catch up", obstacle)
                }
            },
        };
        if started.elapsed() >= limit {
            stages.clear();
            why.iter().for_each(|why| say_error(&format!("{name} is not ready: {why}")));
            let purpose = if gets_vote { "to promote it" } else { "only if it is to become a voter" };
            let word = shell_word(name);
            let text = match successor.is_replica {
                true => format!("{name} is a replica, and has yet {doing}"),
                false => {
                    format!("{name} is a learner, and has yet {doing}. Run `member replace {word}` again {purpose}")
                }
            };
            if !limit.is_zero() {
                return Err(Failure::new(code::INTERRUPTED, text));
            }
            emit(format!("{text}.\n").as_bytes());
            return Ok(());
        }
        stages.count(&format!("s: waiting for {name} {doing}"), started.elapsed().as_secs());
        std::thread::sleep(PAUSE);
    }
}

/// Why the cluster has refused a change of its members.
#[derive(PartialEq)]
enum Refusal {
    /// Its members have not been connected for long enough.
    Unhealthy,
    Unauthorized,
    Other,
}

impl Refusal {
    /// In etcd's protocol, the exact message identifies an error.
    fn of(failure: &Failure) -> Refusal {
        let message = failure.message.as_deref().unwrap_or_default();
        match EtcdError::from_message(message) {
            Some(EtcdError::Unhealthy) => Refusal::Unhealthy,
            Some(EtcdError::PermissionDenied | EtcdError::UserEmpty) => Refusal::Unauthorized,
            None if message.ends_with(LEADER_NEEDS_TOKEN) => Refusal::Unauthorized,
            _ => Refusal::Other,
        }
    }
}

/// Returns the refusal, if waiting may end it.
fn promote(client: &Client, id: u64) -> Result<Option<String>, Failure> {
    let Err(failure) = client.member_promote(id) else { return Ok(None) };
    match Refusal::of(&failure) {
        Refusal::Unauthorized => Err(failure),
        Refusal::Unhealthy | Refusal::Other => Ok(Some(failure.message.unwrap_or_default())),
    }
}

fn report(cluster: &Cluster, new: &Member, Successor { name, gets_vote, .. }: &Successor, is_replica: bool) {
    if is_replica {
        return emit(format!("{} has caught up, and is a replica.\n", new.name).as_bytes());
    }
    let role = if *gets_vote || !new.is_learner { "voter" } else { "learner" };
    emit(format!("{name} has caught up, and is a {role}.\n").as_bytes());
    if cluster.lacks_archive(new) {
        say_error(&format!(
            "Warning: {name} lacks the --archive-url of the others: nothing is archived while it leads."
        ));
    }
}

/// Sends a change of the members. A change can take effect although its answer is lost, which `is_done` finds out.
fn change(
    client: &Client,
    send: impl Fn() -> Result<(), Failure>,
    is_done: impl Fn(&Cluster) -> bool,
) -> Result<(), Failure> {
    let started = Instant::now();
    loop {
        match send() {
            Err(failure) if Refusal::of(&failure) == Refusal::Unhealthy && started.elapsed() < HEALTH_PATIENCE => {
                std::thread::sleep(4 * PAUSE);
            }
            Err(_) if Cluster::read(client).is_ok_and(|now| is_done(&now)) => return Ok(()),
            result => return result,
        }
    }
}

fn has_peer_urls(member: &Member, urls: &[String]) -> bool {
    BTreeSet::from_iter(&member.peer_ur_ls) == BTreeSet::from_iter(urls)
}

fn add_by_hand(name: &str, role: &str, urls: &str) -> String {
    format!("run `member add {} --{role} --peer-urls {}`, and this command again", shell_word(name), shell_word(urls))
}

/// A refused login or certificate says nothing about the quorum.
fn no_quorum(mut failure: Failure) -> Failure {
    let is_late = |why: &str| ["deadline exceeded", "no leader", "timed out"].iter().any(|end| why.ends_with(end));
    if let Some(why) = failure.message.as_mut().filter(|why| is_late(why)) {
        *why += &format!(". The quorum may be lost; {DOCTOR}");
    }
    failure
}
