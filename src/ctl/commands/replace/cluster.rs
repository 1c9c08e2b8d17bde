//! What `member replace` and `member retain` verify about the members before they remove or promote one.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use lockstep_core::member::membership::DEFAULT_MAX_LEARNERS;
use lockstep_core::member::repair::precheck::{self, Addition, Condition};
use lockstep_core::member::repair::{Obstacle, with_doctor};
use lockstep_host::golang::quote;
use lockstep_host::report::Problem;
use lockstep_proto::etcdserverpb::{Member, StatusResponse};

use crate::client::{Client, Settings, block_on};
use crate::commands::replicas::Replicas;
use crate::commands::snapshot::failed;
use crate::progress::waiting;
use crate::survey::probe::{self, Answer, Link, Page, hex};
use crate::{Failure, say_error};

/// A disk with less free space counts as full.
const FULL_BYTES: u64 = 1 << 20;

/// The members, as a quorum has confirmed them.
pub(super) struct Cluster<'a> {
    settings: &'a Settings,
    id: u64,
    pub members: Vec<Member>,
}

/// Whether a member runs.
pub(super) enum Liveness {
    Answers,
    /// Only its peers reach it. The text says what this machine finds at its URLs.
    Connected(String),
    Unknown(String),
    Dead,
}

impl<'a> Cluster<'a> {
    pub(super) fn read(client: &'a Client) -> Result<Cluster<'a>, Failure> {
        let list = client.member_list(true)?;
        Ok(Cluster {
            settings: &client.settings,
            id: list.header.unwrap_or_default().cluster_id,
            members: list.members,
        })
    }

    pub(super) fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Asks all members, because an endpoint may be a proxy or an etcd.
    pub(super) fn replicas(&self) -> Result<Replicas, Failure> {
        let learners = self.members.iter().filter(|member| member.is_learner);
        let mut ids = Vec::from_iter(learners.map(|learner| learner.id));
        if ids.is_empty() {
            return Ok(Replicas::default());
        }
        let endpoints = &self.settings.endpoints;
        let urls = endpoints.iter().chain(self.members.iter().flat_map(|member| &member.client_ur_ls));
        let asking = join_all(urls.map(|url| probe::replicas(self.settings, url, self.id)));
        let answers = block_on(waiting("asking for the replicas", asking));
        let of_endpoints = || answers[..endpoints.len()].iter().flatten();
        if of_endpoints().next().is_none() {
            return Err(failed("no endpoint has told in time which learners are replicas: run the command again"));
        }
        ids.retain(|id| answers.iter().flatten().any(|told| told.ids.contains(id)));
        Ok(Replicas { ids, are_exempt: of_endpoints().all(|told| told.are_exempt) })
    }

    pub(super) fn liveness(&self, member: &Member) -> Liveness {
        let (mut found, mut is_unclear) = (Vec::new(), false);
        // An endpoint may reach the member where its own URLs do not.
        let further = self.settings.endpoints.iter().filter(|url| !member.client_ur_ls.contains(url));
        let urls: Vec<&String> = member.client_ur_ls.iter().chain(further).collect();
        let asking = join_all(urls.iter().map(|url| probe::ask(self.settings, url)));
        for (url, answer) in urls.iter().zip(block_on(waiting(&format!("asking {}", shown(member)), asking))) {
            if answer.ids() == Some((&hex(self.id), &hex(member.id))) {
                return Liveness::Answers;
            }
            if member.client_ur_ls.contains(url) {
                is_unclear |= matches!(answer, Answer::Unclear(_));
                found.push(answer.describe(url));
            }
        }
        let found = found.join("; ");
        match probe::lasting_link(self.settings, &self.witnesses(member), &hex(member.id)) {
            Link::Up => Liveness::Connected(found),
            Link::WasUp => Liveness::Unknown(found),
            Link::Unknown if is_unclear => Liveness::Unknown(found),
            Link::Down if is_unclear => {
                say_error(&format!(
                    "Warning: {} counts as dead, as no voter is connected to it. {found}",
                    shown(member)
                ));
                Liveness::Dead
            }
            Link::Down | Link::Unknown => Liveness::Dead,
        }
    }

    /// Makes sure that both changes will be accepted, and that no working member is given up.
    pub(super) fn check(&self, old: &Member, liveness: Liveness, name: &str, urls: &[String]) -> Result<(), Failure> {
        let refuse = |member, problem: &str| Err(failed(format!("{} {problem}", shown(member))));
        match liveness {
            Liveness::Answers => return refuse(old, "still answers: stop it first, if it is to be replaced"),
            Liveness::Connected(found) => {
                return refuse(old, &format!("still runs, as a voter is connected to it: stop it first. {found}"));
            }
            Liveness::Unknown(found) => {
                return refuse(old, &format!("may still run: {found}. If not, use `member remove` and `member add`"));
            }
            Liveness::Dead => {}
        }
        let others = Vec::from_iter(self.members.iter().filter(|other| other.id != old.id));
        let mut store_bytes = 0;
        for other in &others {
            if other.name == name || other.peer_ur_ls.iter().any(|url| urls.contains(url)) {
                return refuse(other, "has the name or a peer URL of the new member");
            }
            let status = self.status(other).unwrap_or_default();
            if status.leader == old.id {
                return refuse(other, &format!("follows {}, which therefore still runs", shown(old)));
            }
            store_bytes = store_bytes.max(status.db_size_in_use as u64);
        }
        // The change may go to any endpoint, and a process that waits on an empty disk is the new member.
        let limits = self
            .pages(&self.settings.endpoints)
            .map(|page| page.facts.settings.max_learners.unwrap_or(DEFAULT_MAX_LEARNERS));
        let is_new =
            |page: &Page| urls == old.peer_ur_ls && page.waiting.as_ref().is_some_and(|it| it.kind == Obstacle::Empty);
        let replicas = self.replicas()?;
        let is_exempt = |id: u64| replicas.are_exempt && replicas.ids.contains(&id);
        let is_in_the_way = |other: &Member| other.is_learner && !is_exempt(other.id) && !is_exempt(old.id);
        let addition = Addition {
            learners: others.iter().filter(|other| is_in_the_way(other)).count() as u64,
            max_learners: limits.min().unwrap_or(DEFAULT_MAX_LEARNERS),
            store_bytes,
            free_bytes: self.pages(&old.client_ur_ls).find(is_new).and_then(|page| page.facts.disk_free_bytes),
        };
        // The old member's disk may have the only sound copy. The check reads the result of this verification.
        let voters = others.iter().filter(|other| !other.is_learner);
        probe::find_damage(self.settings, &Vec::from_iter(voters.filter_map(|voter| Some(self.reach(voter).ok()?.0))));
        self.precheck(&others, Some(addition)).map(drop)
    }

    /// The check before a removal after which these members stay. Returns a sound voter among them.
    pub(super) fn precheck<'m>(&self, stay: &[&'m Member], addition: Option<Addition>) -> Result<&'m Member, Failure> {
        let voters = Vec::from_iter(stay.iter().filter(|member| !member.is_learner));
        let found = Vec::from_iter(voters.iter().map(|voter| match self.condition(voter) {
            Ok(condition) => (shown(voter), condition),
            Err(why) => (format!("{} ({why})", shown(voter)), Condition::Absent),
        }));
        precheck::check(&found, addition).map_err(|why| failed(with_doctor(why)))?;
        Ok(voters[found.iter().position(|(_, condition)| *condition == Condition::Sound).unwrap_or(0)])
    }

    fn condition(&self, voter: &Member) -> Result<Condition, String> {
        let (url, status) = self.reach(voter)?;
        let page = self.pages(&[url]).next();
        let is_corrupt = |error: &String| error.contains("CORRUPT") && error.contains(&voter.id.to_string());
        Ok(match page {
            // It may be of another history.
            _ if self.member(status.leader).is_none() => return Err("it has no leader".to_owned()),
            _ if status.errors.iter().any(is_corrupt) => Condition::Corrupt,
            _ if status.errors.iter().any(|error| Problem::of_status_error(error).is_loss_of_data()) => {
                Condition::Damaged
            }
            Some(page) if page.is_corrupt => Condition::Damaged,
            Some(page) if page.facts.disk_free_bytes.is_some_and(|bytes| bytes < FULL_BYTES) => Condition::Full,
            _ => Condition::Sound,
        })
    }

    fn pages(&self, urls: &[String]) -> impl Iterator<Item = Page> + use<> {
        let answers = block_on(join_all(urls.iter().map(|url| probe::ask(self.settings, url))));
        answers.into_iter().filter_map(|answer| match answer {
            Answer::Page(page) | Answer::Waiting(page) => Some(page),
            _ => None,
        })
    }

    /// Fails unless the learner runs, and has applied the entry `index` as far as this machine can tell. The leader
    /// only compares logs, and would promote a dead learner. `has_just_started` counts if there is no other witness.
    pub(super) fn check_learner(&self, learner: &Member, index: u64, has_just_started: bool) -> Result<(), String> {
        let (witnesses, id) = (self.witnesses(learner), hex(learner.id));
        match self.status(learner) {
            Ok(status) if status.raft_applied_index < index => {
                Err(format!("it has applied {} of {index} entries", status.raft_applied_index))
            }
            Ok(status) if status.leader == 0 || probe::link(self.settings, &witnesses, &id) == Link::Down => {
                Err("it is not connected to the voters".to_owned())
            }
            Ok(_) => Ok(()),
            Err(why) => match probe::lasting_link(self.settings, &witnesses, &id) {
                Link::Up => Ok(()),
                Link::Unknown if has_just_started => Ok(()),
                Link::Down | Link::WasUp | Link::Unknown => Err(why),
            },
        }
    }

    /// The last entry that is committed now; 0 if no endpoint tells.
    pub(super) fn commit_index(&self) -> u64 {
        let statuses =
            self.settings.endpoints.iter().filter_map(|url| block_on(probe::status(self.settings, url)).ok());
        let ours = statuses.filter(|status| status.header.is_some_and(|header| header.cluster_id == self.id));
        ours.map(|status| status.raft_index).max().unwrap_or(0)
    }

    /// The lines that give the member `new` the archive of the others. Without them, it would not archive as a leader.
    pub(super) fn archive_settings(&self, new: &Member) -> String {
        let urls = self.witnesses(new);
        let mut all = self.archives(&urls);
        let differ = all.iter().any(|one| *one != all[0]);
        // Of different settings, those with encryption are the safe choice.
        all.sort_by_key(|one| (one.contains_key("ETCD_ARCHIVE_RECIPIENT"), one.len()));
        let Some(variables) = all.pop().filter(|variables| !variables.is_empty()) else {
            let archives = |line: &str| line.strip_prefix("lockstep_archive_revision ").is_some_and(|at| at != "0");
            let has_archive =
                probe::metrics(self.settings, &urls).iter().flatten().any(|page| page.lines().any(archives));
            return if has_archive { "# Add the ETCD_ARCHIVE_ settings of the other members.\n" } else { "" }
                .to_owned();
        };
        if differ {
            say_error("Warning: the members have different settings for the archive; give all of them the same.");
        }
        let line = |(name, value): (&String, &String)| {
            format!("{name}={}\n", quote(value.as_bytes()).replace('$', "\\$").replace('`', "\\`"))
        };
        variables.iter().map(line).collect::<String>() + "# Add the archive's credentials, or mount its directory.\n"
    }

    pub(super) fn lacks_archive(&self, new: &Member) -> bool {
        self.archives(&new.client_ur_ls).iter().any(BTreeMap::is_empty) && !self.archive_settings(new).is_empty()
    }

    fn archives(&self, urls: &[String]) -> Vec<BTreeMap<String, String>> {
        self.pages(urls).filter(|page| page.cluster_id == hex(self.id)).filter_map(|page| page.archive).collect()
    }

    /// The URLs at which others can be asked about this member.
    fn witnesses(&self, of: &Member) -> Vec<String> {
        let voters = self.members.iter().filter(|other| !other.is_learner && other.id != of.id);
        let endpoints = self.settings.endpoints.iter().filter(|url| !of.client_ur_ls.contains(url));
        let mut urls: Vec<String> = voters.flat_map(|voter| &voter.client_ur_ls).chain(endpoints).cloned().collect();
        urls.sort();
        urls.dedup();
        urls
    }

    fn status(&self, member: &Member) -> Result<StatusResponse, String> {
        self.reach(member).map(|(_, status)| status)
    }

    /// The first client URL at which the member answers, and its answer.
    pub(super) fn reach(&self, member: &Member) -> Result<(String, StatusResponse), String> {
        let mut why = "It has never started".to_owned();
        for url in &member.client_ur_ls {
            why = match block_on(probe::status(self.settings, url)) {
                Ok(status) if status.header.is_some_and(|of| (of.cluster_id, of.member_id) == (self.id, member.id)) => {
                    return Ok((url.clone(), status));
                }
                Ok(_) => format!("{url}: another member answers"),
                Err(why) => format!("{url}: {why}"),
            };
        }
        Err(why)
    }
}

pub(super) fn shown(member: &Member) -> String {
    if member.name.is_empty() { hex(member.id) } else { member.name.clone() }
}
