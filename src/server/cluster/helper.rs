//! Helps damaged peers: with rows, with a store, or with a new ID. The core decides; this module collects the facts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lockstep_core::member::jobs::log_check::{End, Sample};
use lockstep_core::member::life_cycle::LogEnd;
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::repair::departure::Report;
use lockstep_core::member::repair::helper::{self, Declined, Help, later, never};
use lockstep_core::member::repair::precheck::Condition;
use lockstep_core::member::repair::rejoin::{self, Applicant, Blocker, Decision, Sponsor, Verdict};
use lockstep_core::member::repair::{self, Flags, rows, store};
use lockstep_core::wal;
use lockstep_proto::etcdserverpb::AlarmType;
use prost::Message;
use tokio::sync::Semaphore;
use tracing::{debug, info};

use super::departure::Departure;
use super::reconfigure::Reconfigure;
use crate::node::{Clearance, Node, snapshots};
use crate::peer::repair::{Given, HelpRequest, Helper, Tickets, listen_to};
use crate::pool::blocking::run_blocking;
use crate::telemetry::{Who, audit};

const MOST_URLS: usize = 16;

/// The flags that say whom a member helps.
#[derive(Clone, Debug)]
pub(crate) struct Rules {
    pub flags: Flags,
    pub demands_certificates: bool,
    pub token: String,
}

pub(crate) struct RepairService {
    reconfigure: Arc<Reconfigure>,
    departure: Arc<Departure>,
    log: wal::Reader,
    rules: Rules,
    core: Arc<helper::Helper>,
    /// Rows and stores are each given to one peer at a time, and one applicant is judged at a time.
    rows: Semaphore,
    stores: Arc<Semaphore>,
    applicants: Semaphore,
}

impl Helper for RepairService {
    fn help(&self, request: HelpRequest) -> BoxFuture<'_, Result<Given, Declined>> {
        Box::pin(async move {
            self.admit(&request)?;
            match request.help {
                Help::Rows => self.give_rows(&request).await,
                Help::Store => self.give_store(&request).await,
                Help::Rejoin => {
                    let applicant = serde_json::from_slice(&request.body).map_err(never)?;
                    repair::check_urls(&applicant, &self.node().membership(), self.rules.demands_certificates)
                        .map_err(|why| never(self.deny(&request, why)))?;
                    let verdict = self.sponsor(&request, &applicant).await.unwrap_or_else(Verdict::Wait);
                    Ok(Given::Whole(serde_json::to_vec(&verdict).expect("strings and numbers")))
                }
            }
        })
    }

    fn log_sample(&self, end: End) -> BoxFuture<'_, Option<Sample>> {
        Box::pin(async move {
            if self.node().status().leader != self.node().member_id {
                return None;
            }
            let log = self.log.clone();
            run_blocking(move || Sample::take(&log, end)).await.ok()
        })
    }

    fn report(&self) -> Report {
        self.departure.report()
    }

    fn log_end(&self, history: History) -> LogEnd {
        let status = self.node().status();
        LogEnd { history, term: status.term, index: status.last_index }
    }

    fn tickets(&self) -> &Tickets {
        &self.node().mending.tickets
    }
}

impl RepairService {
    pub(crate) fn new(
        reconfigure: Arc<Reconfigure>,
        departure: Arc<Departure>,
        log: wal::Reader,
        rules: Rules,
    ) -> RepairService {
        let (rows, stores, applicants) = (Semaphore::new(1), Arc::new(Semaphore::new(1)), Semaphore::new(1));
        let core = Arc::new(helper::Helper::new(reconfigure.node.member_id, rules.flags));
        RepairService { reconfigure, departure, log, rules, core, rows, stores, applicants }
    }

    fn node(&self) -> &Arc<Node> {
        &self.reconfigure.node
    }

