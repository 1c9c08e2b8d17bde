//! Repairs a member before its boot: fetches a store, or has the member replaced. The core decides; this module asks
//! the peers, and waits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockstep_core::member::boot;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::repair::files::{Damage, Files};
use lockstep_core::member::repair::rejoin::{Applicant, Heard, Place, Plan, Presence, Search, Verdict};
use lockstep_core::member::repair::store::Fetcher;
use lockstep_core::member::repair::{Cure, Flags, Part};
use lockstep_core::wal;
use lockstep_host::net::acceptor::Acceptor;
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::initial_cluster;
use lockstep_host::net::url::strings;
use parking_lot::Mutex;
use prost::Message;
use tracing::{error, warn};

use super::boot::random_seed;
use super::owner::Owner;
use super::recovery;
use super::systemd::Systemd;
use crate::config::Config;
use crate::jobs::mend::Restart;
use crate::node::snapshots::FromChunks;
use crate::peer::repair::{Asker, Declined, Help, Porch, Tickets, listen_to, show_presence};
use crate::telemetry::Telemetry;
use crate::telemetry::repairs::Repair;

const PAUSE: Duration = Duration::from_millis(250);
/// The pause after a failed transfer doubles up to this.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// A member whose flags name nobody else listens so long for the dials of members that were added later.
const LISTENING: Duration = Duration::from_secs(3);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A member whose store may still open waits only so long for another one.
const PATIENCE: Duration = Duration::from_secs(30);
const ADVICE: &str = "start the other members; if a majority has lost its data for good, run `lockstepctl cluster \
                      recover` on a sound member, or `lockstepctl salvage` on a damaged one";

pub(super) struct Repairs<'a> {
    pub config: &'a Config,
    pub dialer: &'a Dialer,
    pub files: Files,
    pub ports: Vec<&'a Acceptor>,
    pub systemd: &'a Systemd,
    pub telemetry: &'a Telemetry,
    pub tickets: Arc<Tickets>,
}

/// Pauses between attempts, and tells the operator why.
#[derive(Default)]
struct Waiting {
    said: Option<Instant>,
}

