//! `cluster recover`: after a lost quorum, makes a cluster of the survivor or the archive with the newest log.
//!
//! ```text
//! probe     what is at a member's URL; also for `member replace`
//! prober    asks the members for the core's survey: which survive, and whether the quorum is lost
//! archived  what the archive can restore
//! ```

mod archived;
mod prober;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use lockstep_core::member::life_cycle::recovery::{Survey, Waiter};
use lockstep_core::member::repair::with_doctor;
use lockstep_core::member::skip::{unused_revision, width_warning};
use lockstep_core::member::summary::{Raised, Summary};
use lockstep_host::text::time;

use self::archived::{Archived, Position};
use self::prober::{Members, failure};
use super::archive::{self, IDENTITY, INSTANCE};
use super::confirm::{DRY_RUN, YES, confirm};
use super::snapshot::{self, failed};
use crate::client::{Settings, block_on};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::archive::restore::{self, Restored};
use crate::offline::interrupt::Deferred;
use crate::progress::Stages;
use crate::survey::probe::{self, Answer, PAGE, PAUSE, Page};
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, missing, say_error};

pub(crate) const COMMAND: Command = Command {
    flags: FLAGS,
    long: "Asks the members at --endpoints and all that they know. The survivor with the newest log restarts as a
cluster of its own, with a higher revision, and the other members are told to stop. If the log in the members' archive
is newer, it is restored to --data-dir instead, for which the flags are those of `archive restore`.
",
    ..leaf("recover", "[--archive-url {URL}] [options]", "Makes a new cluster after a lost quorum", Action::Run(run))
};

const FLAGS: &[Flag] = &[
    flag(
        "archive-url",
        Kind::Text,
        "",
        "the cluster's archive (the one that the survivors name by default; empty: none)",
    ),
    flag("accept-loss", Kind::Bool, "false", "go on although the archive knows of writes that cannot be restored"),
    flag("skip-member-check", Kind::Bool, "false", "use the survivor with the newest log even if its store is corrupt"),
    flag("assume-dead", Kind::List, "", "names or IDs of members to give up, although something answers for them"),
    IDENTITY,
    INSTANCE,
    snapshot::DATA_DIR,
    snapshot::WAL_DIR,
    snapshot::INITIAL_CLUSTER,
    snapshot::TOKEN,
    snapshot::PEER_URLS,
    snapshot::NAME,
    DRY_RUN,
    YES,
];
/// A member with a large store needs time for its two starts.
const RESTART_LIMIT: Duration = Duration::from_secs(300);
/// A member that refuses to leave stops when the recovered one tells it of its removal.
const LEAVE_LIMIT: Duration = Duration::from_secs(5);

/// Why an order was not confirmed.
enum Unconfirmed {
    NeedsRoot,
    Refused(String),
    /// The member may have received the order.
    Lost(String),
}

