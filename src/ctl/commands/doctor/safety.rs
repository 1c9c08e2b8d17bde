//! Judges whether a cluster has one history, equal data, and the voters that its size promises. The cures of these
//! findings depend on each other, so [`plan`](super::plan) chooses one for all of them.

use lockstep_core::member::repair::Obstacle;
use lockstep_host::report::Listed;

use super::facts::Member;
use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{Findings, Kind, RENEW, Shell, Step, quoted};
use super::view::{Side, View};
use crate::survey::Silence;

pub(super) fn judge(view: &View, shell: &Shell, found: &mut Findings) {
    for Member { endpoint, status, .. } in &view.unrelated {
        let text = format!("{endpoint} belongs to cluster {}, not to this one.", status.cluster_id);
        let list = shell.at(endpoint, "member list");
        found.add(Critical, "quorum", "", &text).cure("Correct the endpoints, or stop the other cluster", list);
    }
    for (endpoint, why) in view.cluster.expired() {
        let name = view.listed().iter().find(|listed| listed.is_at(endpoint)).map_or(&**endpoint, Listed::name);
        let finding = found.add(Critical, "certificates", name, &format!("Its certificate has expired: {why}."));
        finding.cure(RENEW, "lockstepctl pki renew FILE".to_owned());
    }
    histories(view, found);
    quorum(view, shell, found);
    view.all().for_each(|member| damage(view, member, found));
    absent(view, shell, found);
    unlisted_strangers(view, found);
    voters(view, found);
    replicas(view, found);
    for member in view.running().filter(|member| member.settings().force_new_cluster && view.listed().len() > 1) {
        let (name, flags) = (member.name(), ["--force-new-cluster=false", "--force-new-cluster-bump-amount=0"]);
        let text =
            "It was started with --force-new-cluster. The flag is left over, and would be ignored in a real recovery.";
        let start = Step::start(name, flags.map(str::to_owned).into()).noting("Remove both from its configuration");
        found.add(Warning, "quorum", name, text).cure = vec![Step::new(Kind::Stop, "Stop the member").on(name), start];
    }
    comparison(view, found);
    for (endpoint, why) in view.stray_endpoints().filter(|(_, why)| Silence::of(why) != Silence::CertificateExpired) {
        let finding = found.plan(Warning, "access", "", &format!("{endpoint} does not answer: {why}."));
        let list = shell.at(&view.best.endpoint, "member list");
        finding.cure("Compare the endpoints with the members' client URLs", list);
    }
}

pub(super) fn histories(view: &View, found: &mut Findings) {
    if !view.rivals.is_empty() {
        let sides = Vec::from_iter([&view.kept].into_iter().chain(&view.rivals).map(Side::describe)).join("; ");
        let text = format!("The members have different histories, between which nothing is replicated: {sides}.");
        found.plan(Critical, "history", "", &text);
    }
}

fn quorum(view: &View, shell: &Shell, found: &mut Findings) {
    // A learner without a status page does not tell about the others.
    if view.listed().is_empty() && view.best.runs() {
        let (severity, area, leader) =
            if view.serves() { (Warning, "access", "") } else { (Critical, "quorum", "There is no leader. ") };
        let finding = found.add(severity, area, "", &format!("{leader}No answer lists the members."));
        finding.advise("Repeat this with the client URL of a voter in --endpoints");
        return found.skip("", "the quorum, and all other members", "no answer lists them");
    }
    if !view.serves() && view.rivals.iter().any(Side::serves) {
        return found.skip("", "reads and hashes", "the history with the most data has no leader");
    }
    if !view.serves() {
        let (running, voters, needed) = (view.running_voters(), view.voters().count(), view.needed());
        let mut text = "There is no leader, so writes and linearizable reads fail.".to_owned();
        text.extend((voters > 0).then(|| format!(" Voters running: {running} of {voters}; needed: {needed}.")));
        found.plan(Critical, "quorum", "", &text);
        return found.skip("", "reads and hashes", "there is no leader");
    }
    for member in view.running() {
        let failed_read = view.cluster.data.failed_reads.iter().find(|(endpoint, _)| *endpoint == member.endpoint);
        let text = match failed_read {
            _ if view.is_removed(member) => "It was removed from the cluster, and still runs.".to_owned(),
            Some((_, why)) => format!("It has a leader, but a read fails: {why}."),
            None if member.status.leader_id.is_none() => "It has no leader, although others have.".to_owned(),
            None => continue,
        };
        let id = &member.status.member_id;
        let severity = if view.is_replica(id) { Warning } else { Critical };
        let finding = found.plan(severity, view.area(&[id]), member.name(), &text);
        let list = shell.at(&view.best.endpoint, "member list");
        finding.cure("If that lasts, check that it reaches the peer URLs of the others", list);
        found.skip(member.name(), "its data", "it serves no read");
    }
}

