//! Sorts the members by history, chooses the history that is kept, and counts its voters.

use lockstep_core::member::repair::Obstacle;
use lockstep_host::report::Listed;

use super::facts::{Cluster, Member, distinct};

/// The members of one history; never empty.
pub(super) struct Side<'a>(pub Vec<&'a Member>);

pub(super) struct View<'a> {
    pub cluster: &'a Cluster,
    /// The history that is kept, and the members whose files show none.
    pub kept: Side<'a>,
    /// Other histories at the same URLs.
    pub rivals: Vec<Side<'a>>,
    /// Members of clusters that have nothing to do with the first one. No step touches them.
    pub unrelated: Vec<&'a Member>,
    /// The member that knows most: the leader, if it has answered. Commands for the whole cluster go there.
    pub best: &'a Member,
}

impl<'a> Side<'a> {
    pub(super) fn best(&self) -> &'a Member {
        let best = self.0.iter().max_by_key(|member| {
            let status = &member.status;
            let knows = (!status.members.is_empty(), status.leader_id.is_some(), member.runs());
            (knows, status.raft_term, member.leads(), status.commit_index, member.page.last_index)
        });
        best.expect("a side has a member")
    }

    pub(super) fn names(&self) -> String {
        Vec::from_iter(self.0.iter().map(|member| member.name())).join(", ")
    }

    pub(super) fn revision(&self) -> i64 {
        self.0.iter().map(|member| member.revision()).max().unwrap_or(0)
    }

    pub(super) fn began(&self) -> &str {
        &self.best().status.facts.history_began
    }

    /// What this side has, such as `a, b (began empty, revision 7, has a quorum)`.
    pub(super) fn describe(&self) -> String {
        let began = match self.began() {
            "empty" => "began empty, ",
            "restored" => "restored, ",
            "recovered" => "recovered, ",
            _ => "",
        };
        let quorum = if self.serves() { "has a quorum" } else { "no quorum" };
        let unapplied = match self.best().unapplied() {
            0 => String::new(),
            count => format!("unapplied entries: {count}, "),
        };
        format!("{} ({began}revision {}, {unapplied}{quorum})", self.names(), self.revision())
    }

    /// Members remember a dead leader for an election timeout, so the voters are counted, too.
    pub(super) fn serves(&self) -> bool {
        let voters = Vec::from_iter(self.best().status.members.iter().filter(|listed| listed.votes()));
        // An etcd does not tell whom it reaches.
        let running = voters.iter().filter(|listed| self.runs(listed) || listed.is_reachable.is_none()).count();
        self.0.iter().any(|member| member.status.leader_id.is_some())
            && (voters.is_empty() || 2 * running > voters.len())
    }

    /// Whether the member has answered, or a peer is connected to it.
    fn runs(&self, listed: &Listed) -> bool {
        let mut known = self.0.iter().flat_map(|member| &member.status.members);
        self.0.iter().any(|member| member.runs() && member.status.member_id == listed.id)
            || known.any(|seen| seen.id == listed.id && seen.is_reachable == Some(true))
    }

    /// Whether these members may have been emptied or rolled back, while `other` has their former data.
    fn is_usurper_of(&self, other: &Side) -> bool {
        let has_served = other.0.iter().any(|member| !member.history().is_pending());
        // The store of a member that has not booted may be far behind its log, or unreadable.
        let has_more = |it: &&Member| it.reach() > self.revision() || !it.runs() && it.last().1 > self.best().last().1;
        let can_serve = other.serves() || other.best().status.members.len() == 1;
        let is_outvoted = can_serve && other.size() < self.size();
        (self.began() == "empty" || other.best().waits_as(Obstacle::Diverged) && !other.may_be_mixed())
            && has_served
            && other.0.iter().any(has_more)
            && !is_outvoted
    }

    /// Whether an operator has made this cluster of a replica of `other`.
    fn has_taken_over_from(&self, other: &Side) -> bool {
        let mut replicas = other.0.iter().flat_map(|member| &member.status.members).filter(|it| it.is_replica);
        self.serves()
            && self.best().history().succeeds(other.best().history())
            && replicas.any(|replica| self.0.iter().any(|member| member.status.member_id == replica.id))
    }

    /// A replica notices a difference only after it has caught up.
    pub(super) fn may_be_mixed(&self) -> bool {
        self.best().waits_as(Obstacle::Diverged) && self.best().is_replica()
    }

    /// Without its replicas.
    fn size(&self) -> usize {
        self.0.iter().filter(|member| !member.is_replica()).count()
    }

    fn is_related_to(&self, other: &Side) -> bool {
        let lists = |one: &Member, other: &Member| {
            one.status.members.iter().any(|listed| listed.id != one.status.member_id && other.is_in_place_of(listed))
                || one.initial_members().iter().any(|named| named.name != one.name() && other.is_in_place_of(named))
        };
        self.0.iter().any(|a| other.0.iter().any(|b| lists(a, b) || lists(b, a)))
    }
}