fn run(context: &mut Context) -> Result<(), Failure> {
    if !context.flags.args.is_empty() {
        return Err(Failure::new(
            code::BAD_ARGS,
            "cluster recover takes no arguments: name the survivors in --endpoints",
        ));
    }
    missing::disable();
    let (settings, flags) = (Settings::read(context)?, &context.flags);
    let take_survey = || {
        Survey::take(&Members(&settings), &settings.endpoints, &flags.list("assume-dead"), flags.bool("dry-run"))
            .map_err(failure)
    };
    let began = Instant::now();
    let mut survey = take_survey()?;
    if !survey.is_takeover {
        let urls = Vec::from_iter(survey.survivors.iter().map(|one| one.url.clone()));
        let damage = probe::find_damage(&settings, &urls);
        survey.survivors.iter_mut().zip(damage).for_each(|(one, is_damaged)| one.is_corrupt |= is_damaged);
    }
    let open = |url: &[u8]| archive::open(flags, url).map_err(|it| archived::unusable(it.message.unwrap_or_default()));
    let archived = archive_url(flags, &survey)?.map(|url| Archived::read(open(&url)?, survey.best())).transpose()?;
    show_plan(&survey, archived.as_ref());
    let better = archived.as_ref().and_then(|archived| Some((archived, archived.better?)));
    let last = better.map_or(survey.best().last(), |(_, to)| to.last());
    survey.check_waiting(last).map_err(failure)?;
    check_choice(flags, survey.best(), archived.as_ref())?;
    let request = snapshot::member_request(flags, b"");
    if better.is_some() && !flags.bool("dry-run") {
        if !flags.changed("data-dir") {
            let text = "to restore the archive, run this on the machine of the first new member, with --data-dir, \
                        --name, --initial-cluster and --initial-advertise-peer-urls. With an empty --archive-url=, \
                        the survivor is used, and the archive's later writes are lost";
            return Err(Failure::new(code::BAD_ARGS, text));
        }
        restore::check(&request).map_err(failed)?;
    }
    let silent = survey.silent.join(", ");
    if !confirm(flags, &format!("If {silent} still run, there will be two clusters. Are they stopped for good?"))? {
        return Ok(());
    }
    // Members can return while the operator thinks, and during a restore.
    let check_again = || {
        if archived.as_ref().map_or(Ok(false), Archived::has_grown)? {
            return Err(refused("the archive still grows, so the silent members run and have a quorum"));
        }
        let again = take_survey()?;
        if again.logs() != survey.logs() {
            return Err(failed("the survivors have changed since the plan was made: run the command again"));
        }
        again.check_waiting(last).map_err(failure)
    };
    // The answers of any survey can be as old as the limit for a silent member.
    let is_fresh = flags.bool("yes") && archived.is_none() && began.elapsed() < probe::LIMIT;
    if !is_fresh {
        check_again()?;
    }
    let summary = match better {
        Some((archived, to)) => {
            let check_lost = || check_again().map_err(|failure| failure.message.unwrap_or_default());
            let (Restored { index, revision, .. }, summary) = archived.restore(to, &request, &check_lost)?;
            let dir = request.data_dir.display();
            let text =
                format!("Restored the archive to {dir}, up to revision {revision}. Start a member on this directory.");
            emit(format!("{text}\n").as_bytes());
            report_leavers(&settings, dismiss(&settings, survey.survivors.iter()));
            if request.initial_cluster.split(',').any(|one| one.split('=').next() != Some(&request.name)) {
                let text = format!(
                    "Restore each other member of --initial-cluster to a new directory, with `archive restore` and: \
                     --timeline {} --to-index {index}\n",
                    to.timeline
                );
                emit(text.as_bytes());
                snapshot::show_summary(&summary);
                return Ok(());
            }
            summary
        }
        None => from_survivor(&settings, &survey, archived.as_ref().map_or(0, |one| one.known.moment.revision))?,
    };
    emit(b"Move the old data directories of the other members aside. Add each as a learner, and promote it.\n");
    snapshot::show_summary(&summary);
    Ok(())
}

/// Members tell their archive only to `root`, and take orders from nobody else.
fn archive_url(flags: &Flags, survey: &Survey) -> Result<Option<Vec<u8>>, Failure> {
    if flags.changed("archive-url") {
        return Ok(Some(flags.bytes("archive-url").to_vec()).filter(|url| !url.is_empty()));
    }
    let urls = survey.survivors.iter().filter_map(|one| one.archive.as_ref()?.get("ETCD_ARCHIVE_URL"));
    let urls = BTreeSet::from_iter(urls.filter(|url| !url.is_empty()));
    if urls.len() > 1 {
        return Err(refused(format!("the survivors have different archives, {urls:?}: name one as --archive-url")));
    }
    let url = urls.first().inspect(|url| emit(format!("The members' archive is {url:?}.\n").as_bytes()));
    Ok(url.map(|url| url.as_bytes().to_vec()))
}