impl Repairs<'_> {
    /// After `Ok`, the boot is tried again. `error` is that of the boot, or `None` if the last process has noted the
    /// damage.
    pub(super) async fn repair(
        &self,
        Damage { part, reason }: Damage,
        error: Option<&boot::Error>,
    ) -> Result<(), String> {
        let (config, urls) = (self.config, self.known_urls(&self.config.initial_cluster));
        if urls.is_empty() || config.force_new_cluster || !flags(config).ask_peers(&self.files, part) {
            return Err(reason);
        }
        error!(error = reason, "the data of this member is damaged; asking its peers for help");
        let nonce = random_seed();
        let porch = Porch::shared(Presence { nonce, founds: None }, self.tickets.clone());
        let repaired = async {
            if let Cure::Store(fetcher) = self.cure(part).await? {
                return self.fetch_store(*fetcher, &urls, error).await;
            }
            let applicant = Applicant { has_files: true, ..self.applicant(nonce) };
            let mut waiting = Waiting::default();
            loop {
                match self.apply(&applicant, &urls).await? {
                    Verdict::Wait(why) => waiting.pause(self.systemd, &why).await,
                    _ => return self.blocking(move |files| files.put_aside(), "putting the damaged files aside").await,
                }
            }
        };
        self.present(&porch, repaired).await.map_err(|why| format!("{reason}; it is not repaired: {why}"))
    }

    /// `--auto-rejoin`, for a member without entries. `config` has the members that discovery has found, and `owner` is
    /// that of an empty log. `None` means that the member starts as an initial one.
    pub(super) async fn find_place(&self, config: &Config, owner: Option<u64>) -> Result<Option<Place>, String> {
        let mut others = initial_cluster::parse(&config.initial_cluster)
            .map_err(|error| format!("error setting up initial cluster: {error}"))?;
        let (is_initial, asked) = (others.remove(&config.name).is_some() && !config.joins, config.clone());
        let initial = tokio::task::spawn_blocking(move || is_initial.then(|| asked.bootstrap()).transpose());
        let initial = initial.await.map_err(|error| error.to_string())??.map(|it| (it.local_id, it.cluster_id));
        let (founds, noted) = (initial.map(|(_, cluster_id)| cluster_id), self.files.peers());
        let search = Search::new(self.applicant(random_seed()), noted.as_ref(), founds, owner);
        let others = Vec::from_iter(others.into_iter().map(|(name, urls)| (name, strings(&urls))));
        let porch = Porch::shared(search.presence(), self.tickets.clone());
        let urls = self.known_urls(&config.initial_cluster);
        let place = self.present(&porch, self.search(search, &porch, others, urls)).await?;
        Ok(place.filter(|place| Some((place.member_id, place.cluster_id)) != initial))
    }

    async fn search(
        &self,
        mut search: Search,
        porch: &Mutex<Porch>,
        mut others: Vec<(String, Vec<String>)>,
        mut urls: BTreeSet<String>,
    ) -> Result<Option<Place>, String> {
        let (mut waiting, began) = (Waiting::default(), Instant::now());
        while others.is_empty() && porch.lock().callers.is_empty() && began.elapsed() < LISTENING {
            tokio::time::sleep(PAUSE).await;
        }
        let place = loop {
            // Members that were added later are not in the flags.
            for url in porch.lock().callers.clone() {
                if !others.iter().any(|(_, known)| known.contains(&url)) {
                    others.push((url.clone(), vec![url]));
                }
            }
            let answers = join_all(others.iter().map(|(_, urls)| listen_to(self.dialer, urls))).await;
            let mut running = BTreeSet::new();
            for ((_, at), heard) in others.iter().zip(&answers) {
                let Heard::Cluster { members, .. } = heard else { continue };
                running.extend(at.first().cloned());
                urls.extend(members.iter().flat_map(|member| member.peer_urls.clone()));
            }
            urls.retain(|url| !search.applicant.peer_urls.contains(url));
            let heard = Vec::from_iter(others.iter().map(|(name, _)| name.clone()).zip(answers));
            let plan = search.hear(&heard);
            porch.lock().presence = search.presence();
            if let (Plan::Apply, Some(place)) = (&plan, search.unsponsored_place(&heard))
                && [0, place.cluster_id].contains(&search.applicant.cluster_id)
                && self.apply(&search.applicant, &running).await.is_err()
            {
                break place;
            }
            let why = match plan {
                Plan::Found => return Ok(None),
                Plan::Enter(place) => break place,
                Plan::Wait(why) => why,
                Plan::Apply => match self.apply(&search.applicant, &urls).await {
                    Ok(Verdict::Enter(place)) => break place,
                    Ok(Verdict::Wait(why)) => why,
                    Ok(other) => return Err(format!("a peer has answered {other:?}")),
                    Err(why) => {
                        return Err(format!(
                            "the data directory is empty, and this member cannot rejoin: {why}; use `lockstepctl \
                             member replace`, and start it with --initial-cluster-state=existing"
                        ));
                    }
                },
            };
            waiting.pause(self.systemd, &why).await;
        };
        if search.is_replaced {
            self.telemetry.repaired(Repair::Member, &format!("rejoined as member {:x}", place.member_id));
        }
        Ok(Some(place))
    }

    /// Returns the first verdict that ends the wait, or all reasons for waiting. Fails if waiting is of no use.
    async fn apply(&self, applicant: &Applicant, urls: &BTreeSet<String>) -> Result<Verdict, String> {
        let asker = Asker { dialer: self.dialer, local: None, tickets: &self.tickets };
        let mut refusals = Vec::new();
        for url in urls {
            let answer =
                asker.whole(url, Help::Rejoin, serde_json::to_vec(applicant).expect("strings and numbers")).await;
            let unreadable = |error: serde_json::Error| Declined::Later(error.to_string());
            match answer.and_then(|body| serde_json::from_slice(&body).map_err(unreadable)) {
                Ok(Verdict::Refused(why)) => return Err(why),
                Ok(Verdict::Wait(why)) => refusals.push((url, Declined::Later(why))),
                Ok(verdict) => return Ok(verdict),
                Err(declined) => refusals.push((url, declined)),
            }
        }
        reasons_to_wait(&refusals).map(Verdict::Wait)
    }

    async fn fetch_store(
        &self,
        mut fetcher: Fetcher,
        urls: &BTreeSet<String>,
        error: Option<&boot::Error>,
    ) -> Result<(), String> {
        let wal::Metadata { member_id, cluster_id } = fetcher.owner();
        let asker = Asker { dialer: self.dialer, local: Some(Local { member_id, cluster_id }), tickets: &self.tickets };
        // A boot has put an empty store in the place of a missing one. That must not displace what is aside.
        let keeps_old = !matches!(error, Some(boot::Error::LogTooLate { applied: 0, .. }));
        let (mut waiting, began, mut pause) = (Waiting::default(), Instant::now(), PAUSE);
        loop {
            // A peer answers only at its listed URLs, which may have changed while this member was down.
            let mut urls = urls.clone();
            if waiting.said.is_some()
                && let Heard::Cluster { cluster_id: theirs, members } =
                    listen_to(self.dialer, &Vec::from_iter(urls.clone())).await
                && theirs == cluster_id
            {
                urls.extend(members.into_iter().filter(|peer| peer.id != member_id).flat_map(|peer| peer.peer_urls));
            }
            let mut refusals = Vec::new();
            for url in &urls {
                let chunks = match asker.chunks(url, Help::Store, fetcher.question().encode_to_vec()).await {
                    Ok(chunks) => chunks,
                    Err(declined) => {
                        refusals.push((url, declined));
                        continue;
                    }
                };
                self.systemd.status("fetching a store from a peer");
                let receive = move || (fetcher.receive(&mut FromChunks::new(chunks), keeps_old), fetcher);
                let received;
                (received, fetcher) = tokio::task::spawn_blocking(receive).await.map_err(|error| error.to_string())?;
                match received {
                    Ok(index) => {
                        self.telemetry
                            .repaired(Repair::Store, &format!("fetched the store of entry {index} from {url}"));
                        return Ok(());
                    }
                    // A full or failing disk is as likely as a broken connection, and neither gets better at once.
                    Err(error) => {
                        refusals.push((url, Declined::Later(format!("receiving its store: {error}"))));
                        warn!(%url, reason = %refusals[refusals.len() - 1].1, ?pause, "failed to fetch a store");
                        tokio::time::sleep(pause).await;
                        pause = LONGEST_PAUSE.min(2 * pause);
                    }
                }
            }
            let why = reasons_to_wait(&refusals)?;
            if error.is_none() && began.elapsed() > PATIENCE {
                return Err(why);
            }
            waiting.pause(self.systemd, &why).await;
        }
    }

    async fn cure(&self, part: Part) -> Result<Cure, String> {
        let (flags, files) = (flags(self.config), self.files.clone());
        let options = lockstep_host::datadir::log_options(!self.config.unsafe_no_fsync);
        let cure = tokio::task::spawn_blocking(move || flags.cure(&files, part, options)).await;
        cure.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    pub(super) async fn blocking(
        &self,
        work: impl FnOnce(Files) -> std::io::Result<()> + Send + 'static,
        doing: &str,
    ) -> Result<(), String> {
        let files = self.files.clone();
        let done = tokio::task::spawn_blocking(move || work(files)).await.map_err(|error| error.to_string())?;
        done.map_err(|error| format!("{doing}: {error}; check the disk and the permissions of the data directory"))
    }

    async fn present<T>(&self, porch: &Arc<Mutex<Porch>>, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = show_presence(&self.ports, porch) => match never {},
        }
    }

    fn applicant(&self, nonce: u64) -> Applicant {
        let (config, known) = (self.config, self.files.peers().unwrap_or_default());
        Applicant {
            name: config.name.clone(),
            peer_urls: strings(&config.initial_advertise_peer_urls),
            token: (!config.joins).then(|| config.initial_cluster_token.clone()),
            nonce,
            lost_id: known.member_id,
            cluster_id: known.cluster_id,
            ..Applicant::default()
        }
    }

    /// The peers that the member has noted, or else those of its flags.
    fn known_urls(&self, initial_cluster: &str) -> BTreeSet<String> {
        let own = strings(&self.config.initial_advertise_peer_urls);
        let of_flags = || {
            let members = initial_cluster::parse(initial_cluster).unwrap_or_default();
            members.iter().filter(|(name, _)| **name != self.config.name).flat_map(|(_, urls)| strings(urls)).collect()
        };
        let noted = self.files.peers().filter(|noted| noted.member_id != 0);
        noted.map_or_else(of_flags, |noted| noted.peer_urls).into_iter().filter(|url| !own.contains(url)).collect()
    }
}