impl<'a> View<'a> {
    /// `None` without members.
    pub(super) fn of(cluster: &'a Cluster) -> Option<View<'a>> {
        View::choose(cluster, |_| false)
    }

    /// The view that keeps a serving history, if this one gives it up.
    pub(super) fn of_serving_rival(&self) -> Option<View<'a>> {
        View::choose(self.cluster, |side| side.serves()).filter(|other| other.serves() && !self.serves())
    }

    /// The view that keeps a restore which has not reached a quorum, if this one gives it up.
    pub(super) fn of_unfinished_restore(&self) -> Option<View<'a>> {
        let is_unfinished = |side: &Side| side.began() == "restored" && side.best().history().is_pending();
        View::choose(self.cluster, is_unfinished)
            .filter(|other| is_unfinished(&other.kept) && !is_unfinished(&self.kept))
    }

    fn choose(cluster: &'a Cluster, is_preferred: fn(&Side) -> bool) -> Option<View<'a>> {
        let (mut blank, with_data): (Vec<&Member>, Vec<&Member>) = cluster.members.iter().partition(|it| it.is_blank());
        let mut sides: Vec<Side> = Vec::new();
        for member in with_data {
            match sides.iter_mut().find(|side| side.0.iter().all(|other| other.may_share_history_with(member))) {
                Some(side) => side.0.push(member),
                None => sides.push(Side(vec![member])),
            }
        }
        let first = if sides.is_empty() { Side(vec![blank.pop()?]) } else { sides.remove(0) };
        let (mut rivals, unrelated): (Vec<Side>, Vec<Side>) =
            sides.into_iter().partition(|it| it.is_related_to(&first));
        rivals.push(first);
        let rank = |side: &Side| {
            let is_usurper = rivals.iter().any(|other| !std::ptr::eq(side, other) && side.is_usurper_of(other));
            let has_taken_over = rivals.iter().any(|other| side.has_taken_over_from(other));
            (is_preferred(side), has_taken_over, !is_usurper, side.serves(), side.size(), side.revision())
        };
        let kept = (0..rivals.len()).max_by_key(|at| rank(&rivals[*at]))?;
        let mut kept = rivals.remove(kept);
        kept.0.extend(blank);
        kept.0.sort_by(|a, b| a.name().cmp(b.name()));
        let unrelated = unrelated.into_iter().flat_map(|side| side.0).collect();
        Some(View { cluster, best: kept.best(), kept, rivals, unrelated })
    }

    pub(super) fn serves(&self) -> bool {
        self.kept.serves()
    }

    /// The given endpoints, and one for each further member.
    pub(super) fn endpoints(&self) -> Vec<String> {
        let answered = self.all().map(|member| &member.endpoint);
        let unasked = self.listed().iter().filter(|listed| self.member(&listed.id).is_none());
        distinct(self.cluster.given.iter().chain(answered).chain(unasked.filter_map(|it| it.client_urls.first())))
    }

    /// The members of all histories.
    pub(super) fn all(&self) -> impl Iterator<Item = &'a Member> {
        [&self.kept].into_iter().chain(&self.rivals).flat_map(|side| &side.0).copied()
    }

    /// The members of the kept history that have booted.
    pub(super) fn running(&self) -> impl Iterator<Item = &'a Member> {
        self.kept.0.iter().copied().filter(|member| member.runs())
    }

    pub(super) fn member(&self, id: &str) -> Option<&'a Member> {
        self.running().find(|member| member.status.member_id == id)
    }

    pub(super) fn listed(&self) -> &'a [Listed] {
        &self.best.status.members
    }

    /// The entry whose place a member of any history has.
    pub(super) fn entry_of(&self, member: &Member) -> Option<&'a Listed> {
        self.listed().iter().find(|listed| member.is_in_place_of(listed))
    }

    pub(super) fn rival_of(&self, member: &Member) -> Option<&Side<'a>> {
        self.rivals.iter().find(|side| side.0.iter().any(|other| std::ptr::eq(*other, member)))
    }

    /// Whether the member is of a site from which a replica has taken over.
    pub(super) fn is_of_former_site(&self, member: &Member) -> bool {
        self.rival_of(member).is_some_and(|side| self.kept.has_taken_over_from(side))
    }

    /// The entries in whose place nothing has answered.
    pub(super) fn absent(&self) -> impl Iterator<Item = &'a Listed> {
        self.listed().iter().filter(|listed| !self.all().any(|member| member.is_in_place_of(listed)))
    }

    pub(super) fn runs(&self, listed: &Listed) -> bool {
        self.kept.runs(listed)
    }

    /// Whether peers refuse the process in this place because of its history.
    pub(super) fn is_refused(&self, listed: &Listed) -> bool {
        self.running().any(|member| member.refuses(&listed.id))
    }

    /// Whether a quorum knows that this member's ID is not in the cluster.
    pub(super) fn is_removed(&self, member: &Member) -> bool {
        let is_unlisted = self.listed().iter().all(|listed| listed.id != member.status.member_id);
        self.serves() && !self.listed().is_empty() && is_unlisted && member.status.leader_id.is_none()
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &'a Listed> {
        self.listed().iter().filter(|listed| listed.votes())
    }

    pub(super) fn votes(&self, member: &Member) -> bool {
        self.voters().any(|listed| listed.id == member.status.member_id)
    }

    pub(super) fn is_replica(&self, id: &str) -> bool {
        let mut known = self.kept.0.iter().flat_map(|member| &member.status.members);
        known.any(|seen| seen.id == id && seen.is_replica) && self.voters().all(|voter| voter.id != id)
    }

    /// Without the replicas.
    pub(super) fn learners(&self) -> impl Iterator<Item = &'a Listed> {
        self.listed().iter().filter(|listed| !listed.votes() && !self.is_replica(&listed.id))
    }

    /// The voters, and the learners that may become voters.
    pub(super) fn size(&self) -> usize {
        self.voters().count() + self.learners().count()
    }

    /// Whether the entry counts against `--max-learners`.
    pub(super) fn takes_learner_place(&self, listed: &Listed) -> bool {
        !listed.votes() && (!listed.is_replica || self.running().any(Member::is_etcd))
    }

    /// The area of a finding about the presence of these members, or the links between them.
    pub(super) fn area(&self, ids: &[&str]) -> &'static str {
        if ids.iter().any(|id| self.is_replica(id)) { "replicas" } else { "quorum" }
    }

    pub(super) fn running_voters(&self) -> usize {
        self.voters().filter(|listed| self.runs(listed)).count()
    }

    pub(super) fn needed(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether its data is not the majority's. A difference between the voters' hashes overrules the alarm `CORRUPT`,
    /// which a leader with wrong data raises against sound members.
    pub(super) fn differs(&self, member: &Member) -> bool {
        let mut alarms = self.running().flat_map(Member::alarms);
        let is_different =
            |it: &Member| self.cluster.data.different.iter().any(|(endpoint, _)| *endpoint == it.endpoint);
        let is_overruled = self.all().any(|it| !it.is_replica() && is_different(it));
        is_different(member)
            || !is_overruled
                && alarms.any(|alarm| alarm.alarm == "CORRUPT" && alarm.member_id == member.status.member_id)
    }

    /// Whether the member can stay in the kept history with the files that it has.
    pub(super) fn is_sound(&self, member: &Member) -> bool {
        member.is_intact() && self.rival_of(member).is_none() && !self.differs(member) && !self.is_removed(member)
    }

    pub(super) fn sound_voters(&self) -> impl Iterator<Item = &'a Member> {
        self.running().filter(|member| self.votes(member) && self.is_sound(member))
    }

    /// The learners whose votes are missing. Beside an odd number of voters, at least three, one learner is a standby.
    pub(super) fn due_learners(&self) -> impl Iterator<Item = &'a Listed> {
        let (voters, size) = (self.voters().count(), self.size());
        let is_short = voters < 3 || size.saturating_sub(1) / 2 > (voters - 1) / 2;
        self.learners().filter(move |_| is_short)
    }

    /// The names and peer URLs of those in `--initial-cluster` that are no members.
    pub(super) fn former_members(&self) -> Vec<Listed> {
        let mut former = self.running().map(Member::initial_members).max_by_key(Vec::len).unwrap_or_default();
        former.retain(|one| !self.listed().iter().any(|it| it.name == one.name || it.has_peer_url(&one.peer_urls)));
        former
    }

    /// Whether members must be added: two survive no failure, and a recovery leaves one of several.
    pub(super) fn is_too_small(&self) -> bool {
        let is_remnant =
            self.kept.began() == "recovered" || self.kept.began() == "restored" && self.former_members().len() > 1;
        // An etcd tells neither its history nor its flags.
        let is_remnant = is_remnant || self.best.is_etcd() && self.stray_endpoints().next().is_some();
        self.size() == 2 && self.voters().count() == 2 || self.size() == 1 && is_remnant
    }

    /// The given endpoints that have not answered, and belong to no absent member; each with its error.
    pub(super) fn stray_endpoints(&self) -> impl Iterator<Item = &'a (String, String)> {
        let is_stray = |url: &String| self.cluster.given.contains(url) && !self.absent().any(|it| it.is_at(url));
        self.cluster.silent.iter().filter(move |(endpoint, _)| is_stray(endpoint))
    }
}
