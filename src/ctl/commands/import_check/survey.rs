//! Finds all members of a cluster, and asks each of them for its state.

use futures_util::future::join_all;
use lockstep_core::interop::release::Release;
use lockstep_host::client::{Client, Log, Retry, Settings, cluster};
use lockstep_proto::etcdserverpb::auth_client::AuthClient;
use lockstep_proto::etcdserverpb::{
    AuthStatusRequest, Member as Listed, MemberListRequest, MemberListResponse, StatusResponse,
};
use serde_json::Value;
use tokio::time::timeout;

use crate::client::connect;
use crate::flags::Flags;
use crate::survey::probe::status_and_version;
use crate::{Failure, code, security};

/// The errors of requests for which the user has too few rights.
const DENIALS: [&str; 8] = [
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
    "etcdserver: permission denied",
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    // The stream of a snapshot has these texts.
    "auth: user name is empty",
    "auth: user not found",
    "auth: permission denied",
];

/// What is known about a cluster.
#[derive(Debug)]
pub(super) struct Cluster {
    /// In the order of their names.
    pub members: Vec<Member>,
    pub users: Users,
}

/// Whether authentication is enabled.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Users {
    Disabled,
    Enabled,
    /// It is enabled, and the user of this command may not see enough. The text is the server's error.
    Denied(String),
    /// No member could tell.
    Unknown,
}

#[derive(Debug)]
pub(super) struct Member {
    pub id: u64,
    /// Empty if the member was added and has never started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
    /// The state of the member, or why it is not known.
    pub state: Result<State, String>,
}

#[derive(Clone, Debug)]
pub(super) struct State {
    pub endpoint: String,
    pub status: StatusResponse,
    /// Lockstep's version, or `None` if the member is an etcd.
    pub lockstep: Option<String>,
    /// The cluster version as this member knows it, such as `3.5`.
    pub cluster_version: Option<String>,
    pub quota_bytes: Option<u64>,
    /// Whether there are keys of the v2 API that clients can read.
    pub has_v2_keys: bool,
    /// The command line of an etcd. Empty if it is not known.
    pub command_line: Vec<Vec<u8>>,
    /// The error of a linearizable read, which needs the leader and a quorum.
    pub read_error: Option<String>,
}

impl Cluster {
    /// Whether any member knows a leader.
    pub(super) fn has_leader(&self) -> bool {
        self.members.iter().filter_map(Member::state).any(|state| state.status.leader != 0)
    }
}

impl Member {
    /// The name, or another way to name a member that has none yet.
    pub(super) fn shown(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }

    pub(super) fn state(&self) -> Option<&State> {
        self.state.as_ref().ok()
    }

    pub(super) fn is_lockstep(&self) -> bool {
        self.state().is_some_and(|state| state.lockstep.is_some())
    }

    pub(super) fn leads(&self) -> bool {
        self.state().is_some_and(|state| state.status.leader == self.id)
    }
}

impl State {
    pub(super) fn member_id(&self) -> u64 {
        self.status.header.unwrap_or_default().member_id
    }

    pub(super) fn revision(&self) -> i64 {
        self.status.header.unwrap_or_default().revision
    }

    fn cluster_id(&self) -> u64 {
        self.status.header.unwrap_or_default().cluster_id
    }
}

