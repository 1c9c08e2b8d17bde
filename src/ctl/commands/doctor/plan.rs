//! Chooses the one next step for a cluster that lacks members, a quorum or a common history.
//!
//! The order is that of the loss. A silent member may have the newest writes, so it is started before anything is given
//! up. While a sound quorum exists, other members are replaced one at a time. Without one, the newest copy becomes a
//! new cluster, which later steps grow again.

use lockstep_core::member::life_cycle::{Candidate, best_copy};
use lockstep_core::member::membership;
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::repair::rejoin::{Blocker, is_to_be_promoted};
use lockstep_host::report::Listed;

use super::facts::Member;
use super::finding::{Kind, Loss, Next, Shell, Step, When};
use super::steps::Steps;
use super::view::View;

const WAIT: &str = "Wait, and do not restart it. Its log shows the progress";
const COMPACTED: &str = "Earlier revisions of the keys, so watchers must read again.";
const FORMER_SITE: &str = ", unless a replica took over from its site, which returns by `member add --replica`";
/// The free space with which a member replaces a damaged segment.
const LOG_REPAIR_BYTES: u64 = 256 << 20;

struct Planner<'a> {
    view: &'a View<'a>,
    steps: Steps<'a>,
    if_it_exits: String,
}

/// `None` if no member needs to be started, replaced or added. A stopped member comes first: it was asked about.
pub(super) fn next(view: &View, shell: &Shell, now_s: u64) -> Option<Next> {
    let serving = view.of_serving_rival();
    let serving = serving.map(|other| (format!("If the data of {} was given up on purpose", view.kept.names()), other));
    let restored = view.of_unfinished_restore();
    let restored = restored.map(|other| (format!("To finish the restore of {} instead", other.kept.names()), other));
    let instead =
        serving.or(restored).and_then(|(condition, other)| Some((condition, keeping(&other, shell, now_s, None)?)));
    keeping(view, shell, now_s, instead)
}

/// The step that keeps the history of `view`. `instead` is a condition, and the step that keeps another history.
fn keeping(view: &View, shell: &Shell, now_s: u64, instead: Option<(String, Next)>) -> Option<Next> {
    let planner =
        Planner { view, steps: Steps { view, shell, now_s }, if_it_exits: shell.if_it_exits(&view.endpoints()) };
    if let Some(restart) = planner.restart_on_other_files() {
        return Some(restart);
    }
    let unsound = view.all().filter(|member| !view.is_sound(member));
    let faulty = unsound.min_by_key(|member| {
        (!member.is_stopped, member.is_replica(), member.status.leader_id.is_some(), member.leads())
    });
    if let Some(stopped) = view.all().find(|member| member.is_stopped && member.is_intact())
        && (view.is_sound(stopped) || !view.serves())
    {
        let summary = format!("Start {}: its files are intact", stopped.name());
        return Some(Next::new(summary, vec![Step::start(stopped.name(), Vec::new())]));
    }
    let next = if view.serves() { planner.with_quorum(faulty)? } else { planner.without_quorum() };
    let misses_log = |it: &&Member| it.page.waiting.as_ref().is_some_and(|waiting| waiting.is_log_missing);
    if let Some(member) = view.all().find(misses_log).filter(|_| !view.serves()) {
        return Some(find_log(member.name(), next));
    }
    if let Some((condition, other)) = instead.filter(|_| next.otherwise.is_none()) {
        return Some(next.or(When::Unwanted, &condition, other));
    }
    Some(match faulty.and_then(|faulty| planner.self_repair(faulty)) {
        Some(repair) => repair.or(When::Lasts, "If that does not help", next),
        None => next,
    })
}

/// A missing log may only be on a disk that is not mounted.
pub(super) fn find_log(member: &str, otherwise: Next) -> Next {
    let step = Step::new(Kind::Manual, "Mount the disk of its log, or correct --wal-dir, and start the member again");
    Next::new("Find its log".to_owned(), vec![step.on(member)]).or(When::Lasts, "If the log is lost", otherwise)
}