impl Waiting {
    async fn pause(&mut self, systemd: &Systemd, why: &str) {
        if self.said.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            warn!(reason = why, advice = ADVICE, "this member has no sound data, and waits for its peers");
            systemd.status("no sound data; waiting for the other members");
            self.said = Some(Instant::now());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// What a running member does about damage that it cannot repair while it runs.
pub(super) fn restart(config: &Config, files: Files, owner: Owner) -> Restart {
    let flags = flags(config);
    Arc::new(move |damage| {
        let has_peers = files.peers().is_some_and(|noted| !noted.peer_urls.is_empty());
        if flags.cover(damage.part) && has_peers && files.set_damage(&damage).is_ok() && matches!(owner, Owner::Process)
        {
            error!(error = damage.reason, "the data of this member is damaged; restarting for a repair");
            error!(error = %recovery::start_again(None), "failed to restart; the next start repairs the damage");
        }
    })
}

pub(super) fn flags(config: &Config) -> Flags {
    Flags { auto_repair: config.auto_repair, auto_rejoin: config.auto_rejoin }
}

/// Fails if no peer will ever help.
fn reasons_to_wait(refusals: &[(&String, Declined)]) -> Result<String, String> {
    let text = Vec::from_iter(refusals.iter().map(|(url, why)| format!("{url}: {why}"))).join("; ");
    if refusals.iter().any(|(_, why)| matches!(why, Declined::Later(_))) { Ok(text) } else { Err(text) }
}