/// Asks the given endpoints for the members, and then every member. Fails if no endpoint answers.
pub(super) async fn survey(settings: &mut Settings, flags: &Flags) -> Result<Cluster, Failure> {
    let unreachable = |why: String| Failure::new(code::BAD_CONNECTION, why);
    let given = settings.endpoints.clone();
    let login = Client::new(settings, given.clone(), Log::Command).map_err(unreachable)?.log_in().await;
    let answers = join_all(given.iter().map(|endpoint| ask(settings, endpoint))).await;
    let (mut states, mut errors) = (Vec::new(), Vec::new());
    for (endpoint, answer) in given.iter().zip(answers) {
        match answer {
            Ok(state) => states.push(state),
            Err(why) if is_denied(&why) => {
                login.map_err(unreachable)?;
                return Ok(Cluster { members: Vec::new(), users: Users::Denied(why) });
            }
            Err(why) => errors.push(format!("{endpoint}: {why}{}", hint(endpoint, &why))),
        }
    }
    let Some(first) = states.iter().max_by_key(|state| state.status.leader != 0) else {
        return Err(unreachable(format!("no endpoint answers: {}", errors.join("; "))));
    };
    // Without a leader, nobody can log in. The report says so.
    if first.status.leader != 0 {
        login.map_err(unreachable)?;
    }
    if let Some(other) = states.iter().find(|state| state.cluster_id() != first.cluster_id()) {
        let text = format!("{} and {} belong to different clusters", first.endpoint, other.endpoint);
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    let list = match list(settings, first).await {
        Ok(list) => list,
        Err(why) if is_denied(&why) => return Ok(Cluster { members: Vec::new(), users: Users::Denied(why) }),
        Err(why) => return Err(Failure::new(code::ERROR, format!("failed to list the members: {why}"))),
    };
    let urls = list.members.iter().flat_map(|member| member.client_ur_ls.clone());
    settings.dialing.secure(flags, security::OWN, &urls.chain(given).collect::<Vec<_>>())?;
    let mut members = join_all(list.members.into_iter().map(|member| find(settings, &states, member))).await;
    // An etcd 3.5 tells its state to everybody, but the other members may not.
    if let Some(why) = members.iter().filter_map(|member| member.state.as_ref().err()).find(|why| is_denied(why)) {
        return Ok(Cluster { members: Vec::new(), users: Users::Denied(why.clone()) });
    }
    // Members without a name come last.
    members.sort_by_key(|member| (member.name.is_empty(), member.name.clone(), member.id));
    let users = users(settings, &members).await;
    Ok(Cluster { members, users })
}

/// The likely cause of a connection that has failed.
fn hint(endpoint: &str, why: &str) -> &'static str {
    match () {
        () if why.contains("signed by unknown authority") => ": name the CA of the members with --cacert",
        () if why.contains("certificate required") => ": name a client certificate with --cert and --key",
        () if why.contains("server preface") && !endpoint.starts_with("https://") => {
            ": does this port use TLS? then write https://"
        }
        () if why.ends_with("frame too large") => ": is this the member's client URL?",
        () => "",
    }
}

pub(super) fn is_denied(why: &str) -> bool {
    DENIALS.iter().any(|denial| why.contains(denial))
}

/// Adds the way out to an error if the user has too few rights.
pub(crate) fn explain_denial(why: String) -> String {
    if is_denied(&why) { format!("{why}: use --user with a user who has the role root") } else { why }
}

/// The members as this member knows them. It asks the leader before, if there is one.
async fn list(settings: &Settings, of: &State) -> Result<MemberListResponse, String> {
    let client = Client::new(settings, vec![of.endpoint.clone()], Log::Command)?;
    let list = async |linearizable| {
        let send = async |channel, request| cluster(channel).member_list(request).await;
        client.call(client.deadline(), Retry::Yes, MemberListRequest { linearizable }, send).await
    };
    if of.status.leader != 0
        && let Ok(found) = list(true).await
    {
        return Ok(found);
    }
    list(false).await
}

/// Asks a member for its state. Prefers an endpoint that the user has given: the URLs that a member advertises may
/// not be reachable from here.
async fn find(settings: &Settings, known: &[State], member: Listed) -> Member {
    let Listed { id, name, peer_ur_ls: peer_urls, client_ur_ls: client_urls, is_learner } = member;
    let mut state = match known.iter().find(|state| state.member_id() == id) {
        Some(state) => Ok(state.clone()),
        None => Err("it advertises no URL for clients".to_owned()),
    };
    for url in &client_urls {
        if state.is_ok() {
            break;
        }
        state = match ask(settings, url).await {
            // Clusters with the same token and URLs have the same member IDs.
            Ok(found) if known.iter().any(|state| state.cluster_id() != found.cluster_id()) => {
                Err(format!("{url} leads to a member of another cluster, {:x}", found.cluster_id()))
            }
            Ok(found) if found.member_id() != id => {
                Err(format!("{url} leads to member {:x}: see its --advertise-client-urls", found.member_id()))
            }
            answer => answer,
        };
    }
    Member { id, name, peer_urls, client_urls, is_learner, state }
}