    fn admit(&self, request: &HelpRequest) -> Result<(), Declined> {
        self.core.admit(request.help)?;
        let access = repair::check_access(self.node().auth().is_enabled(), self.rules.demands_certificates);
        access.map_err(|why| never(self.deny(request, why)))
    }

    /// Writes a refusal to the audit log, and returns its reason.
    fn deny(&self, request: &HelpRequest, why: impl Into<String>) -> String {
        let why = why.into();
        self.node().telemetry.audit.denial(who(request), request.help.path(), String::new, &why);
        why
    }

    /// The member that has asked for data, once it has confirmed that at its listed peer URLs.
    async fn sender(&self, request: &HelpRequest) -> Result<Member, Declined> {
        let node = self.node();
        let peer = self.core.recipient(request.from, &node.membership(), &node.raised_alarms())?;
        let is_own = |url| node.membership().member(node.member_id).is_some_and(|own| own.peer_urls.contains(url));
        let why = match &request.prove(&node.dialer, &peer.peer_urls).await {
            Ok(to) if is_own(to) => return Ok(peer),
            // A process that has taken over the address of a former member could pass a ticket on.
            Ok(to) => format!("the request was sent to {to}, which is not its listed peer URL"),
            Err(why) => format!(
                "member {:x} has not confirmed the request (check the link to it; after a move, use `lockstepctl \
                 member update`): {}: {why}",
                peer.id,
                peer.peer_urls.join(",")
            ),
        };
        Err(later(self.deny(request, why)))
    }

    async fn give_rows(&self, request: &HelpRequest) -> Result<Given, Declined> {
        let (node, peer) = (self.node(), self.sender(request).await?);
        let question = rows::Question::decode(request.body.clone()).map_err(never)?;
        let _turn = self.rows.acquire().await;
        let view = node.newest(Clearance::MEMBER);
        let (core, now, to) = (self.core.clone(), node.now(), peer.clone());
        let answer = run_blocking(move || core.rows(now, &to, &question, &view)).await.map_err(later)?;
        node.telemetry.audit.note(who(request), request.help.path(), || format!("ID:{:x}", peer.id), audit::OK);
        Ok(Given::Whole(answer.encode_to_vec()))
    }

    async fn give_store(&self, request: &HelpRequest) -> Result<Given, Declined> {
        let (node, peer) = (self.node().clone(), self.sender(request).await?);
        let question = store::Question::decode(request.body.clone()).map_err(never)?;
        let turn =
            self.stores.clone().try_acquire_owned().map_err(|_| later("it is giving its store to another peer"))?;
        let view = node.newest(Clearance::MEMBER);
        let transfer = self.core.store(node.now(), &peer, &question, view, &node.status())?;
        info!("remote-peer-id" = %format_args!("{:x}", peer.id), "sending the store to a damaged member");
        node.telemetry.audit.note(who(request), request.help.path(), || format!("ID:{:x}", peer.id), audit::OK);
        let core = self.core.clone();
        let chunks = snapshots::stream(move |out| {
            let _turn = turn;
            transfer.write(out).inspect(|()| core.store_sent(node.now(), &peer))
        });
        chunks.map(Given::Chunks).ok_or_else(|| later("it cannot start a thread"))
    }

