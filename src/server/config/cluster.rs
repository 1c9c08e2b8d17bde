//! The cluster that a new member bootstraps or joins: defaults derived from the name and the host, and etcd's
//! checks of `--initial-cluster`. The only I/O here resolves names, and looks up the host's own address.

use std::collections::BTreeMap;
use std::net::UdpSocket;

use lockstep_core::member::membership::Member;
use lockstep_host::net::initial_cluster::{self, Bootstrap};
use lockstep_host::net::url::Url;

use super::flags::Note;
use super::{Config, DEFAULT_INITIAL_CLUSTER, DEFAULT_NAME};
use crate::peer::RemoteCluster;

/// Fills in defaults like etcd's `UpdateDefaultClusterFromName`. If `--name` is set and `--initial-cluster` is not,
/// the initial cluster consists of this member under that name. If the member listens on `0.0.0.0`, advertised URLs
/// that still have their default get the host's address instead of `localhost`.
pub(crate) fn fill_defaults(config: &mut Config) -> Option<Note> {
    let mut used = None;
    let wants = |advertised: &[Url], default: &str, listened: &[Url]| {
        matches!(advertised, [one] if one.as_str() == default)
            && listened.first().is_some_and(|u| u.host_port().0 == "0.0.0.0")
    };
    let peers = wants(&config.initial_advertise_peer_urls, "http://localhost:2380", &config.listen_peer_urls);
    let clients = wants(&config.advertise_client_urls, "http://localhost:2379", &config.listen_client_urls);
    if let Some(host) = (peers || clients).then(default_host).flatten() {
        let at = |listened: &[Url]| {
            let port = listened.first().map_or("", |u| u.host_port().1);
            Url::parse(&format!("http://{host}:{port}")).ok()
        };
        if let Some(url) = peers.then(|| at(&config.listen_peer_urls)).flatten() {
            config.initial_advertise_peer_urls = vec![url];
        }
        if let Some(url) = clients.then(|| at(&config.listen_client_urls)).flatten() {
            config.advertise_client_urls = vec![url];
        }
        used = Some(Note::DetectedHost(host));
    }
    if config.name != DEFAULT_NAME && config.initial_cluster == DEFAULT_INITIAL_CLUSTER {
        let name = if config.name.is_empty() { DEFAULT_NAME } else { &config.name };
        let members: Vec<String> = config.initial_advertise_peer_urls.iter().map(|u| format!("{name}={u}")).collect();
        config.initial_cluster = members.join(",");
    }
    used
}

/// See [`Config::bootstrap`].
pub(crate) fn bootstrap(config: &Config) -> Result<Bootstrap, String> {
    let members = initial(config)?;
    initial_cluster::build(&config.name, &config.initial_advertise_peer_urls, members, &config.initial_cluster_token)
}

/// See [`Config::peers_to_ask`].
pub(crate) fn peers_to_ask(config: &Config) -> Result<Vec<String>, String> {
    let members = initial(config)?;
    initial_cluster::check_duplicates(&members)?;
    let others = members.iter().filter(|(name, _)| **name != config.name).flat_map(|(_, urls)| urls);
    let mut urls: Vec<String> = others.map(Url::to_string).collect();
    urls.sort();
    Ok(urls)
}

/// See [`Config::join`].
pub fn join(config: &Config, existing: &RemoteCluster) -> Result<u64, String> {
    let members = initial(config)?;
    let refuse = |why: String| format!("error validating peerURLs {}: {why}", cluster_text(existing));
    let mut theirs: Vec<_> = existing.members.iter().collect();
    theirs.sort_by_key(|member| member.id);
    // A manager's inventory lacks the replicas. Peers list them as learners, and tell no more.
    if theirs.len() > members.len() {
        theirs.retain(|member| !member.is_learner || find(&members, member).is_ok());
    }
    if theirs.len() != members.len() {
        return Err(refuse("member count is unequal".to_owned()));
    }
    let mut own = None;
    for member in theirs {
        if *find(&members, member).map_err(&refuse)? == config.name {
            own = Some(member.id);
        }
    }
    // Each existing member has matched a name in `--initial-cluster`, and there are as many names as members. So if
    // none of them has matched this member's name, two of them have matched the same name.
    own.ok_or_else(|| refuse("member count is unequal".to_owned()))
}

/// The name under which `--initial-cluster` has the peer URLs of this member.
fn find<'a>(members: &'a BTreeMap<String, Vec<Url>>, member: &Member) -> Result<&'a String, String> {
    let mut urls = member.peer_urls.iter().map(|url| Url::parse(url)).collect::<Result<Vec<Url>, String>>()?;
    urls.sort();
    let mut last = String::new();
    for (name, listed) in members {
        match initial_cluster::check_equal(&urls, listed) {
            Ok(()) => return Ok(name),
            Err(why) => last = why,
        }
    }
    let (id, urls) = (member.id, member.peer_urls.join(" "));
    Err(format!("PeerURLs: no match found for existing member ({id:x}, [{urls}]), last resolver error ({last})"))
}

/// The cluster as etcd prints it in the error of `join`.
fn cluster_text(cluster: &RemoteCluster) -> String {
    let member = |m: &Member| {
        let Member { id, peer_urls, name, client_urls, is_learner } = m;
        format!(
            "&{{ID:{id:x} RaftAttributes:{{PeerURLs:[{}] IsLearner:{is_learner}}} Attributes:{{Name:{name} \
             ClientURLs:[{}]}}}}",
            peer_urls.join(" "),
            client_urls.join(" ")
        )
    };
    let members: Vec<String> = cluster.members.iter().map(member).collect();
    format!("{{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}", cluster.cluster_id, members.join(" "))
}

/// Parses `--initial-cluster`, which must include this member.
fn initial(config: &Config) -> Result<BTreeMap<String, Vec<Url>>, String> {
    let members = initial_cluster::parse(&config.initial_cluster)
        .map_err(|e| format!("error setting up initial cluster: {e}"))?;
    match members.contains_key(&config.name) {
        true => Ok(members),
        false => Err(format!("couldn't find local name {:?} in the initial cluster configuration", config.name)),
    }
}

/// The source address of this host's default route. Connecting a UDP socket sends no packet.
fn default_host() -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("198.51.100.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip().to_string()).filter(|ip| ip != "0.0.0.0")
}
