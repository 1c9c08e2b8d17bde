//! The node, services and jobs of one member, without its threads and sockets. The simulator runs the stages and the
//! tasks, and calls this as the threads and the connections of a server do.
//!
//! All calls must come from within [`enter`], and a paused runtime.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, Response};
use bytes::Bytes;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use lockstep_core::member::auth::Auth;
use lockstep_core::member::driver::{ConsensusStage, Notice, Stages, ToApply, ToConsensus};
use lockstep_core::member::fair::{Flow, work};
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::leaderless::STREAM_ELECTIONS;
use lockstep_core::member::lease;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::tenants::Tenants;
use lockstep_core::member::v2;
use lockstep_core::member::watch::{Feed, Subscriber, Watchers};
use lockstep_host::net::dialer::Dialer;
use lockstep_host::os::queue::Receiver;
use lockstep_http2::{Answer, Head};
use lockstep_proto::etcdserverpb::V2Request;
use lockstep_proto::raftpb::Message;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::api;
use crate::auth::denied::Denials;
use crate::auth::passwords;
use crate::auth::tokens::{self, Tokens};
use crate::auth::users::Users;
use crate::cluster::peer_handler::answer_about_lease;
use crate::cluster::reconfigure::Reconfigure;
use crate::connection::app::{App, Pings};
use crate::connection::limits::Account;
use crate::environment::{self, Environment, Parcel};
use crate::jobs::compactor::{self, Retention};
use crate::jobs::{
    alarms, cluster_version, corruption, data_check, defrag, first_election, quota, skip, v2_expiry, versions,
};
use crate::node::cluster_state::ClusterState;
use crate::node::fairness::{Fairness, Gates};
use crate::node::leases::{self, Leases};
use crate::node::lifecycle::Lifecycle;
use crate::node::registries::Registries;
use crate::node::registry::Registry;
use crate::node::space::Space;
use crate::node::threads::{self, Fatal, RealClock};
use crate::node::upkeep::Upkeep;
use crate::node::v2::{V2, Wanted};
use crate::node::views::Views;
use crate::node::{Node, Parts, watching};
use crate::peer::stand_in::Question;
use crate::peer::{self, Chunks, Taking};
use crate::pool::blocking::Pool;
use crate::telemetry::Telemetry;
use crate::telemetry::process::METRICS;

const MAX_REQUEST_BYTES: usize = 3 << 19;
/// Longer than all jumps of a clock in a run.
const TOKEN_TTL: Duration = Duration::from_secs(10_000_000);

/// What flags decide in a server, and sizes that are fixed there.
pub struct Settings {
    pub cluster_id: u64,
    pub first_request_id: u64,
    pub heartbeat: Duration,
    pub election_ms: u64,
    pub request_timeout: Duration,
    pub lease: lease::Settings,
    pub min_lease_ttl_s: i64,
    pub quota_bytes: Option<u64>,
    pub is_replica: bool,
    /// The least size of the gates before consensus.
    pub gate_bytes: Option<u64>,
    pub max_txn_ops: usize,
    pub txn_limits: work::Limits,
    pub early_progress: Option<Duration>,
}

/// The periodic jobs that flags enable.
#[derive(Clone, Copy, Debug, Default)]
pub struct Jobs {
    pub quota_auto_heal: bool,
    pub auto_defrag: bool,
    /// With the interval of the compactor by revisions.
    pub auto_compaction: Option<(Retention, u64)>,
    pub corrupt_check: Option<Duration>,
    pub data_check: Option<Duration>,
    pub advances_election_ticks: bool,
}

pub struct Server {
    node: Arc<Node>,
    app: App,
    pool: Pool,
    transport: peer::Transport,
    election_ticks: u64,
    heartbeat: Duration,
    to_consensus: Receiver<ToConsensus>,
    to_apply: Receiver<ToApply>,
}

/// The events of a watch of the v2 API. `None` says that some are lost.
pub type V2Events = BoxStream<'static, Option<Arc<v2::Event>>>;

#[derive(Clone, Copy, Debug)]
pub enum Startup {
    /// The member has applied its own publication.
    Published,
    /// A new history has skipped its revisions, too.
    Serves,
}

/// The zero of a process's clock.
pub struct Epoch(RealClock);

