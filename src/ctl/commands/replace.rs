//! `member replace`: exchanges a dead member by way of a learner.
//!
//! The steps are: check, remove, add a learner, wait until it has caught up, promote. A learner does not count towards
//! the quorum, so a replacement that never starts does no harm. Run again, the command goes on where it was.

use std::time::{Duration, Instant};

use lockstep_proto::etcdserverpb::{Member, MemberAddRequest};

use super::confirm::{DRY_RUN, YES, confirm};
use super::member::{check_urls, start_settings};
use super::snapshot::failed;
use crate::client::{Client, Log, Settings};
use crate::flags::{Kind, flag};
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("name", Kind::Text, "", "the name of the new member (that of the old one by default)"),
        flag("peer-urls", Kind::Text, "", "the peer URLs of the new member (those of the old one by default)"),
        flag("wait", Kind::Duration, "10m", "how long to wait for the new member; with 0, only print its settings"),
        DRY_RUN,
        YES,
    ],
    long: "Removes the member, adds a learner, prints the settings to start it with, and promotes it when it has
caught up. Refuses if the member still answers, or if any other voter does not. If it is interrupted, run it again with
the same name.
",
    ..leaf("replace", "<name or ID> [options]", "Exchanges a dead member for a new one", Action::Run(run))
};

/// A server refuses changes until it has been connected to its peers for 5 s.
const HEALTH_PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(250);
/// A member that does not answer within this time counts as dead.
const STATUS_LIMIT: Duration = Duration::from_secs(3);

fn run(context: &mut Context) -> Result<(), Failure> {
    let [wanted] = super::texts(context, "member replace requires exactly one argument, the name or ID of a member")?;
    let client = Client::open(context)?;
    let flags = &context.flags;
    let members = client.member_list(true).map_err(no_quorum)?.members;
    let is_wanted =
        |member: &&Member| member.name == wanted || format!("{:x}", member.id) == wanted.trim_start_matches('0');
    let old = match members.iter().filter(is_wanted).collect::<Vec<_>>()[..] {
        [] => None,
        [old] => Some(old),
        _ => return Err(failed(format!("several members are called {wanted}: give the ID"))),
    };
    let name = [flags.text("name"), old.map(|old| old.name.clone()).unwrap_or_default(), wanted.clone()];
    let name = name.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
    let given = flags.changed("peer-urls").then(|| check_urls(&flags.text("peer-urls"))).transpose()?;
    // The learner of an earlier run has no name until it starts.
    let is_successor = |member: &&Member| member.is_learner && (member.name.is_empty() || member.name == name);
    let begun =
        members.iter().filter(is_successor).find(|member| given.as_ref().is_none_or(|urls| *urls == member.peer_ur_ls));
    let id = match (old, begun) {
        (Some(old), begun) if begun.is_none_or(|begun| begun.id != old.id) => {
            let urls = given.unwrap_or_else(|| old.peer_ur_ls.clone());
            check(&client, &members, old, &name, &urls)?;
            emit(
                format!("Plan: remove {} ({:x}), and add {name} at {}.\n", shown(old), old.id, urls.join(","))
                    .as_bytes(),
            );
            if !confirm(flags, "Carry it out?")? {
                return Ok(());
            }
            exchange(&client, old, &name, urls)?
        }
        (_, Some(_)) if flags.bool("dry-run") => {
            emit(format!("Plan: promote the learner {name}.\n").as_bytes());
            return Ok(());
        }
        (_, Some(begun)) => {
            if begun.name.is_empty() {
                emit(b"If the new member has not been started yet, its settings are:\n");
                emit(start_settings(&members, begun.id, &name, &begun.peer_ur_ls.join(",")).as_bytes());
            }
            begun.id
        }
        _ => return Err(failed(format!("no member has the name or ID {wanted}: see `member list`"))),
    };
    promote(&client, id, &name, Duration::from_nanos(flags.duration("wait").max(0) as u64))
}

