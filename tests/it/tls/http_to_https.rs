//! A running cluster begins to use TLS, member by member, while clients write. `docs/operating/tls.md` has
//! the same steps for operators, and `runbook` runs them with a real etcd, too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lockstep::proto::etcdserverpb::cluster_client::ClusterClient;
use lockstep::proto::etcdserverpb::{Member as Listed, MemberListRequest, MemberUpdateRequest, RangeRequest};
use lockstep_host::client::{Client, Retry};
use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::tls;
use parking_lot::Mutex;

use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind, Member};
use crate::util::load::{Load, client};
use crate::util::oracle::Etcd;
use crate::util::wait::eventually;

/// One certificate for all members and clients.
struct Certificate {
    _authority: Authority,
    files: tls::Settings,
    client: Arc<tls::Client>,
}

impl Certificate {
    fn new() -> Certificate {
        let authority = Authority::new();
        let files = authority.issue("everybody", &["localhost", "127.0.0.1"]);
        let settings = tls::ClientSettings { common: files.clone(), ..tls::ClientSettings::default() };
        Certificate { _authority: authority, files, client: Arc::new(tls::Client::new(settings).unwrap()) }
    }

    fn give_to(&self, member: &mut Member) {
        for start in ["", "peer-"] {
            set(member, &format!("{start}cert-file"), &self.files.cert_file);
            set(member, &format!("{start}key-file"), &self.files.key_file);
            set(member, &format!("{start}trusted-ca-file"), &self.files.trusted_ca_file);
        }
    }

    /// Sends a GET, and returns the status of the response.
    fn get(&self, load: &Load, url: &str, path: &str) -> Result<u16, String> {
        let dialer = Dialer { tls: Some(self.client.clone()), ..Dialer::default() };
        let answer = load.runtime.block_on(dialer.request(&Address::of(url, false), "GET", path));
        answer.map(|(status, _)| status)
    }
}

/// Sets a flag of a member for its next start.
fn set(member: &mut Member, flag: &str, value: &str) {
    let start = format!("--{flag}=");
    member.args_mut().retain(|arg| !arg.starts_with(&start));
    member.args_mut().push(start + value);
}

fn secure(url: &str) -> String {
    url.replace("http://", "https://")
}

fn with_both(url: &str) -> String {
    format!("{url},{}", secure(url))
}

fn members(load: &Load, client: &Client) -> Vec<Listed> {
    let send = async |channel: lockstep_host::client::Channel, request| {
        ClusterClient::new(channel.service).member_list(request).await
    };
    let request = MemberListRequest { linearizable: true };
    let listed = load.runtime.block_on(client.call(client.deadline(), Retry::Yes, request, send));
    listed.expect("the members are listed").members
}

#[test]
fn a_running_cluster_moves_from_http_to_https() {
    let certificate = Certificate::new();
    let mut cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let urls: Vec<String> = cluster.members.iter().map(Member::client_url).collect();
    let secure_urls: Vec<String> = urls.iter().map(|url| secure(url)).collect();
    let current = Arc::new(Mutex::new(client(urls.clone(), None)));
    let mut load = Load::new();
    for i in 0..3 {
        let current = current.clone();
        load.write(&format!("writer-{i}"), move || current.lock().clone());
    }
    load.progress(20);

    // First round: the members get certificates. They accept both kinds of clients, and can connect to members that use
    // TLS.
    for (member, url) in cluster.members.iter_mut().zip(&urls) {
        member.terminate();
        // The other two have a quorum.
        load.progress(20);
        certificate.give_to(member);
        set(member, "listen-client-urls", &with_both(url));
        set(member, "advertise-client-urls", &with_both(url));
        member.spawn();
        member.wait_ready();
    }
    let secure_client = client(secure_urls.clone(), Some(certificate.client.clone()));
    *current.lock() = secure_client.clone();
    load.progress(20);

    // Second round: the members accept only TLS. `--initial-cluster` still has the old URLs, which does not matter to
    // members that have a log.
    for (member, url) in cluster.members.iter_mut().zip(&secure_urls) {
        let peer_url = secure(&member.peer_url());
        let listed = members(&load, &secure_client).into_iter().find(|listed| listed.name == member.name);
        let request = MemberUpdateRequest { id: listed.expect("a member").id, peer_ur_ls: vec![peer_url.clone()] };
        let send = async |channel: lockstep_host::client::Channel, request| {
            ClusterClient::new(channel.service).member_update(request).await
        };
        let update = secure_client.call(secure_client.deadline(), Retry::Yes, request, send);
        load.runtime.block_on(update).expect("the member is updated");
        member.terminate();
        load.progress(20);
        set(member, "listen-client-urls", url);
        set(member, "advertise-client-urls", url);
        set(member, "listen-peer-urls", &peer_url);
        set(member, "initial-advertise-peer-urls", &peer_url);
        member.spawn();
        eventually("the member is healthy", || certificate.get(&load, url, "/health") == Ok(200));
    }
    load.progress(20);

    let writes = load.stop();
    assert!(writes.longest_gap < Duration::from_secs(10), "{:?}", writes.longest_gap);
    for listed in members(&load, &secure_client) {
        assert!(listed.peer_ur_ls.iter().chain(&listed.client_ur_ls).all(|url| url.starts_with("https://")));
    }
    // No acknowledged write is lost, on any member.
    for url in &secure_urls {
        let client = secure_client.at(url);
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let found = load.runtime.block_on(client.range_until(client.deadline(), all)).expect("a range");
        let found: BTreeMap<_, _> = found.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();
        for key in &writes.acknowledged {
            assert_eq!(found.get(key.as_bytes()).map(|value| &value[..]), Some(key.as_bytes()), "{url} lacks {key}");
        }
    }
}

/// etcd accepts both schemes on one client port. Lockstep does so on the peer port, too.
#[test]
fn http_and_https_can_share_a_port() {
    let certificate = Certificate::new();
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(mut cluster) = Cluster::prepare(kind, 1, &[]) else { continue };
        let member = &mut cluster.members[0];
        let (url, peer_url) = (member.client_url(), member.peer_url());
        certificate.give_to(member);
        set(member, "listen-client-urls", &with_both(&url));
        if kind == Kind::Lockstepd {
            set(member, "listen-peer-urls", &with_both(&peer_url));
        }
        member.spawn();
        member.wait_ready();
        let load = Load::new();
        for url in [url.clone(), secure(&url)] {
            assert_eq!(certificate.get(&load, &url, "/health"), Ok(200), "{kind:?} {url}");
            let client = client(vec![url], Some(certificate.client.clone()));
            assert_eq!(members(&load, &client).len(), 1);
        }
        if kind == Kind::Lockstepd {
            for url in [peer_url.clone(), secure(&peer_url)] {
                assert_eq!(certificate.get(&load, &url, "/version"), Ok(200), "{url}");
            }
        }
    }
}
