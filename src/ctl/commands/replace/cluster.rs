//! What `member replace` verifies about the members before it removes or promotes one.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use lockstep_host::golang::quote;
use lockstep_proto::etcdserverpb::{Member, StatusResponse};

use crate::client::{Client, Settings, block_on};
use crate::commands::recover::probe::{self, Answer, Link, hex};
use crate::commands::snapshot::failed;
use crate::progress::waiting;
use crate::{Failure, say_error};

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
        for other in self.members.iter().filter(|other| other.id != old.id) {
            let is_corrupt = |error: &String| error.contains("CORRUPT") && error.contains(&other.id.to_string());
            let problem = if other.is_learner {
                "is a learner: promote or remove it first".to_owned()
            } else if other.name == name || other.peer_ur_ls.iter().any(|url| urls.contains(url)) {
                "has the name or a peer URL of the new member".to_owned()
            } else {
                match self.status(other) {
                    Err(why) if matches!(self.liveness(other), Liveness::Dead) => {
                        format!(
                            "does not answer either, so no member can be added: start it, or remove it first. {why}"
                        )
                    }
                    Err(why) => format!("seems to run, but its state cannot be checked from here. {why}"),
                    Ok(status) if status.errors.iter().any(is_corrupt) => {
                        "is reported as corrupt, and could pass its data on".to_owned()
                    }
                    Ok(status) if status.leader == old.id => {
                        format!("follows {}, which therefore still runs", shown(old))
                    }
                    Ok(_) => continue,
                }
            };
            return refuse(other, &problem);
        }
        Ok(())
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
        let of = |url: &String| match block_on(probe::ask(self.settings, url)) {
            Answer::Page(page) if page.cluster_id == hex(self.id) => page.archive,
            _ => None,
        };
        urls.iter().filter_map(of).collect()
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