/// Fails if the plan gives up known writes or takes corrupt data, unless a flag says so.
fn check_choice(flags: &Flags, best: &Page, archived: Option<&Archived>) -> Result<(), Failure> {
    if archived.is_some_and(|one| one.loss(best).is_some()) && !flags.bool("accept-loss") {
        return Err(refused(
            "the archive has writes that the new cluster would lack. Nothing was changed. Bring back the archive's \
             objects or another member, or give these writes up with --accept-loss",
        ));
    }
    if best.is_corrupt && archived.is_none_or(|one| one.better.is_none()) && !flags.bool("skip-member-check") {
        return Err(refused(format!(
            "the store of {} is corrupt. Nothing was changed. Stop it, and salvage its files, or use another survivor \
             or a backup. --skip-member-check makes a cluster of it anyway",
            best.name()
        )));
    }
    Ok(())
}

fn refused(why: impl std::fmt::Display) -> Failure {
    failed(with_doctor(why))
}

fn show_plan(survey: &Survey, archived: Option<&Archived>) {
    let (best, better, mut text) = (survey.best(), archived.and_then(|one| one.better), String::new());
    for one in &survey.survivors {
        let Page { last_index, last_term, revision, .. } = one;
        text += &format!("{}: log up to entry {last_index} of term {last_term}, revision {revision}\n", one.name());
    }
    text.extend(survey.waiting.iter().map(|Waiter { name, last, .. }| match last {
        (_, 0) => format!("{name}: waits, and cannot tell the end of its log\n"),
        (term, index) => format!("{name}: waits, with a log up to entry {index} of term {term}\n"),
    }));
    let silent = survey.silent.iter().filter(|name| survey.waiting.iter().all(|one| one.name != **name));
    text.extend(silent.map(|name| format!("{name}: does not answer\n")));
    if let Some(archived) = archived {
        let Position { term, index, moment, .. } = better.unwrap_or(archived.known);
        let (revision, time) = (moment.revision, time::show(moment.unix_ms));
        text += &format!("archive: log up to entry {index} of term {term}, revision {revision}, of {time}\n");
        text.extend(archived.loss(best));
    }
    let usable = if survey.waiting.is_empty() { "" } else { " that can be used" };
    text += &format!("{} has the newest log{usable}. ", better.map_or(best.name(), |_| "The archive"));
    text += match archived {
        Some(_) => "Writes are lost if only silent members have them, and they were not archived yet.\n",
        None => "Writes are lost if only silent members have them. An archive may have them: --archive-url.\n",
    };
    emit(text.as_bytes());
    let damage = archived.iter().flat_map(|one| &one.damage).map(|error| format!("in the archive, {error}"));
    let doubt = archived.and_then(|one| one.doubt(best));
    let notes = survey.notes.iter().cloned().chain(damage).chain(doubt);
    notes.for_each(|note| say_error(&format!("Warning: {note}")));
    // A survivor skips at once, so the summary would be too late. That of a restored archive comes in time.
    let skipped_to = unused_revision(best.revision, time::unix_ms());
    width_warning(best.revision, skipped_to).filter(|_| better.is_none()).into_iter().for_each(say_error);
}

