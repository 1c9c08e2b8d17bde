//! Repairs a member before its boot: carries out the actions of the core's [`BootRepair`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join};
use lockstep_core::member::archive::catalog;
use lockstep_core::member::life_cycle::callers::{HANDSHAKE_MS, LISTEN_MS};
use lockstep_core::member::life_cycle::force::Bid;
use lockstep_core::member::life_cycle::{LogEnd, Start, Step};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::Claim;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::repair::boot_repair::{Action, BootRepair, Delay, Input, Outcome, Setup, Symptom, Waiting};
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::helper::{Help, later};
use lockstep_core::member::repair::rejoin::{Admission, Applicant, Presence};
use lockstep_core::member::repair::{DOCTOR, Flags, Obstacle, Part, with_doctor};
use lockstep_core::ports::clock;
use lockstep_core::wal;
use lockstep_host::net::acceptor::Acceptor;
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::initial_cluster;
use lockstep_host::net::url::strings;
use parking_lot::Mutex;
use prost::Message;
use tracing::{error, warn};

use super::advice::Advice;
use super::boot::random_seed;
use super::systemd::Systemd;
use crate::config::Config;
use crate::node::snapshots::FromChunks;
use crate::peer::repair::{Asker, PreBootListener, Tickets, ask_for_log_end, listen_to, show_presence};
use crate::telemetry::Telemetry;
use crate::telemetry::repairs::Repair;

const ARCHIVE_PAUSE: Duration = Duration::from_secs(2);
const COMPARE_PAUSE: Duration = Duration::from_millis(250);
const VISITOR_PAUSE: Duration = Duration::from_millis(10);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Repairs<'a> {
    pub config: &'a Config,
    pub dialer: &'a Dialer,
    pub files: Files,
    pub ports: Vec<&'a Acceptor>,
    pub systemd: &'a Systemd,
    pub telemetry: &'a Telemetry,
    pub tickets: Arc<Tickets>,
    /// What the member's pages say before its boot.
    pub waiting: Arc<Mutex<Option<Waiting>>>,
}