/// Asks the server at this endpoint for its state.
async fn ask(settings: &Settings, endpoint: &str) -> Result<State, String> {
    connect(settings, endpoint).await?;
    let client = Client::new(settings, vec![endpoint.to_owned()], Log::Command)?;
    let (status, version) = status_and_version(&client).await?;
    let page = async |path| match timeout(settings.command_timeout, settings.page(endpoint, "GET", path)).await {
        Ok(Ok((status, body))) => (status, body),
        // Servers with --listen-client-http-urls have no pages here.
        _ => (0, String::new()),
    };
    let (_, metrics) = page("/metrics").await;
    let lockstep = version.or_else(|| label(&metrics, "lockstep_version"));
    let has_v2_keys = lockstep.is_none() && Release::of(&status.version) < Release(3, 6, 0) && {
        let (status, body) = page("/v2/keys/").await;
        // 401: the v2 API has users.
        status == 401 || status == 200 && has_nodes(&body)
    };
    let command_line = if lockstep.is_none() { command_line(&page("/debug/vars").await.1) } else { Vec::new() };
    let read_error = if status.is_learner { None } else { client.probe(client.deadline()).await.err() };
    Ok(State {
        endpoint: endpoint.to_owned(),
        lockstep,
        cluster_version: label(&metrics, "etcd_cluster_version")
            .or_else(|| Some(status.storage_version.clone()).filter(|version| !version.is_empty())),
        quota_bytes: number(&metrics, "etcd_server_quota_backend_bytes"),
        has_v2_keys,
        command_line,
        read_error: read_error.filter(|why| !is_denied(why)),
        status,
    })
}

/// The label of the metric `name` whose value is 1. Such metrics have a single label.
fn label(metrics: &str, name: &str) -> Option<String> {
    let mut values = metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{')?.split_once('"'));
    values.find_map(|(_, rest)| Some(rest.strip_suffix("\"} 1")?.to_owned()))
}

fn number(metrics: &str, name: &str) -> Option<u64> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    value.parse::<f64>().ok().map(|value| value as u64)
}

/// Whether the response for the root of the v2 API has any keys.
fn has_nodes(body: &str) -> bool {
    let response: Value = serde_json::from_str(body).unwrap_or_default();
    response["node"]["nodes"].as_array().is_some_and(|nodes| !nodes.is_empty())
}

/// The command line on the page `/debug/vars`.
fn command_line(body: &str) -> Vec<Vec<u8>> {
    let variables: Value = serde_json::from_str(body).unwrap_or_default();
    variables["cmdline"].as_array().into_iter().flatten().filter_map(Value::as_str).map(Vec::from).collect()
}

/// Asks whether authentication is enabled. In etcd the request goes through the log, so it needs a quorum.
async fn users(settings: &Settings, members: &[Member]) -> Users {
    let voters = members.iter().filter(|member| !member.is_learner).filter_map(Member::state);
    let endpoints = voters.filter(|state| state.read_error.is_none()).map(|state| state.endpoint.clone()).collect();
    let Ok(client) = Client::new(settings, endpoints, Log::Command) else { return Users::Unknown };
    let send = async |channel: lockstep_host::client::Channel, request| {
        AuthClient::new(channel.service).auth_status(request).await
    };
    match client.call(client.deadline(), Retry::Yes, AuthStatusRequest {}, send).await {
        Ok(status) if status.enabled => Users::Enabled,
        Ok(_) => Users::Disabled,
        Err(why) if is_denied(&why) => Users::Denied(why),
        Err(_) => Users::Unknown,
    }
}