    /// The error says what the applicant waits for.
    async fn sponsor(&self, request: &HelpRequest, applicant: &Applicant) -> Result<Verdict, String> {
        let (node, urls) = (self.node(), &applicant.peer_urls);
        if node.is_learner() {
            let why = "it is a learner, and cannot vouch for the voters' data".to_owned();
            return Ok(applicant.waits(why, Some(Blocker::Learner)));
        }
        let _turn = self.applicants.try_acquire().map_err(|_| "it is busy with another member")?;
        let has_quorum = node.status().leader != 0 && node.confirm().await.is_ok();
        let mut last = None;
        loop {
            let membership = node.membership();
            // In this order: an applicant that has got its place from another sponsor meanwhile must not be removed.
            if !rejoin::owes_addition(last.as_ref(), applicant, &membership) {
                self.find_at_its_urls(request, applicant).await?;
            }
            let ids = membership.members().map(|member| member.id);
            let connected = Vec::from_iter(ids.filter(|id| self.reconfigure.transport.active_since(*id).is_some()));
            let sponsor = Sponsor {
                local: Local { member_id: node.member_id, cluster_id: node.cluster_id },
                has_quorum,
                token: &self.rules.token,
                membership: &membership,
                connected: &connected,
                max_learners: self.reconfigure.max_learners,
                unsound: &self.unsound(),
                store_bytes: node.newest(Clearance::MEMBER).packed_size_bytes(),
            };
            let change = match self.core.sponsor(node.now(), &sponsor, applicant) {
                Decision::Say(verdict) => return Ok(verdict),
                Decision::Change(change) => change,
            };
            let is_removal = matches!(change, Change::Vacate { .. });
            let what = format!(
                "{} member {:x} for {}",
                if is_removal { "remove" } else { "add" },
                change.id(),
                urls.join(",")
            );
            let mut entry = node.telemetry.audit.begin(who(request), request.help.path(), || what.clone());
            let changed = self.reconfigure.change_as(change.clone(), applicant.is_replica && !is_removal).await;
            entry.end(None, changed.as_ref().map_or_else(|error| error.message(), |_| audit::OK));
            changed.map_err(|error| format!("it cannot {what} yet: {error}"))?;
            self.core.changed(node.now(), applicant, &change);
            last = Some(change);
        }
    }

    fn unsound(&self) -> Vec<(u64, Condition)> {
        let (node, alarms) = (self.node(), self.node().raised_alarms());
        let corrupt = alarms.iter().filter(|it| it.alarm() == AlarmType::Corrupt);
        let seen = node.upkeep.seen();
        let has_lost_data =
            node.newest(Clearance::MEMBER).known_damage() > 0 || seen.files_lost.or(seen.store_damage).is_some();
        let damaged = has_lost_data.then_some((node.member_id, Condition::Damaged));
        let absent =
            self.reconfigure.check(|checks| checks.unhealthy_voters()).into_iter().map(|id| (id, Condition::Absent));
        corrupt.map(|it| (it.member_id, Condition::Corrupt)).chain(damaged).chain(absent).collect()
    }

    async fn find_at_its_urls(&self, request: &HelpRequest, applicant: &Applicant) -> Result<(), String> {
        let dialer = &self.node().dialer;
        let urls = &applicant.peer_urls[..applicant.peer_urls.len().min(MOST_URLS)];
        applicant.check_presence(&listen_to(dialer, urls).await)?;
        // Anybody can read the nonce there.
        let deny = |why| self.deny(request, format!("the request is not confirmed at this member's peer URLs: {why}"));
        request.prove(dialer, urls).await.map(drop).map_err(deny)
    }
}

/// Has this member promoted if it is a learner that has rejoined. Call this once it has published its attributes.
pub(crate) async fn complete_rejoin(reconfigure: Arc<Reconfigure>) {
    let node = &reconfigure.node;
    let is_due = |member: &Member| rejoin::is_to_be_promoted(node.cluster_id, member);
    if !node.membership().member(node.member_id).is_some_and(is_due) {
        return;
    }
    while node.is_learner() && !node.is_stopping() {
        match reconfigure.promote(node.member_id, None).await {
            Ok(_) => return info!("this member has rejoined its cluster as a voter"),
            Err(error) => debug!(%error, "this member is not promoted yet"),
        }
        tokio::time::sleep(Duration::from_millis(rejoin::PROMOTION_PAUSE_MS)).await;
    }
}

fn who(request: &HelpRequest) -> Who<'_> {
    let address = request.remote.rsplit_once(':').map_or(&request.remote[..], |(address, _)| address);
    Who { user: "", remote: &request.remote, address }
}