/// Gives the thread its former environment again when it is dropped.
pub struct Entered(Option<Rc<dyn Environment>>);

pub fn enter(environment: Rc<dyn Environment>) -> Entered {
    Entered(environment::replace(Some(environment)))
}

impl Drop for Entered {
    fn drop(&mut self) {
        environment::replace(self.0.take());
    }
}

impl Epoch {
    pub fn now() -> Epoch {
        Epoch(RealClock::start())
    }
}

impl Server {
    pub fn new(
        settings: &Settings,
        Epoch(clock): Epoch,
        stages: &Stages,
        feed: Arc<Feed>,
        lanes: Vec<Subscriber>,
    ) -> Server {
        let (mailbox, to_consensus, to_apply) = threads::mailbox_without_threads();
        let (applier, status) = (stages.apply.applier(), stages.consensus.consensus().status());
        let telemetry = Arc::new(Telemetry::new(METRICS.clone()));
        let leaderless = Duration::from_millis(STREAM_ELECTIONS * settings.election_ms);
        let tokens = Tokens::new(tokens::Settings::Simple, TOKEN_TTL);
        let registries = Registries::open(lanes.len(), &mailbox, clock, settings.first_request_id);
        let watching = watching::open_watching(lanes, clock, settings.election_ms, settings.early_progress);
        let node = Arc::new(Node::new(Parts {
            member_id: status.id,
            cluster_id: settings.cluster_id,
            max_request_bytes: MAX_REQUEST_BYTES,
            request_timeout: settings.request_timeout,
            users: Users::new(
                applier.auth().clone(),
                tokens,
                *passwords::COSTS.start(),
                Denials::new(telemetry.clone()),
            ),
            txn_limits: settings.txn_limits,
            dialer: Dialer::default(),
            mailbox,
            clock,
            cluster: ClusterState::new(
                status,
                applier.membership().clone(),
                settings.is_replica,
                leaderless,
                &telemetry.metrics,
            ),
            views: Views::new(applier.view(), feed, watching),
            space: Space::new(settings.quota_bytes.map_or(-1, |bytes| bytes as i64), Default::default()),
            lifecycle: Lifecycle::new(false, watch::Sender::default()),
            upkeep: Upkeep::new(Arc::default()),
            leases: Leases::new(settings.lease, settings.min_lease_ttl_s),
            fairness: Fairness::new(settings.gate_bytes.map_or_else(Gates::default, Gates::new)),
            registries,
            v2: V2::new(applier.v2_tree()),
            telemetry,
        }));
        let (transport, tick) = (no_peers(&node), settings.heartbeat);
        let reconfigure =
            Reconfigure { node: node.clone(), transport: transport.clone(), strict: true, max_learners: 1, tick };
        let services = api::services(node.clone(), Arc::new(reconfigure), settings.max_txn_ops);
        let app = App::of_services(services.direct, services.router, axum::Router::new(), Pings::Unlimited);
        let mut pool = Pool::for_cores(usize::MAX);
        pool.runtime = Some(Handle::current());
        let election_ticks = settings.election_ms / tick.as_millis() as u64;
        Server { node, app, pool, transport, election_ticks, heartbeat: settings.heartbeat, to_consensus, to_apply }
    }

    /// The calls until the next one of these come from the thread that serves this lane, which counts from 1, or
    /// from the main runtime.
    pub fn switch_to(&self, lane: Option<usize>) {
        Registry::set_here(lane.map(|lane| self.node.registries_of_lanes()[lane - 1].clone()));
        self.pool.clone().use_here();
    }

