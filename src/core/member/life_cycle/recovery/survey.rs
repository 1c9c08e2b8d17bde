//! Asks every member that can be found, and makes sure that the quorum is lost.

use std::collections::BTreeMap;

use super::facts::Listed;
use super::page::{Answer, Page};
use crate::member::life_cycle::{Candidate, best_copy};
use crate::member::remains;

/// Asks members by their client URLs. Each call returns within a time limit.
pub trait Prober {
    fn ask(&self, urls: &[String]) -> Vec<Answer>;
    /// Asks with a short limit, because a site of replicas exists to take over quickly. Meanwhile the `replicas` verify
    /// their files. Also returns for each of them whether it is corrupt; `None` if it has not finished.
    fn ask_quickly(&self, urls: &[String], replicas: &[String]) -> (Vec<Answer>, Vec<Option<bool>>);
    /// Whether two URLs have the same address.
    fn is_same(&self, one: &str, other: &str) -> bool;
    /// Whether one of these members stays connected to the member `id`.
    fn is_linked(&self, urls: &[String], id: &str) -> bool;
}

#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// A recovery could lose writes, or make a second cluster.
    #[error("{0}")]
    Unsafe(String),
    #[error("{0}")]
    NoMember(String),
    /// The flags are wrong.
    #[error("{0}")]
    Usage(String),
}

/// A cluster without a quorum, each member of which has either told its log or shows no sign of life.
pub struct Survey {
    /// Each member once, by name; never empty.
    pub survivors: Vec<Page>,
    /// The names of the other members.
    pub silent: Vec<String>,
    /// Those of them that wait with a log or a store.
    pub waiting: Vec<Waiter>,
    /// What was found in their place, if that is more than a refused connection.
    pub notes: Vec<String>,
    /// All survivors are replicas, and their files have had the time of [`Prober::ask_quickly`].
    pub is_takeover: bool,
}

/// A member that runs, but has not booted.
pub struct Waiter {
    pub name: String,
    /// The term and the index of the last entry that its files show; zeros if they show none.
    pub last: (u64, u64),
    found: String,
    is_given_up: bool,
}

/// The answer at each URL, those of `--endpoints` first.
struct Answers<'a> {
    prober: &'a dyn Prober,
    all: Vec<(String, Answer)>,
    /// The URLs of members that have another history than one that was asked before.
    strangers: Vec<String>,
}

impl Survey {
    /// `assumed_dead` names members whose answers count as silence. `is_thorough` rules out a takeover.
    pub fn take(
        prober: &dyn Prober,
        endpoints: &[String],
        assumed_dead: &[String],
        is_thorough: bool,
    ) -> Result<Survey, Refusal> {
        let mut answers = Answers { prober, all: Vec::new(), strangers: Vec::new() };
        answers.add(endpoints.to_vec());
        let cluster_id = answers.cluster_id()?;
        let may_take_over = !is_thorough && answers.pages().all(|page| page.is_replica() && !page.has_leader);
        let unverified = if may_take_over { answers.add_for_takeover(&cluster_id) } else { Vec::new() };
        // A survivor with a newer log may know further members.
        while answers.add(answers.missing(&cluster_id).iter().flat_map(|one| one.client_urls.clone()).collect()) {}
        answers.check_quorum(&cluster_id)?;
        let mut notes = answers.check_missing(&cluster_id, assumed_dead)?;
        let is_takeover = may_take_over && answers.survivors(&cluster_id).all(Page::is_replica);
        notes.extend(unverified.into_iter().filter(|_| is_takeover));
        let silent = answers.missing(&cluster_id).iter().map(|member| member.name.clone()).collect();
        let (waiting, mut by_name) = (answers.waiting(&cluster_id, assumed_dead), BTreeMap::new());
        for (url, answer) in answers.all {
            if let Answer::Page(page) = answer
                && page.cluster_id == cluster_id
                && !answers.strangers.contains(&url)
            {
                by_name.entry((page.name().to_owned(), page.member_id.clone())).or_insert(page);
            }
        }
        Ok(Survey { survivors: by_name.into_values().collect(), silent, waiting, notes, is_takeover })
    }

    /// Fails if a waiting member may have writes that the chosen log lacks. That log ends at `last`.
    pub fn check_waiting(&self, last: (u64, u64)) -> Result<(), Refusal> {
        let may_have_more = |one: &&Waiter| !one.is_given_up && remains::may_have_more(one.last, last);
        let Some(Waiter { name, found, .. }) = self.waiting.iter().find(may_have_more) else { return Ok(()) };
        Err(Refusal::Unsafe(format!(
            "{name} may have acknowledged writes that the new cluster would lack ({found}). Nothing was changed. To \
             give them up, stop that member, or name it in --assume-dead"
        )))
    }

    pub fn best(&self) -> &Page {
        best(self.survivors.iter())
    }

    /// What a plan depends on.
    pub fn logs(&self) -> Vec<(&str, &str, (u64, u64))> {
        self.survivors.iter().map(|one| (&*one.cluster_id, &*one.member_id, one.last())).collect()
    }
}