fn damage(view: &View, member: &Member, found: &mut Findings) {
    let mut add = |text: &str| _ = found.plan(Critical, "damage", member.name(), text);
    if let Some(waiting) = &member.page.waiting {
        let what = match waiting.kind {
            Obstacle::Empty => "has no data",
            Obstacle::OldCopy => "has an old copy of its files",
            Obstacle::Log => "has a damaged log",
            Obstacle::Store => "has a damaged store",
            _ => "cannot use its files",
        };
        return add(&format!("It {what}, and waits ({}): {}.", member.position(), waiting.reason));
    }
    if member.is_damaged() {
        add("Its store is damaged, and requests that need the lost data fail. Its log names the keys.");
    }
    if let Some(why) = &member.status.facts.log_damage {
        add(&format!("Its write-ahead log is damaged, so it would not start again: {why}."));
    }
    if let Some(why) = member.status.facts.store_damage.as_ref().filter(|_| !member.is_damaged()) {
        add(&format!("It serves from its cache, but would not start again: {why}."));
    }
    if let Some(why) = &member.status.facts.files_lost {
        add(&match member.status.facts.are_files_replaced {
            true => format!("It refuses writes, because other files are in the place of its own: {why}."),
            false => {
                format!("It refuses writes, and a restart loses its data, unless its files are moved back: {why}.")
            }
        });
    }
    if let Some((_, evidence)) = view.cluster.data.different.iter().find(|(at, _)| *at == member.endpoint) {
        add(&format!("Its data differs from that of the others: {evidence}."));
    }
}

fn absent(view: &View, shell: &Shell, found: &mut Findings) {
    for listed in view.absent() {
        let name = listed.name();
        found.skip(name, "everything", "it has not answered");
        if view.is_refused(listed) {
            found.plan(Critical, "history", name, "Its peers refuse it, because it has another history.");
            continue;
        }
        let Some(url) = listed.client_urls.first() else {
            found.plan(Warning, view.area(&[&listed.id]), name, "It is listed, and has never started in this cluster.");
            continue;
        };
        let error = view.cluster.silent.iter().find(|(endpoint, _)| listed.is_at(endpoint));
        let why = error.map_or("its client URL leads to another member", |(_, why)| why.as_str());
        if Silence::of(why) == Silence::CertificateExpired {
            continue;
        }
        if view.runs(listed) {
            let text = format!("Its peers reach it, but it could not be examined at {url}: {why}.");
            let finding = found.add(Warning, "access", name, &text);
            finding.cure("Check its --advertise-client-urls and the network", shell.at(url, "doctor"));
            continue;
        }
        let is_last_spare = view.serves() && listed.votes() && view.running_voters() <= view.needed();
        let risk = if is_last_spare { " If one more voter fails, writes stop." } else { "" };
        let text = format!("It does not answer at {url}: {why}.{risk}");
        let finding = found.plan(Warning, view.area(&[&listed.id]), name, &text);
        if view.serves() {
            let replace = shell.at(&view.best.endpoint, &format!("member replace {}", quoted(&listed.id)));
            finding.advise("Start it").cure("If it is lost for good", replace);
        }
    }
}

