//! Finds flags with which a converted member could not reach its cluster, while etcd can still have its files back.
//!
//! Silence proves nothing: a stopped cluster is converted, too, and its members may start one after the other.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_core::member::membership::Membership;
use lockstep_host::net::tls::dry_run::{self, Role};
use lockstep_host::net::url::{Url, strings};

use crate::config::Config;
use crate::peer::Peers;

const ASK_LIMIT: Duration = Duration::from_secs(1);
/// A peer that is just stopping closes connections, too. So a rejection counts only if it is repeated after this time.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn check(config: &Config, peers: Peers<'_>, id: u64, membership: &Membership) -> Result<(), String> {
    let others = Vec::from_iter(membership.members().filter(|it| it.id != id).flat_map(|it| it.peer_urls.clone()));
    let own = membership.member(id).into_iter().flat_map(|member| &member.peer_urls);
    let own = Vec::from_iter(own.filter_map(|url| Url::parse(url).ok()));
    // Nobody calls a single member, unless others are to add themselves at the address that it advertises.
    let is_expected = |url: &Url| config.initial_advertise_peer_urls.iter().any(|it| it.host_port() == url.host_port());
    let is_called = !others.is_empty() || config.auto_rejoin && own.iter().any(is_expected);
    if !is_called || config.force_new_cluster {
        return Ok(());
    }
    if !own.iter().any(|url| is_served(config, url)) {
        return Err(format!(
            "the other members call this one at {}, but --listen-peer-urls is {}",
            strings(&own).join(","),
            strings(&config.listen_peer_urls).join(",")
        ));
    }
    let mut is_admitted = ask(peers, &others).await;
    if is_admitted.is_err() {
        tokio::time::sleep(PAUSE).await;
        is_admitted = ask(peers, &others).await;
    }
    if is_admitted? || others.is_empty() { Ok(()) } else { check_certificate(config, &own) }
}

/// Whether calls to this URL of the member list can arrive at a listener.
fn is_served(config: &Config, url: &Url) -> bool {
    let is_local = |url: &Url| {
        let host = url.host_port().0.trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    // A URL that the flags name may be that of a proxy.
    let is_advertised = config.initial_advertise_peer_urls.contains(url);
    let at_port = Vec::from_iter(config.listen_peer_urls.iter().filter(|it| it.host_port().1 == url.host_port().1));
    let fits = |it: &&Url| it.is_tls() == url.is_tls() && (is_advertised || is_local(url) || !is_local(it));
    if at_port.is_empty() { is_advertised } else { at_port.iter().any(fits) }
}

/// Whether a peer has answered. Fails if none has, and one has rejected this member.
async fn ask(peers: Peers<'_>, urls: &[String]) -> Result<bool, String> {
    let answers = join_all(urls.iter().map(|url| peers.admits(url, ASK_LIMIT))).await;
    if answers.contains(&Ok(true)) {
        return Ok(true);
    }
    let rejection = urls.iter().zip(answers).find_map(|(url, answer)| Some((url, answer.err()?)));
    rejection.map_or(Ok(false), |(url, why)| Err(format!("no peer accepts this member: {url}: {why}")))
}

/// Verifies this member's certificate as a peer with the same CA would.
fn check_certificate(config: &Config, own: &[Url]) -> Result<(), String> {
    let (file, mut settings) = (&config.peer_tls.cert_file, config.peer_tls.server().common);
    settings.allowed_common_names.clear();
    settings.allowed_hostnames.clear();
    let mut verdict = Ok(());
    for url in own {
        if file.is_empty() || !url.is_tls() || url.is_unix() {
            return Ok(());
        }
        let verified = dry_run::verify(file, Role::ServerAt(url.host_port().0), &settings);
        let Err(why) = verified else { return Ok(()) };
        verdict = Err(format!("peers would refuse --peer-cert-file at {}: {why}", url.as_str()));
    }
    verdict
}