impl Planner<'_> {
    /// A late mount or a restore has put files there that nobody has examined, so they are never moved aside.
    fn restart_on_other_files(&self) -> Option<Next> {
        let members = Vec::from_iter(self.view.all().filter(|member| member.status.facts.are_files_replaced));
        let newest = members.iter().max_by_key(|member| member.revision())?;
        let only_at = Vec::from_iter(members.iter().map(|member| member.name().to_owned()));
        let (names, revision) = (only_at.join(", "), newest.revision());
        let restart = |saved: Option<&Member>| {
            let mut loss = Loss { only_at: only_at.clone(), ..Loss::default() };
            let kept = if saved.is_some() { " The snapshot keeps it." } else { "" };
            loss.add(&format!("What only the running {names} can read (revision {revision}).{kept}"));
            let summary = format!("Restart {names} on the files that are now in place");
            Next::new(summary, self.steps.restart(&members, saved)).losing(loss)
        };
        let mut loss = Loss::default();
        loss.add(&format!("Whatever only those files have; they are kept. {COMPACTED}"));
        let rescue =
            Next::new(format!("Make a new cluster of the running {}", newest.name()), self.steps.rescue(newest));
        let unsaved = match self.view.sound_voters().next() {
            Some(_) => restart(None),
            None => restart(None).or(When::Unwanted, "Instead, if those files are an older copy", rescue.losing(loss)),
        };
        Some(match newest.refuses_calls {
            true => unsaved,
            false => restart(Some(newest)).or(When::Lasts, "If no snapshot can be saved", unsaved),
        })
    }

    /// The repairs that a member makes itself. A replacement by hand would interrupt them.
    fn self_repair(&self, faulty: &Member) -> Option<Next> {
        let (view, name, status) = (self.view, faulty.name(), &faulty.status);
        let has_space = status.facts.log_disk_free_bytes.is_some_and(|free| free >= LOG_REPAIR_BYTES);
        let is_store_sound = !faulty.is_damaged() && status.facts.files_lost.is_none();
        if status.facts.store_damage.is_some() && is_store_sound && !faulty.refuses_calls {
            return Some(Next::new(format!("Rewrite the store of {name} from its cache"), self.steps.rewrite(faulty)));
        }
        if status.facts.log_damage.is_some()
            && status.facts.settings.auto_repair
            && status.leader_id.is_some()
            && is_store_sound
            && has_space
        {
            let wait = Step::new(Kind::Wait, "Wait for some seconds, and do not restart it");
            return Some(Next::new(format!("Let {name} release the damaged part of its log"), vec![wait]));
        }
        let sponsors = |peer: &Member| peer.settings().auto_rejoin && peer.status.facts.repairs_refused.is_none();
        let is_wanted = faulty.is_empty() || view.rival_of(faulty).is_none() && view.entry_of(faulty).is_some();
        if status.facts.settings.auto_rejoin
            && !faulty.runs()
            && is_wanted
            && view.serves()
            && view.sound_voters().any(sponsors)
        {
            let wait = Next::new(format!("Let {name} repair itself"), vec![Step::new(Kind::Wait, WAIT)]);
            return Some(self.free_learner_place(faulty).unwrap_or(wait));
        }
        let helps = |peer: &Member| peer.settings().auto_repair && peer.status.facts.repairs_refused.is_none();
        let is_of_store =
            faulty.page.waiting.as_ref().map_or(faulty.is_damaged(), |waiting| waiting.kind == Obstacle::Store);
        let belongs = view.rival_of(faulty).is_none() && !view.is_removed(faulty) && status.facts.log_damage.is_none();
        if !(is_of_store && belongs && status.facts.settings.auto_repair && view.sound_voters().any(helps)) {
            return None;
        }
        let step = match faulty.is_stopped {
            true => Step::start(name, vec!["--auto-repair=true".to_owned()]),
            false => Step::new(Kind::Wait, WAIT),
        };
        Some(Next::new(format!("Let {name} fetch its data from a peer"), vec![step]))
    }

    /// `None` unless a learner that will not ask for a vote keeps the faulty member from rejoining.
    fn free_learner_place(&self, faulty: &Member) -> Option<Next> {
        faulty.blocked_at(Blocker::LearnerLimit).first()?;
        let is_rejoining = |it: &Listed| self.has_rejoined(it) && self.view.runs(it);
        let learner = self.view.learners().find(|it| !faulty.is_in_place_of(it) && !is_rejoining(it))?;
        let remove = Step { kind: Kind::Manual, ..self.steps.remove(learner) };
        let remove = remove.noting("If it is needed, promote it instead, or raise --max-learners");
        let summary = format!("Free the place of the learner {}, so that {} can rejoin", learner.name(), faulty.name());
        Some(Next::new(summary, vec![remove]))
    }

    /// Whether `--auto-rejoin` has added this learner in the place of a voter.
    fn has_rejoined(&self, learner: &Listed) -> bool {
        let number = |hex: &str| u64::from_str_radix(hex, 16).unwrap_or(0);
        let (id, peer_urls) = (number(&learner.id), learner.peer_urls.clone());
        let entry = membership::Member { id, peer_urls, is_learner: true, ..Default::default() };
        is_to_be_promoted(number(&self.view.best.status.cluster_id), &entry)
    }

    fn with_quorum(&self, faulty: Option<&Member>) -> Option<Next> {
        let view = self.view;
        // A learner may hold the place that the next replacement needs.
        let is_ready = |listed: &&Listed| view.member(&listed.id).is_some_and(|member| view.is_sound(member));
        if let Some(learner) = view.due_learners().find(is_ready) {
            return Some(self.promote(learner));
        }
        // Silent replicas delay no step for the voters.
        let (replicas, mut silent): (Vec<_>, Vec<_>) =
            self.silent().into_iter().partition(|it| view.is_replica(&it.id));
        if silent.is_empty() && faulty.is_none() && !view.is_too_small() {
            silent = replicas;
        }
        match (faulty, silent.first()) {
            (Some(faulty), first) if first.is_none() || !faulty.runs() => Some(self.replace(faulty)),
            (_, Some(first)) => Some(self.start(&silent).or(When::Lost, &if_lost(&silent[..1]), self.give_up(first))),
            _ => self.grow(),
        }
    }

    fn promote(&self, learner: &Listed) -> Next {
        let name = learner.name();
        let promote = Next::new(format!("Give {name} its vote"), vec![self.steps.promote(&learner.id)]);
        let rejoins = self.view.member(&learner.id).is_some_and(|member| member.settings().auto_rejoin);
        if !(rejoins && self.has_rejoined(learner)) {
            return promote;
        }
        let wait = Next::new(format!("Let {name} catch up, and ask for its vote"), vec![Step::new(Kind::Wait, WAIT)]);
        wait.or(When::Lasts, "If that does not help", promote)
    }

    fn replace(&self, faulty: &Member) -> Next {
        let (view, name) = (self.view, faulty.name());
        if view.sound_voters().next().is_none() || !self.can_commit() {
            return self.unexamined().unwrap_or_else(|| self.new_cluster());
        }
        if view.entry_of(faulty).is_none() && faulty.peer_urls().is_empty() {
            let advice = "Repeat this with the member's --data-dir, --name and --initial-advertise-peer-urls";
            return Next::new("Tell which member this is".to_owned(), vec![Step::new(Kind::Manual, advice)]);
        }
        let summary = match view.entry_of(faulty) {
            None if view.is_of_former_site(faulty) => format!("Add {name} as a replica of the site that took over"),
            None => format!("Add {name} to the cluster again, unless it was removed on purpose"),
            Some(_) if faulty.is_empty() && !faulty.waits_as(Obstacle::Etcd) => {
                format!("Replace {name}, unless its disk is only not mounted")
            }
            Some(_) => format!("Replace {name} with a member that gets its data from the others"),
        };
        let mut loss = self.loss_of_rivals(|member| std::ptr::eq(member, faulty));
        // A cluster that has returned to an old copy does not list the members that were added later.
        let is_ahead =
            view.entry_of(faulty).is_none() && view.sound_voters().all(|it| faulty.revision() > it.revision());
        let has_lost_files = faulty.status.facts.files_lost.is_some();
        if view.rival_of(faulty).is_none() && (view.differs(faulty) || is_ahead || has_lost_files) {
            let kept = if has_lost_files { "The first step saves it" } else { "Its files are kept" };
            loss.add(&format!("Whatever only {name} has. {kept}."));
            loss.only_at.push(name.to_owned());
        }
        Next::new(summary, self.steps.replace(faulty)).losing(loss)
    }

    /// For a member whose machine is lost.
    fn give_up(&self, listed: &Listed) -> Next {
        let name = listed.name();
        if listed.name.is_empty() {
            return Next::new(format!("Remove {name}"), vec![self.steps.remove(listed)]);
        }
        Next::new(format!("Replace {name} on a new machine with its URLs"), self.steps.replace(&Member::lost(listed)))
    }

    fn grow(&self) -> Option<Next> {
        let view = self.view;
        let (former, stray) = (view.former_members(), view.stray_endpoints().next());
        if !view.is_too_small() && (former.is_empty() || stray.is_none()) {
            return None;
        }
        let Some(first) = former.first() else {
            let add = self.steps.ctl("member add NAME --learner --peer-urls URL");
            let add = Step { kind: Kind::Manual, ..Step::run("Add it, and start it with the printed settings", add) };
            return Some(Next::new("Add members, until there are three".to_owned(), vec![add]));
        };
        // Only one is started, because several former members could form a quorum of their own.
        let name = first.name();
        let start = Step::start(name, Vec::new());
        let start = start.noting(&self.if_it_exits).noting("If it runs, make sure that --endpoints has its client URL");
        // Only the files of the former site show a takeover.
        let unless = if view.kept.began() == "recovered" { FORMER_SITE } else { "" };
        let add = Next::new(format!("Add {name} on a new machine{unless}"), self.steps.replace(&Member::lost(first)));
        let summary = format!("Examine the former member {name}, in order to add it again");
        Some(Next::new(summary, vec![start]).or(When::Lost, &if_lost(&[first]), add))
    }

    fn without_quorum(&self) -> Next {
        let (view, silent) = (self.view, self.silent());
        if self.can_commit() {
            let advice = "Check that the members reach each other's peer URLs, and accept their certificates";
            let links = Next::new("Repair the links".to_owned(), vec![Step::new(Kind::Manual, advice)]);
            let wait = Next::new("Let the voters elect a leader".to_owned(), vec![Step::new(Kind::Wait, "Wait")]);
            return wait.or(When::Lasts, "If there is none after some seconds", links);
        }
        if let Some(examine) = self.unexamined() {
            return examine;
        }
        if silent.is_empty() {
            // A member that has just begun to wait is still reading its files.
            let is_reading = |it: &&Member| !it.is_stopped && !it.runs() && !it.is_empty() && it.page.last_index == 0;
            let Some(name) = view.all().find(is_reading).map(Member::name) else { return self.new_cluster() };
            let wait =
                Next::new(format!("Let {name} find out how far its files go"), vec![Step::new(Kind::Wait, "Wait")]);
            return wait.or(When::Lasts, "If it shows no position after some minutes", self.new_cluster());
        }
        let mut next = self.start(&silent);
        // A waiting member tells its position, so the copies can be compared if the others cannot start either. An
        // empty member must not be started alone: it might bootstrap a cluster.
        let can_wait = |member: &&Member| member.is_stopped && (!member.is_empty() || view.running().next().is_some());
        let exits = |member: &Member| {
            [Obstacle::Removed, Obstacle::Diverged, Obstacle::Clone, Obstacle::Etcd]
                .iter()
                .any(|it| member.waits_as(*it))
                || member.is_fresh_restore && (member.waits_as(Obstacle::Store) || member.waits_as(Obstacle::Log))
        };
        if let Some(stopped) = view.all().filter(|member| !exits(member)).find(can_wait) {
            let start = Step::start(stopped.name(), vec!["--auto-rejoin=true".to_owned()]);
            next.steps.insert(0, start.noting("It waits for a quorum, and tells how far its files go"));
        }
        next.or(When::Lost, &if_lost(&silent), self.new_cluster())
    }

    /// A member whose files are gone acknowledges nothing.
    fn can_commit(&self) -> bool {
        let view = self.view;
        let mute =
            view.running().filter(|member| view.votes(member) && member.status.facts.files_lost.is_some()).count();
        view.running_voters() >= view.needed() + mute
    }

    /// A member that runs out of this machine's reach may have the newest data.
    fn unexamined(&self) -> Option<Next> {
        let name = self.view.absent().find(|listed| self.view.runs(listed))?.name();
        let step = Step::new(Kind::Manual, "Repeat this with a client URL that reaches it in --endpoints");
        Some(Next::new(format!("Examine {name}, which runs"), vec![step]))
    }

    fn new_cluster(&self) -> Next {
        let view = self.view;
        let copies = || view.kept.0.iter().copied().filter(|member| !member.is_empty());
        let is_usable = |member: &&Member| member.runs() && view.is_sound(member) && !member.page.is_leaving;
        let sound = best_copy(copies().filter(is_usable), |member| Candidate {
            last: member.last(),
            is_learner: !view.votes(member),
            ..Candidate::default()
        });
        // A damaged log may not show its last term.
        let is_ahead = |member: &&Member| {
            let has_more = |sound: &Member| match member.page.last_term {
                0 => member.page.last_index > sound.page.last_index,
                _ => member.last() > sound.last(),
            };
            sound.is_none_or(|sound| has_more(sound) || member.revision() > sound.reach())
        };
        let damaged = copies().filter(|member| !is_usable(member)).filter(is_ahead);
        let damaged = damaged.max_by_key(|member| (member.last(), member.revision()));
        let Some(source) = damaged.or(sound) else {
            return self.steps.restore(view.all().find(|member| member.is_stopped).unwrap_or(view.best));
        };
        let (name, mut loss) = (source.name(), self.loss_of_rivals(|_| true));
        // An acknowledged write is at a majority, so it is at the source unless a majority cannot show its log.
        let shows_log = |member: &Member| {
            let may_lack_end =
                member.waits_as(Obstacle::OldCopy) || member.waits_as(Obstacle::Log) || member.aside.is_some();
            member.page.last_index > 0 && !may_lack_end && member.status.facts.log_damage.is_none()
        };
        let is_known = |member: &Member| shows_log(member) || is_usable(&member) && std::ptr::eq(member, source);
        let is_unknown = |listed: &&Listed| !copies().any(|it| it.is_in_place_of(listed) && is_known(it));
        let unknown = Vec::from_iter(view.voters().filter(is_unknown).map(Listed::name));
        if unknown.len() >= view.needed() || view.listed().is_empty() {
            let revision = source.revision();
            let others = if unknown.is_empty() { "other members".to_owned() } else { unknown.join(", ") };
            loss.add(&format!(
                "Writes after revision {revision} that only {others} had, unless a log still shows them."
            ));
            loss.after_revision = Some(revision);
            if view.all().any(Member::is_empty) {
                loss.add("IF A VOLUME IS ONLY NOT MOUNTED, mount it and restart its member instead.");
            }
        }
        if source.status.facts.files_lost.is_some()
            || source.status.facts.store_damage.is_some() && !source.is_damaged()
        {
            // Of its log, a snapshot has only what is applied.
            let source = view.running().filter(|it| !it.is_damaged()).max_by_key(|it| it.revision()).unwrap_or(source);
            let summary = format!("Save the data of {} while it runs, and make a new cluster of it", source.name());
            loss.add(COMPACTED);
            return Next::new(summary, self.steps.rescue(source)).losing(loss);
        }
        if damaged.is_some() {
            loss.add(&format!("What is unreadable in the files of {name}, which salvage lists."));
            loss.is_unreadable = true;
            if let Some(sound) = sound {
                loss.add(&format!("{} keeps an older, intact copy ({}).", sound.name(), sound.position()));
            }
        }
        loss.add(COMPACTED);
        let how = if damaged.is_some() { "Salvage a new cluster from" } else { "Make a new cluster of" };
        let among = if view.rivals.is_empty() { "" } else { " of its history" };
        let summary = format!("{how} {name}, which has the newest data{among} ({})", source.position());
        let steps =
            if damaged.is_some() { self.steps.salvage(source, sound, false) } else { self.steps.recover(source) };
        let next = Next::new(summary, steps).losing(loss.clone());
        if !(source.is_damaged()
            || source.waits_as(Obstacle::Store)
            || source.waits_as(Obstacle::Log) && source.revision() == 0)
        {
            return next;
        }
        loss.add("AUTHENTICATION, if it was on: start the member with --root-password-file to turn it on again.");
        let open = Next::new("Salvage without authentication".to_owned(), self.steps.salvage(source, None, true));
        let mut open = open.losing(loss);
        if source.revision() == 0 {
            open =
                open.or(When::Lasts, "If salvage asks for --bump-revision, little is left", self.steps.restore(source));
        }
        next.or(When::Lasts, "If salvage asks for --allow-auth-off", open)
    }

    /// What is lost with the histories of those members that are given up.
    fn loss_of_rivals(&self, is_given_up: impl Fn(&Member) -> bool) -> Loss {
        let mut loss = Loss::default();
        for side in self.view.rivals.iter().filter(|side| side.0.iter().any(|member| is_given_up(member))) {
            let (theirs, ours, names) = (side.describe(), self.view.kept.describe(), side.names());
            let has_files = side.0.iter().all(|member| member.status.facts.files_lost.is_none());
            let kept = if has_files { "the files are kept" } else { "the steps save it" };
            loss.add(&format!("Whatever only {theirs} has; {kept}. The history of {ours} goes on."));
            if side.serves() {
                loss.add(&format!("THIS GIVES UP A CLUSTER THAT SERVES CLIENTS: {names}."));
            }
            if let began @ ("restored" | "recovered") = side.began() {
                let what = if began == "restored" { "RESTORE" } else { "RECOVERY" };
                loss.add(&format!("THIS UNDOES THE {what} OF {names}."));
            }
            let source = if side.began() == "restored" { "the same file, or the directory" } else { "the directory" };
            let source = if has_files { source } else { "the saved data" };
            loss.add(&match side.may_be_mixed() {
                true => format!(
                    "{names} may have applied later writes of the voters on top of its own. Restore its directory into \
                     a separate cluster, and copy the keys that you need."
                ),
                false => format!("To keep that history instead, restore all members from {source} of {names}."),
            });
            loss.only_at.extend(side.0.iter().map(|member| member.name().to_owned()));
        }
        loss
    }

    fn silent(&self) -> Vec<&Listed> {
        let mut silent = Vec::from_iter(self.view.absent().filter(|listed| !self.view.runs(listed)));
        silent.sort_by_key(|listed| (!listed.name.is_empty(), listed.name()));
        silent
    }

    fn start(&self, silent: &[&Listed]) -> Next {
        let start = |listed: &&Listed| {
            let step = match listed.peer_urls.first().filter(|_| listed.name.is_empty()) {
                Some(url) => Step::start(url, Vec::new()).noting("It needs the settings that `member add` has printed"),
                None => Step::start(listed.name(), Vec::new()),
            };
            match listed.client_urls.is_empty() || self.view.is_refused(listed) {
                true => {
                    step.noting(&self.if_it_exits).noting("If it runs, make sure that --endpoints has its client URL")
                }
                false => step.noting(&self.if_it_exits).noting("If it hangs, kill it first"),
            }
        };
        Next::new(format!("Start {}", names(silent)), silent.iter().map(start).collect())
    }
}

fn if_lost(members: &[&Listed]) -> String {
    format!("Only if {} {} lost for good", names(members), if members.len() == 1 { "is" } else { "are" })
}

fn names(members: &[&Listed]) -> String {
    Vec::from_iter(members.iter().map(|listed| listed.name())).join(", ")
}