    /// The task that takes requests and answers between this lane and the stages.
    pub fn pass_requests(&self, lane: usize) -> BoxFuture<'static, ()> {
        self.node.registries_of_lanes()[lane - 1].clone().run().boxed()
    }

    pub fn serve_watchers(&self, lane: usize) -> BoxFuture<'static, ()> {
        self.node.views.watching()[lane - 1].clone().run(self.node.clone()).boxed()
    }

    /// The lease keeper and the periodic jobs. A job calls `give_up` to end the process.
    pub fn jobs(&self, jobs: Jobs, give_up: Fatal) -> Vec<BoxFuture<'static, ()>> {
        let node = || self.node.clone();
        let optional = [
            jobs.advances_election_ticks.then(|| {
                first_election::advance(node(), self.transport.clone(), self.heartbeat, self.election_ticks, true)
                    .boxed()
            }),
            jobs.auto_defrag.then(|| defrag::run(node(), false).boxed()),
            jobs.auto_compaction.map(|(retention, interval_ms)| compactor::run(node(), retention, interval_ms).boxed()),
            jobs.corrupt_check.map(|interval| corruption::check_every(node(), interval, give_up.clone()).boxed()),
            jobs.corrupt_check.map(|interval| corruption::check_compactions(node(), interval, give_up.clone()).boxed()),
            jobs.data_check.map(|interval| data_check::run(node(), interval, false, give_up.clone()).boxed()),
        ];
        let always = [
            leases::keep(node()).boxed(),
            quota::look_after(node(), jobs.quota_auto_heal).boxed(),
            alarms::run(node()).boxed(),
            v2_expiry::run(node()).boxed(),
        ];
        always.into_iter().chain(optional.into_iter().flatten()).collect()
    }

    /// What a member does between its boot and its first client, and the jobs that belong to that. `reach` is called
    /// after each step.
    pub fn start(
        &self,
        name: String,
        client_urls: Vec<String>,
        newest: Generation,
        reach: Box<dyn Fn(Startup)>,
    ) -> LocalBoxFuture<'static, ()> {
        let (node, transport) = (self.node.clone(), self.transport.clone());
        Box::pin(async move {
            environment::spawn(cluster_version::decide(node.clone()));
            let asked_before = node.membership().asked(node.member_id);
            let publication = versions::publish(&node, &name, &client_urls, newest).map(|()| reach(Startup::Published));
            skip::publish(&node, &transport, publication).await;
            reach(Startup::Serves);
            if newest == Generation::NEWEST {
                versions::publish_when_asked(node, name, client_urls, asked_before).await;
            }
        })
    }

    /// Takes what the tasks have sent to the stages.
    pub fn take_messages(&self, to_consensus: &mut Vec<ToConsensus>, to_apply: &mut Vec<ToApply>) {
        self.to_consensus.take_arrived(to_consensus);
        self.to_apply.take_arrived(to_apply);
    }

    pub fn tell(&self, notice: Notice) {
        self.node.tell(notice);
    }

    pub fn end_step_of_apply(&self) {
        self.node.end_step_of_apply();
    }

    pub fn end_step_of_consensus(&self, stage: &ConsensusStage, shows_progress: bool) {
        self.node.end_step_of_consensus(stage);
        if shows_progress {
            self.node.take_progress(stage, self.heartbeat);
        }
    }

    /// What the thread `timers` does ten times a second.
    pub fn tick(&self) {
        self.node.tick();
    }

    /// A client connects, perhaps with a certificate that has this name.
    pub fn connect(&self, remote: String, certificate: Option<&str>) -> Account {
        Account::new(self.app.limits.clone(), remote, u32::MAX, true, certificate.map(Arc::from), "")
    }

    /// Answers a call of gRPC.
    pub fn call(
        &self,
        account: &Account,
        path: &'static str,
        headers: HeaderMap,
        body: Body,
    ) -> BoxFuture<'static, Response<Body>> {
        let mut request = Request::post(path).version(http::Version::HTTP_2).body(body).expect("the path is valid");
        *request.headers_mut() = headers;
        let (account, app) = (account.clone(), self.app.clone());
        async move { account.serve(&app, request).await.map(Body::new) }.boxed()
    }

    /// Answers a call whose only message has arrived with its head. `None` if it is no short call.
    pub fn call_directly(
        &self,
        account: &Account,
        path: &'static str,
        headers: HeaderMap,
        message: Bytes,
    ) -> Option<BoxFuture<'static, Result<Bytes, Response<Body>>>> {
        let path = http::Uri::from_static(path);
        let head = Head { method: Method::POST, path, authority: None, headers, length: None, bytes: 0 };
        let answering = self.app.call(&Arc::new(head))?.answer(account, message);
        Some(Box::pin(async {
            match answering.await {
                Answer::Message(message) => Ok(message),
                Answer::Response(response) => Err(response.map(Body::new)),
            }
        }))
    }

    /// `request` gets the member's wall clock.
    pub fn v2_write(
        &self,
        flow: Flow,
        request: impl FnOnce(i64) -> V2Request + Send + 'static,
    ) -> BoxFuture<'static, Result<v2::Answer, v2::Error>> {
        let node = self.node.clone();
        async move { node.v2_propose_in_turn(request(environment::unix_ns()), flow).await }.boxed()
    }

    pub fn v2_get(&self, path: Vec<u8>, quorum: bool) -> BoxFuture<'static, Result<v2::Answer, v2::Error>> {
        let node = self.node.clone();
        async move { node.v2_get(path, quorum).await.map(v2::Answer::Found) }.boxed()
    }

    pub fn v2_watch(
        &self,
        account: Account,
        watch: v2::Watch,
    ) -> BoxFuture<'static, Result<(v2::Watching, V2Events), v2::Error>> {
        let (node, v2::Watch { key, is_recursive, is_stream, since, .. }) = (self.node.clone(), watch);
        Box::pin(async move {
            let (index, event, events) =
                node.v2_watch(Wanted { key, is_recursive, is_stream, since }, Some(account)).await?;
            Ok((v2::Watching { index, event }, events.map(Result::ok).boxed()))
        })
    }

    pub fn answer_peer(&self, question: Parcel) -> BoxFuture<'static, Parcel> {
        let node = self.node.clone();
        Box::pin(async move {
            match *question.downcast().expect("a member has asked") {
                Question::Lease(question) => Box::new(answer_about_lease(&node, question).await) as Parcel,
                Question::Hash { revision } => Box::new(corruption::answer(&node, revision).await),
                Question::DataCheck { revision, kind } => Box::new(data_check::answer(&node, revision, kind).await),
            }
        })
    }

    /// The transport reaches this peer through another member, or directly again.
    pub fn set_detour(&self, peer: u64, via: Option<u64>) {
        self.node.cluster.set_detour(peer, via);
    }

    pub fn lift_quota(&self) {
        self.node.space.lift_quota();
    }

    /// Whether the connections of clients are closed, so that they move to other members.
    pub fn diverts_clients(&self) -> bool {
        self.node.lifecycle.diverted().is_some()
    }

    pub fn compaction_hashes(&self) -> CompactionHashes {
        self.node.views.compaction_hashes().clone()
    }

    pub fn auth(&self) -> Arc<Auth> {
        self.node.auth()
    }

    pub fn tenants(&self) -> Arc<Tenants> {
        self.node.fairness.tenants()
    }

    pub fn owner(&self, token: &str) -> Option<Arc<str>> {
        Some(self.node.users.tokens.owner(token)?.user)
    }

    pub fn inspect_watchers(&self, lane: usize, look: impl FnOnce(&Watchers)) {
        self.node.views.watching()[lane - 1].inspect(look);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        Registry::set_here(None);
        Pool::for_cores(1).use_here();
    }
}