fn from_survivor(settings: &Settings, survey: &Survey, archived_revision: i64) -> Result<Summary, Failure> {
    let (best, name) = (survey.best(), survey.best().name());
    let seen = survey.survivors.iter().map(|one| one.revision).fold(archived_revision, i64::max);
    let signals = Deferred::begin();
    order(settings, best, "bump=0").map_err(|unconfirmed| {
        refused(match unconfirmed {
            Unconfirmed::NeedsRoot => format!(
                "{name} refuses: that needs the user root, who cannot log in without a quorum, except by a \
                 certificate. Stop all members, and start it once with --force-new-cluster"
            ),
            Unconfirmed::Refused(why) => format!("{name} refuses: {why}. Nothing was changed"),
            Unconfirmed::Lost(why) => {
                format!("{name} may or may not be restarting: {why}. Run the command again once {name} answers")
            }
        })
    })?;
    // While the chosen member restarts, a second run must not find another survivor to make a cluster of.
    let leavers = dismiss(settings, survey.survivors.iter().filter(|other| other.member_id != best.member_id));
    drop(signals);
    let revision = wait_for_restart(settings, best, seen)?;
    emit(format!("{name} is a cluster of its own, at revision {revision}.\n").as_bytes());
    if best.is_replica() {
        emit(b"Members of the former site return as replicas: use `member add --replica`, and do not promote them.\n");
        emit(format!("{name} is a voter now: remove --replica from its configuration.\n").as_bytes());
    }
    report_leavers(settings, leavers);
    let id = |hex: &str| u64::from_str_radix(hex, 16).unwrap_or_default();
    let (cluster_id, members) = (id(&best.cluster_id), vec![(id(&best.member_id), name.to_owned())]);
    Ok(Summary { cluster_id, members, revision, raised: Raised::BySkip, warning: None, stops_old_members: true })
}

/// Returns the member's new revision. With `--auto-rejoin`, others may have joined it before the first look.
fn wait_for_restart(settings: &Settings, chosen: &Page, seen: i64) -> Result<i64, Failure> {
    let (started, mut stages, name) = (Instant::now(), Stages::default(), chosen.name());
    while started.elapsed() < RESTART_LIMIT {
        if let Answer::Page(now) = block_on(probe::ask(settings, &chosen.url))
            && (&now.cluster_id, &now.member_id) == (&chosen.cluster_id, &chosen.member_id)
            && now.has_leader
            && !now.plans_skip
            && now.revision > seen
        {
            return Ok(now.revision);
        }
        stages.count(&format!("s: waiting for {name} to restart"), started.elapsed().as_secs());
        std::thread::sleep(PAUSE);
    }
    let limit_s = RESTART_LIMIT.as_secs();
    Err(refused(format!("{name} has not come back within {limit_s} s: see its log. Other survivors were told to stop")))
}

/// Tells members to stop. Returns for each whether it has confirmed that.
fn dismiss<'a>(settings: &Settings, members: impl Iterator<Item = &'a Page>) -> Vec<(&'a Page, bool)> {
    members.map(|member| (member, order(settings, member, "leave").is_ok())).collect()
}

fn report_leavers(settings: &Settings, leavers: Vec<(&Page, bool)>) {
    let (started, mut stages) = (Instant::now(), Stages::default());
    for (member, mut stops) in leavers {
        while !stops {
            let answer = block_on(probe::ask(settings, &member.url));
            stops = matches!(answer, Answer::Closed(_));
            if started.elapsed() >= LEAVE_LIMIT {
                break;
            }
            stages.count(&format!("s: waiting for {} to stop", member.name()), started.elapsed().as_secs());
            std::thread::sleep(PAUSE);
        }
        stages.clear();
        let state = if stops { "stops" } else { "could not be told to stop: stop it yourself" };
        emit(format!("{} {state}.\n", member.name()).as_bytes());
    }
}

fn order(settings: &Settings, survivor: &Page, order: &str) -> Result<(), Unconfirmed> {
    let path = format!("{PAGE}?cluster={}&member={}&{order}", survivor.cluster_id, survivor.member_id);
    match block_on(probe::request(settings, &survivor.url, "POST", &path)).map_err(Unconfirmed::Lost)? {
        (200, _) => Ok(()),
        (403, _) => Err(Unconfirmed::NeedsRoot),
        (0 | 502 | 504, _) => Err(Unconfirmed::Lost("its answer has not arrived".to_owned())),
        (status, body) => {
            let json: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
            let text = probe::excerpt(json["error"].as_str().unwrap_or(&body));
            Err(Unconfirmed::Refused(format!("HTTP status {status} with {text}")))
        }
    }
}