/// Makes sure that both changes will be accepted, and that no working member is given up.
fn check(client: &Client, members: &[Member], old: &Member, name: &str, urls: &[String]) -> Result<(), Failure> {
    let settings = Settings { command_timeout: STATUS_LIMIT, ..quiet(client) };
    let status = |member: &Member| {
        let at = |url: &String| Client::with(&settings, vec![url.clone()], Log::Command).ok()?.status(url).ok();
        member
            .client_ur_ls
            .iter()
            .filter_map(at)
            .find(|status| status.header.is_some_and(|header| header.member_id == member.id))
    };
    if status(old).is_some() {
        return Err(failed(format!("{} still answers: stop it first, if it is to be replaced", shown(old))));
    }
    for other in members.iter().filter(|other| other.id != old.id) {
        let problem = if other.is_learner {
            "is a learner: promote or remove it first".to_owned()
        } else if other.name == name || other.peer_ur_ls.iter().any(|url| urls.contains(url)) {
            "has the name or a peer URL of the new member".to_owned()
        } else {
            match status(other) {
                None => "does not answer either, so no member can be added: start it, or remove it first".to_owned(),
                Some(status)
                    if status
                        .errors
                        .iter()
                        .any(|error| error.contains("CORRUPT") && error.contains(&other.id.to_string())) =>
                {
                    "is reported as corrupt, and could pass its data on".to_owned()
                }
                Some(status) if status.leader == old.id => {
                    format!("follows {}, which therefore still runs", shown(old))
                }
                Some(_) => continue,
            }
        };
        return Err(failed(format!("{} {problem}", shown(other))));
    }
    Ok(())
}

fn exchange(client: &Client, old: &Member, name: &str, urls: Vec<String>) -> Result<u64, Failure> {
    when_healthy(|| client.member_remove(old.id))?;
    emit(format!("Removed {}. Keep its data directory until the new member is healthy.\n", shown(old)).as_bytes());
    let list = urls.join(",");
    let added = when_healthy(|| client.member_add(MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: true }));
    let added = added.map_err(|failure| {
        let why = failure.message.unwrap_or_default();
        failed(format!(
            "{why}. Go on with `member add {name} --learner --peer-urls {list}`, and run this command again"
        ))
    })?;
    let id = added.member.unwrap_or_default().id;
    emit(
        format!(
            "Start the new member on an empty data directory, with:\n{}",
            start_settings(&added.members, id, name, &list)
        )
        .as_bytes(),
    );
    Ok(id)
}

fn promote(client: &Client, id: u64, name: &str, limit: Duration) -> Result<(), Failure> {
    let (started, mut stages) = (Instant::now(), Stages::default());
    let quiet = Client::open_with(&quiet(client))?;
    loop {
        let members = quiet.member_list(true).map(|list| list.members);
        let new = members.as_ref().map(|members| members.iter().find(|member| member.id == id));
        let doing = match new {
            Ok(None) => return Err(failed(format!("{name} has been removed from the cluster"))),
            Ok(Some(new)) if new.name.is_empty() => "to start",
            // A server with `--auto-promote-learners` may have been quicker.
            Ok(Some(new)) if !new.is_learner || quiet.member_promote(id).is_ok() => break,
            _ => "to catch up",
        };
        if started.elapsed() >= limit {
            stages.clear();
            let text =
                format!("{name} is a learner, and has yet {doing}. Run `member replace {name}` again to promote it");
            if !limit.is_zero() {
                return Err(Failure::new(code::INTERRUPTED, text));
            }
            emit(format!("{text}.\n").as_bytes());
            return Ok(());
        }
        stages.count(&format!("s: waiting for {name} {doing}"), started.elapsed().as_secs());
        std::thread::sleep(PAUSE);
    }
    drop(stages);
    emit(format!("{name} has caught up, and is a voter.\n").as_bytes());
    Ok(())
}

/// For requests that are expected to fail.
fn quiet(client: &Client) -> Settings {
    Settings { report: |_| {}, ..client.settings.clone() }
}

fn when_healthy<T>(change: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match change() {
            Err(Failure { message: Some(text), .. })
                if text.contains("unhealthy cluster") && started.elapsed() < HEALTH_PATIENCE =>
            {
                std::thread::sleep(4 * PAUSE);
            }
            result => return result,
        }
    }
}

fn no_quorum(failure: Failure) -> Failure {
    let message = failure.message.map(|why| format!("{why}. If the quorum is lost, use `cluster recover`"));
    Failure { message, ..failure }
}

fn shown(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}