/// Such a caller may have the data that these members lost before they began empty, or serve that of before a restore.
fn unlisted_strangers(view: &View, found: &mut Findings) {
    let known = Vec::from_iter(view.all().map(|it| &it.status.member_id).chain(view.listed().iter().map(|it| &it.id)));
    let mut ids = view.running().flat_map(|member| &member.status.facts.strangers).map(|stranger| &stranger.member_id);
    let Some(id) = ids.find(|id| !known.contains(id)) else { return };
    let finding = found.add(Warning, "history", id, "It is no member, has another history, and calls this cluster.");
    finding.advise("Repeat this with its client URL in --endpoints, too: it may have data that the cluster lacks");
}

fn voters(view: &View, found: &mut Findings) {
    let voters = view.voters().count();
    let survives = match voters.saturating_sub(1) / 2 {
        0 => "no failure".to_owned(),
        failures => format!("the failure of {failures}"),
    };
    for learner in view.learners().filter(|listed| view.member(&listed.id).is_some()) {
        let text = format!("It is a learner, and has no vote. Voters: {voters}; the cluster survives {survives}.");
        match view.due_learners().any(|due| due.id == learner.id) {
            true => found.plan(Warning, "quorum", learner.name(), &text),
            false => found.add(Info, "quorum", learner.name(), &text).advise("Keep it as a standby, or remove it"),
        };
        found.skip(learner.name(), "its hash, and a linearizable read", "a learner serves neither");
    }
    let former = view.former_members();
    let mut text = format!("Voters: {voters}; the cluster survives {survives}.");
    if !former.is_empty() {
        text += &format!(
            " --initial-cluster also names {}: correct it if that is outdated.",
            Vec::from_iter(former.iter().map(Listed::name)).join(", ")
        );
    }
    if view.is_too_small() {
        found.plan(Warning, "quorum", "", &text);
    } else if voters > 2 && voters.is_multiple_of(2) && voters == view.size() {
        found.add(Info, "quorum", "", &text).advise("With one more voter, it survives one more failure");
    }
}

fn replicas(view: &View, found: &mut Findings) {
    for member in view.running() {
        let (name, status) = (member.name(), &member.status);
        if status.facts.settings.replica && view.votes(member) {
            let text = "It is a voter, and still has --replica. If it has to rejoin, it returns without its vote.";
            found.add(Warning, "replicas", name, text).advise("Remove the flag from its configuration, and restart it");
        } else if view.is_replica(&status.member_id) {
            let lag = view.entry_of(member).into_iter().chain(member.own()).filter_map(|it| it.lag_entries).max();
            let text = match lag.filter(|lag| *lag > 0 || status.leader_id.is_some()) {
                Some(lag) => format!("It is a replica, {lag} log entries behind."),
                None => "It is a replica, and its lag is not known.".to_owned(),
            };
            found.add(Info, "replicas", name, &text).advise("It needs no vote");
            if !view.cluster.data.compared_replicas.contains(&member.endpoint) {
                found.skip(name, "its hash", "it and a sound voter have not answered for the same revisions");
            }
        }
    }
}

fn comparison(view: &View, found: &mut Findings) {
    let data = &view.cluster.data;
    if let Some(why) = &data.obstacle {
        let finding = found.add(Warning, "access", "", &format!("The members' data could not be compared: {why}."));
        finding
            .advise("Repeat this as a user with the role root, and for a large store with a longer --command-timeout");
        found.skip("", "hashes", why);
    } else if view.serves() && view.voters().count() > 1 && data.compared_at.is_none() && data.different.is_empty() {
        found.skip("", "hashes", "no two sound voters have answered for the same revisions, as during a compaction");
    }
}