impl Answers<'_> {
    /// Returns whether any of the URLs was new.
    fn add(&mut self, urls: Vec<String>) -> bool {
        let urls = self.unasked(urls);
        self.keep(&urls, self.prober.ask(&urls));
        !urls.is_empty()
    }

    /// Asks the missing members, while the replicas verify their files. Returns a note for each that has not finished.
    fn add_for_takeover(&mut self, cluster_id: &str) -> Vec<String> {
        let missing = self.missing(cluster_id);
        let further = missing.iter().filter(|one| one.is_replica).flat_map(|one| &one.client_urls);
        let replicas = Vec::from_iter(self.pages().map(|page| &page.url).chain(further).cloned());
        let urls = self.unasked(missing.iter().flat_map(|one| one.client_urls.clone()).collect());
        let (answers, results) = self.prober.ask_quickly(&urls, &replicas);
        self.keep(&urls, answers);
        let mut notes = Vec::new();
        for (url, result) in replicas.iter().zip(results) {
            let Some((_, Answer::Page(page))) = self.all.iter_mut().find(|(asked, _)| asked == url) else { continue };
            match result {
                Some(is_corrupt) => page.is_corrupt |= is_corrupt,
                None => notes.push(format!("{} has not verified all its files; --dry-run waits for that", page.name())),
            }
        }
        notes
    }

    fn unasked(&self, mut urls: Vec<String>) -> Vec<String> {
        urls.retain(|url| self.all.iter().all(|(asked, _)| !self.prober.is_same(asked, url)));
        urls
    }

    fn keep(&mut self, urls: &[String], answers: Vec<Answer>) {
        for (url, answer) in urls.iter().zip(answers) {
            if matches!(&answer, Answer::Page(page) if self.is_stranger(page)) {
                self.strangers.push(url.clone());
            }
            self.all.push((url.clone(), answer));
        }
    }

    fn pages(&self) -> impl Iterator<Item = &Page> {
        self.all.iter().filter_map(|(_, answer)| if let Answer::Page(page) = answer { Some(page) } else { None })
    }

    fn survivors(&self, cluster_id: &str) -> impl Iterator<Item = &Page> {
        self.pages().filter(move |page| page.cluster_id == cluster_id && !self.strangers.contains(&page.url))
    }

    fn is_stranger(&self, page: &Page) -> bool {
        self.survivors(&page.cluster_id).any(|own| page.is_stranger_to(own))
    }

    /// The missing member that has this client URL.
    fn owner(&self, cluster_id: &str, url: &str) -> Option<&Listed> {
        self.missing(cluster_id)
            .into_iter()
            .find(|member| member.client_urls.iter().any(|own| self.prober.is_same(own, url)))
    }

    fn waiting(&self, cluster_id: &str, assumed_dead: &[String]) -> Vec<Waiter> {
        let waiter = |(url, answer): &(String, Answer)| {
            let Answer::Waiting(page) = answer else { return None };
            // Damaged files may not tell their IDs.
            let is_ours = [cluster_id, "0"].contains(&&*page.cluster_id) && !self.is_stranger(page);
            let owner = self.missing(cluster_id).into_iter().find(|member| member.id == page.member_id);
            let owner = owner.or_else(|| self.owner(cluster_id, url));
            (is_ours && page.has_data()).then(|| Waiter {
                name: owner.map_or(page.name(), |owner| &owner.name).to_owned(),
                last: page.last(),
                found: answer.describe(url),
                is_given_up: owner.is_some_and(|owner| assumed_dead.iter().any(|name| is_called(owner, name))),
            })
        };
        self.all.iter().filter_map(waiter).collect()
    }

    fn has_page(&self, cluster_id: &str, id: &str) -> bool {
        self.survivors(cluster_id).any(|page| page.member_id == id)
    }

    /// The members that a survivor knows, and that have not told their log.
    fn missing(&self, cluster_id: &str) -> Vec<&Listed> {
        let known = self.survivors(cluster_id).flat_map(|page| &page.members);
        let mut missing: Vec<&Listed> = known.filter(|member| !self.has_page(cluster_id, &member.id)).collect();
        missing.sort_by_key(|member| (&member.name, &member.id, &member.client_urls));
        missing.dedup_by(|one, other| (&one.id, &one.client_urls) == (&other.id, &other.client_urls));
        missing
    }

    /// The cluster at `--endpoints`.
    fn cluster_id(&self) -> Result<String, Refusal> {
        let Some(first) = self.pages().next() else {
            let advice = if self.all.iter().all(|(_, answer)| matches!(answer, Answer::Closed(_) | Answer::Silent(_))) {
                "no member of Lockstep answers. Check --endpoints, and start those members that still have their data"
            } else if self.all.iter().any(|(_, answer)| matches!(answer, Answer::Waiting(_))) {
                "no member at --endpoints has booted, and one that waits cannot become a cluster"
            } else {
                "the answer at --endpoints is not understood, so the cluster may be healthy. This command needs the \
                 client URL of a member that runs Lockstep"
            };
            let found: Vec<String> = self.all.iter().map(|(url, answer)| answer.describe(url)).collect();
            return Err(Refusal::NoMember(format!("{advice}\n  {}", found.join("\n  "))));
        };
        if let Some(other) = self.strangers.first() {
            return Err(Refusal::Unsafe(format!(
                "{} and {other} are members of different histories, as after a restore",
                first.url
            )));
        }
        match self.pages().find(|page| page.cluster_id != first.cluster_id) {
            Some(other) => {
                Err(Refusal::Unsafe(format!("{} and {} are members of different clusters", first.url, other.url)))
            }
            None => Ok(first.cluster_id.clone()),
        }
    }

    fn check_quorum(&self, cluster_id: &str) -> Result<(), Refusal> {
        if let Some(page) = self.survivors(cluster_id).find(|page| page.has_leader) {
            let advice = match page.members.len() {
                1 => "it is a cluster of its own, to which `member add --learner` adds members",
                _ => "for a dead member, use `member replace`. If members have died in the last seconds, try again",
            };
            return Err(Refusal::Unsafe(format!("{} has a leader, so the quorum is not lost; {advice}", page.name())));
        }
        let voters = best(self.survivors(cluster_id)).members.iter().filter(|member| !member.is_learner);
        let (count, reached) =
            (voters.clone().count(), voters.filter(|one| self.has_page(cluster_id, &one.id)).count());
        if 2 * reached > count {
            let text = format!("{reached} of {count} voters answer, which is a quorum; repair the links between them");
            return Err(Refusal::Unsafe(text));
        }
        Ok(())
    }

    /// Fails if a member may run, whose log could be the newest. Returns [`Survey::notes`].
    fn check_missing(&self, cluster_id: &str, assumed_dead: &[String]) -> Result<Vec<String>, Refusal> {
        let (missing, mut notes) = (self.missing(cluster_id), Vec::new());
        if let Some(name) = assumed_dead.iter().find(|name| !missing.iter().any(|member| is_called(member, name))) {
            let names: Vec<&str> = missing.iter().map(|member| &*member.name).collect();
            let text = format!("--assume-dead: {name:?} is none of the missing members: {}", names.join(", "));
            return Err(Refusal::Usage(text));
        }
        for (url, answer) in &self.all {
            let found = answer.describe(url);
            let is_given_up = |owner: &Listed| assumed_dead.iter().any(|name| is_called(owner, name));
            match (answer, self.owner(cluster_id, url)) {
                (_, Some(owner)) if self.strangers.contains(url) && !is_given_up(owner) => {
                    return Err(Refusal::Unsafe(format!(
                        "{} runs with another history, as after a restore or a recovery, so there would be two \
                         clusters. To leave it alone and go on, give --assume-dead={}",
                        owner.name, owner.id
                    )));
                }
                (Answer::Status { cluster_id: of, member_id }, _)
                    if of == cluster_id && !self.has_page(of, member_id) =>
                {
                    return Err(Refusal::Unsafe(format!(
                        "{found}. Its log may be the newest. Add its URL for HTTP to --endpoints, or stop it; or \
                         compare `endpoint status`, and recover by hand with --force-new-cluster"
                    )));
                }
                (Answer::Unclear(_), Some(owner)) if !is_given_up(owner) => {
                    return Err(Refusal::Unsafe(format!(
                        "{} may still run: {found}. If you have made sure that it is stopped, give --assume-dead={}",
                        owner.name, owner.id
                    )));
                }
                (Answer::Closed(_), _) => {}
                (Answer::Waiting(_), Some(owner)) => {
                    notes.push(format!("{} is not used, and is not told to stop. {found}", owner.name))
                }
                (_, Some(owner)) => notes.push(format!("{} counts as dead. {found}", owner.name)),
                (Answer::Silent(_) | Answer::Unclear(_), None) => notes.push(format!("not used: {found}")),
                (Answer::Page(_) | Answer::Waiting(_) | Answer::Status { .. }, None) => {}
            }
        }
        let urls: Vec<String> = self.survivors(cluster_id).map(|page| page.url.clone()).collect();
        match missing.iter().find(|member| self.prober.is_linked(&urls, &member.id)) {
            Some(Listed { name, client_urls, .. }) => Err(Refusal::Unsafe(format!(
                "{name} still runs: a survivor is connected to it, though it does not answer at {client_urls:?}. Its \
                 log may be the newest. Add a URL that reaches it to --endpoints, or stop it"
            ))),
            None => Ok(notes),
        }
    }
}

fn is_called(member: &Listed, name: &str) -> bool {
    member.name == name || member.id == name.trim_start_matches('0')
}

fn best<'a>(survivors: impl Iterator<Item = &'a Page>) -> &'a Page {
    let describe = |one: &&Page| Candidate {
        last: one.last(),
        is_leaving: one.is_leaving,
        is_corrupt: one.is_corrupt,
        is_learner: one.is_learner(),
    };
    best_copy(survivors, describe).expect("a survivor has answered")
}