/// The services need a transport. Their questions do not reach it: see [`peer::stand_in`].
fn no_peers(node: &Node) -> peer::Transport {
    let config = peer::Config {
        member_id: node.member_id,
        cluster_id: node.cluster_id,
        server_version: lockstep_core::ETCD_VERSION.to_owned(),
        min_cluster_version: lockstep_core::ETCD_VERSION.to_owned(),
        peer_urls: Vec::new(),
        max_message_bytes: 0,
        max_connections: 0,
        dialer: Dialer::default(),
        timeouts: Default::default(),
    };
    peer::Transport::new(config, Arc::new(NoPeers))
}

struct NoPeers;

impl peer::Handler for NoPeers {
    fn message(&self, _: Message) {}

    fn unreachable(&self, _: u64) {}

    fn snapshot_status(&self, _: u64, _: bool) {}

    fn open_snapshot(&self, _: u64) -> Option<Chunks> {
        None
    }

    fn snapshot(&self, _: Message, _: Chunks) -> Taking<'_> {
        unreachable!("no peer is connected")
    }

    fn members_json(&self) -> Vec<u8> {
        Vec::new()
    }

    fn version_json(&self) -> Vec<u8> {
        Vec::new()
    }

    fn is_removed(&self, _: u64) -> bool {
        false
    }
}