impl Repairs<'_> {
    /// After `Ok`, the boot is tried again.
    pub(super) async fn repair(
        &self,
        part: Part,
        symptom: Symptom,
        reason: &str,
        is_log_missing: bool,
    ) -> Result<(), String> {
        let setup = self.setup(&self.config.initial_cluster);
        error!(error = reason, "the data of this member is damaged; asking its peers for help");
        let presence = Presence { nonce: setup.applicant.nonce, founds: None, has_data: true };
        let listener = PreBootListener::shared(presence, self.tickets.clone());
        let options = wal::Options { sync: !self.config.unsafe_no_fsync, ..Default::default() };
        let repaired = async {
            if symptom == Symptom::OldCopy {
                let log_end = self.log_end().await?;
                listener.lock().log_end = log_end;
            }
            let repair = tokio::task::spawn_blocking(move || setup.damaged(part, symptom, options)).await;
            let repair = repair.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
            self.drive(repair, &listener, reason, is_log_missing).await.map(drop)
        };
        self.present(&listener, repaired)
            .await
            .map_err(|why| with_doctor(format!("{reason}; it is not repaired: {why}")))
    }

    /// Carries out [`Step::Compare`], until the start goes on with another step.
    pub(super) async fn compare_logs(&self, start: &mut Start) -> Result<(), String> {
        let own = self.log_end().await?;
        let listener = PreBootListener::shared(
            Presence { nonce: random_seed(), founds: None, has_data: true },
            self.tickets.clone(),
        );
        listener.lock().log_end = own;
        let compared = async {
            let mut logged = None;
            while let Step::Compare { urls, wait } = start.step() {
                if let Some(why) = wait {
                    let why = format!("{why}; it starts if all its peers answer, and lack that entry, too");
                    let reason = with_doctor(&why);
                    *self.waiting.lock() = Some(Waiting { kind: Obstacle::OldCopy, reason, ..Waiting::default() });
                    self.pause(COMPARE_PAUSE, Delay::Peers(why), &mut logged).await;
                }
                start.hear_ends(own, &join_all(urls.iter().map(|url| ask_for_log_end(self.dialer, url))).await);
            }
        };
        self.present(&listener, compared).await;
        *self.waiting.lock() = None;
        Ok(())
    }

    /// Tells the bid of a member that is being forced, while it does this work.
    pub(super) async fn bidding<T>(&self, bid: Option<Bid>, work: impl Future<Output = T>) -> T {
        let Some(Bid { nonce, .. }) = bid else { return work.await };
        let listener = PreBootListener::shared(Presence { nonce, founds: None, has_data: true }, self.tickets.clone());
        listener.lock().bid = bid;
        self.present(&listener, work).await
    }

    /// Listens for callers while an empty member is `asking` the other `initial` members. The error says why it must
    /// not start as one of them.
    pub(super) async fn hear_callers<T>(
        &self,
        local: Local,
        initial: &[Member],
        asking: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let presence = Presence { nonce: random_seed(), founds: Some(local.cluster_id), has_data: false };
        let listener = PreBootListener::shared(presence, self.tickets.clone());
        // With the first flag, the member has listened already. The second is for tests, which start often.
        let listens = !self.config.auto_rejoin && !self.config.unsafe_no_fsync;
        let listening = async {
            if !listens {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(LISTEN_MS)).await;
            let limit = Instant::now() + Duration::from_millis(HANDSHAKE_MS);
            while listener.lock().has_visitors() && Instant::now() < limit {
                tokio::time::sleep(VISITOR_PAUSE).await;
            }
            Ok(())
        };
        let (answer, ()) = self.present(&listener, try_join(asking, listening)).await?;
        let callers = std::mem::take(&mut listener.lock().callers);
        callers.iter().filter(|_| listens).try_for_each(|caller| caller.admits(local, initial)).map_err(with_doctor)?;
        Ok(answer)
    }

    async fn log_end(&self) -> Result<Option<LogEnd>, String> {
        let files = self.files.clone();
        tokio::task::spawn_blocking(move || LogEnd::of_files(&files)).await.map_err(|error| error.to_string())
    }

    /// `--auto-rejoin`, for a member without entries. `config` has the members that discovery has found, and `owner` is
    /// that of an empty log. `None` means that the member starts as an initial one.
    pub(super) async fn find_place(&self, config: &Config, owner: Option<u64>) -> Result<Option<Admission>, String> {
        let members = initial_cluster::parse(&config.initial_cluster)
            .map_err(|error| format!("error setting up initial cluster: {error}"))?;
        let (is_initial, asked) = (members.contains_key(&config.name) && !config.joins, config.clone());
        let initial = tokio::task::spawn_blocking(move || is_initial.then(|| asked.bootstrap()).transpose());
        let initial = initial.await.map_err(|error| error.to_string())??;
        let initial = initial.map(|it| Local { member_id: it.local_id, cluster_id: it.cluster_id });
        let repair = self.setup(&config.initial_cluster).empty(initial, owner);
        let listener = PreBootListener::shared(repair.presence(), self.tickets.clone());
        self.present(&listener, self.drive(repair, &listener, "the data directory is empty", false)).await
    }

    /// Returns the place at which an empty member joins.
    async fn drive(
        &self,
        mut repair: BootRepair,
        listener: &Mutex<PreBootListener>,
        cause: &str,
        is_log_missing: bool,
    ) -> Result<Option<Admission>, String> {
        let (claim, urls) = (Claim::of_files(&self.files), strings(&self.config.initial_advertise_peer_urls));
        // Empty members wait for each caller that tells its URLs, because it may have data.
        let peer_urls = if repair.kind() == Obstacle::Empty && self.files.peers().is_none() { &[][..] } else { &urls };
        let kind = repair.kind();
        let tell = |why: &str, repair: &BootRepair| {
            let reason = with_doctor(format!("{cause}; {why}"));
            *self.waiting.lock() = Some(Waiting { kind, is_log_missing, blockers: repair.blockers(), reason });
        };
        tell("it asks its peers", &repair);
        let (began, mut logged, mut input) = (Instant::now(), None, Input::Due);
        loop {
            if matches!(input, Input::Due) && repair.may_bootstrap() {
                let urls = &self.config.replica_peer_urls;
                repair.hear_replicas(urls, &join_all(urls.chunks(1).map(|url| listen_to(self.dialer, url))).await);
            }
            for caller in &listener.lock().callers {
                caller.peer_urls.iter().for_each(|url| repair.called_by(caller.cluster_id, url));
            }
            let now = clock::Instant(began.elapsed().as_millis() as u64);
            let stepped = tokio::task::spawn_blocking(move || (repair.step(now, input), repair)).await;
            let action;
            (action, repair) = stepped.map_err(|error| error.to_string())?;
            listener.lock().presence = repair.presence();
            let asker = Asker { dialer: self.dialer, local: repair.local(), claim, peer_urls, tickets: &self.tickets };
            input = match action {
                Action::Pause { pause_ms, why } => {
                    if let Delay::Peers(reason) | Delay::Transfer { reason, .. } = &why {
                        tell(reason, &repair);
                    }
                    self.pause(Duration::from_millis(pause_ms), why, &mut logged).await;
                    Input::Due
                }
                Action::Listen(peers) => {
                    Input::Heard(join_all(peers.iter().map(|urls| listen_to(self.dialer, urls))).await)
                }
                Action::Fetch { url, question } => {
                    match asker.chunks(&url, Help::Store, question.encode_to_vec()).await {
                        Ok(chunks) => {
                            self.systemd.status("fetching a store from a peer");
                            tell("it is fetching a store", &repair);
                            Input::Store(Box::new(FromChunks::new(chunks)))
                        }
                        Err(declined) => Input::Declined(declined),
                    }
                }
                Action::Apply { url, applicant } => {
                    let applicant = Applicant { free_bytes: self.free_bytes(), ..applicant };
                    let question = serde_json::to_vec(&applicant).expect("strings and numbers");
                    let answer = asker.whole(&url, Help::Rejoin, question).await;
                    let verdict = answer.and_then(|body| serde_json::from_slice(&body).map_err(later));
                    verdict.map_or_else(Input::Declined, Input::Verdict)
                }
                Action::End(outcome) => {
                    // Meanwhile, a peer may restore the archive, or be the one that has just begun it.
                    if outcome == Ok(Outcome::Bootstrap)
                        && let Err(reason) = self.check_archive().await
                    {
                        tell(&reason, &repair);
                        self.pause(ARCHIVE_PAUSE, Delay::Peers(reason), &mut logged).await;
                        input = Input::Due;
                        continue;
                    }
                    *self.waiting.lock() = None;
                    return self.finish(outcome?).await;
                }
            };
        }
    }

    /// The error says why no empty cluster may start beside the archive.
    pub(super) async fn check_archive(&self) -> Result<(), String> {
        let Some(setup) = self.config.archive.clone().filter(|_| !self.config.bootstrap_beside_archive) else {
            return Ok(());
        };
        let check = move || match catalog::timelines(&setup.open()?) {
            Ok(timelines) if timelines.is_empty() => Ok(()),
            Ok(_) => Err(format!(
                "the archive {} has a cluster's data: restore it with `lockstepctl archive restore` (Helm: \
                 startFromArchive.enabled=true), or begin anew with another --archive-url, or with \
                 --bootstrap-beside-archive",
                setup.place
            )),
            Err(error) => Err(format!(
                "cannot tell whether the archive {} has a cluster's data: {error}; to start an empty cluster anyway, \
                 set --bootstrap-beside-archive",
                setup.place
            )),
        };
        tokio::task::spawn_blocking(check).await.map_err(|error| error.to_string())?
    }

    /// The free space of the data directory that the first segments of the log will not take.
    fn free_bytes(&self) -> Option<u64> {
        let free_bytes = lockstep_host::os::disk::free_bytes(&self.config.member_dir()).ok()?;
        let log_bytes = if self.config.wal_dir.is_none() { wal::Options::default().bytes_of(3) } else { 0 };
        Some(free_bytes.saturating_sub(log_bytes))
    }

    /// `logged` is when the operator was last told that the member waits for its peers.
    async fn pause(&self, pause: Duration, why: Delay, logged: &mut Option<Instant>) {
        match why {
            Delay::Peers(reason) if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) => {
                warn!(
                    reason,
                    advice = Advice::new(self.config).complete(DOCTOR),
                    "this member has no sound data, and waits for its peers"
                );
                self.systemd.status("no sound data; waiting for the other members");
                *logged = Some(Instant::now());
            }
            Delay::Transfer { url, reason } => warn!(%url, %reason, ?pause, "failed to fetch a store"),
            Delay::Peers(_) | Delay::Callers => {}
        }
        tokio::time::sleep(pause).await;
    }

    async fn finish(&self, outcome: Outcome) -> Result<Option<Admission>, String> {
        match outcome {
            Outcome::Fetched { url, index } => {
                self.telemetry.repaired(Repair::Store, &format!("fetched the store of entry {index} from {url}"));
            }
            Outcome::PutAside => self.blocking(|files| files.put_aside(), "putting the damaged files aside").await?,
            Outcome::Discard => {
                warn!("deleting the damaged files: the disk has no space beside them, and the cluster has their data");
                self.blocking(|files| files.discard(), "deleting the damaged files").await?;
            }
            Outcome::Bootstrap | Outcome::Postponed => {}
            Outcome::Enter { place, is_replaced, is_initial } => {
                if is_replaced {
                    self.telemetry.repaired(Repair::Member, &format!("rejoined as member {:x}", place.member_id));
                }
                return Ok((!is_initial).then_some(place));
            }
        }
        Ok(None)
    }

    async fn blocking(
        &self,
        work: impl FnOnce(Files) -> std::io::Result<()> + Send + 'static,
        doing: &str,
    ) -> Result<(), String> {
        let files = self.files.clone();
        let done = tokio::task::spawn_blocking(move || work(files)).await.map_err(|error| error.to_string())?;
        done.map_err(|error| format!("{doing}: {error}; check the disk and the permissions of the data directory"))
    }

    async fn present<T>(&self, listener: &Arc<Mutex<PreBootListener>>, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = show_presence(&self.ports, listener) => match never {},
        }
    }

    pub(super) fn setup(&self, initial_cluster: &str) -> Setup {
        let config = self.config;
        let applicant = Applicant {
            name: config.name.clone(),
            peer_urls: strings(&config.initial_advertise_peer_urls),
            token: (!config.joins).then(|| config.initial_cluster_token.clone()),
            nonce: random_seed(),
            is_replica: config.replica,
            is_wanted: self.files.is_new_incarnation(&config.rejoin_incarnation),
            ..Applicant::default()
        };
        let members = initial_cluster::parse(initial_cluster).unwrap_or_default().into_iter();
        let others = members.filter(|(name, _)| *name != config.name).map(|(name, urls)| (name, strings(&urls)));
        Setup { flags: flags(config), files: self.files.clone(), applicant, others: others.collect() }
    }
}

pub(super) fn flags(config: &Config) -> Flags {
    Flags { auto_repair: config.auto_repair, auto_rejoin: config.auto_rejoin }
}
