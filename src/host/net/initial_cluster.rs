//! The members of a new cluster, as `--initial-cluster` lists them, with etcd's checks and errors. The only I/O is
//! the resolution of host names.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use lockstep_core::member::membership::ids;

use super::hosts_file;
use super::sockets::lookup_failure;
use super::url::{self, Url};

const RESOLVE_LIMIT: Duration = Duration::from_secs(30);
const RESOLVE_RETRY: Duration = Duration::from_secs(1);

/// The members of a new cluster, with the ids of the members and of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    pub cluster_id: u64,
    pub local_id: u64,
    /// Sorted by id.
    pub members: Vec<BootstrapMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapMember {
    pub id: u64,
    pub name: String,
    /// Sorted.
    pub peer_urls: Vec<String>,
}

/// Computes the initial members from the texts of the flags. `advertised` is `--initial-advertise-peer-urls`.
pub fn bootstrap_of(name: &str, advertised: &str, initial_cluster: &str, token: &str) -> Result<Bootstrap, String> {
    let mut advertised = advertised.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    advertised.sort();
    build(name, &advertised, parse(initial_cluster)?, token)
}

/// Checks the members that `--initial-cluster` lists, and computes the ids. `name` and `advertised` are the name
/// and the peer URLs of this member.
pub fn build(
    name: &str,
    advertised: &[Url],
    members: BTreeMap<String, Vec<Url>>,
    token: &str,
) -> Result<Bootstrap, String> {
    let Some(own) = members.get(name) else {
        return Err(format!("couldn't find local name {name:?} in the initial cluster configuration"));
    };
    advertised_is_listed(name, advertised, own)?;
    check_duplicates(&members)?;
    let mut list: Vec<BootstrapMember> = members
        .iter()
        .map(|(name, urls)| {
            let peer_urls = url::strings(urls);
            BootstrapMember { id: ids::member_id(&peer_urls, token), name: name.clone(), peer_urls }
        })
        .collect();
    list.sort_by_key(|member| member.id);
    let local_id = ids::member_id(&url::strings(own), token);
    let ids: Vec<u64> = list.iter().map(|member| member.id).collect();
    Ok(Bootstrap { cluster_id: ids::cluster_id(&ids), local_id, members: list })
}

/// Parses the text of `--initial-cluster`, a list of `name=url` pairs. A member with several URLs has several
/// pairs.
pub fn parse(text: &str) -> Result<BTreeMap<String, Vec<Url>>, String> {
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for pair in text.split(',').filter(|p| !p.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        members.entry(name.to_string()).or_default().push(Url::parse(url)?);
    }
    members.values_mut().for_each(|urls| urls.sort());
    Ok(members)
}

/// Checks that no URL occurs twice.
pub fn check_duplicates(members: &BTreeMap<String, Vec<Url>>) -> Result<(), String> {
    let mut all: Vec<&Url> = members.values().flatten().collect();
    all.sort();
    match all.windows(2).any(|pair| pair[0] == pair[1]) {
        true => Err(format!("initial cluster {} has duplicate url", map_text(members))),
        false => Ok(()),
    }
}

fn map_text(members: &BTreeMap<String, Vec<Url>>) -> String {
    let mut pairs: Vec<String> =
        members.iter().flat_map(|(name, urls)| urls.iter().map(move |u| format!("{name}={u}"))).collect();
    pairs.sort();
    pairs.join(",")
}

fn advertised_is_listed(name: &str, advertised: &[Url], listed: &[Url]) -> Result<(), String> {
    let Err(why) = check_equal(advertised, listed) else { return Ok(()) };
    let without = |of: &[Url], others: &[Url]| -> Vec<String> {
        of.iter().filter(|u| !others.contains(u)).map(Url::to_string).collect()
    };
    let advertised_text = url::strings(advertised).join(",");
    let named = |urls: &[String]| urls.iter().map(|u| format!("{name}={u}")).collect::<Vec<_>>().join(",");
    let unadvertised = without(listed, advertised);
    if !unadvertised.is_empty() {
        return Err(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={advertised_text} ({why})",
            named(&unadvertised)
        ));
    }
    let own = named(&url::strings(advertised));
    let unlisted = without(advertised, listed);
    if !unlisted.is_empty() {
        return Err(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={own}",
            unlisted.join(",")
        ));
    }
    Err(format!("failed to resolve {advertised_text} to match --initial-cluster={own} ({why})"))
}

/// Checks that two lists of URLs are equal, either as texts or after their host names are resolved.
pub fn check_equal(a: &[Url], b: &[Url]) -> Result<(), String> {
    if a.len() != b.len() {
        return Err(format!("len({}) != len({})", go_list(a), go_list(b)));
    }
    if a == b {
        return Ok(());
    }
    let deadline = Instant::now() + RESOLVE_LIMIT;
    let resolved = |urls: &[Url]| -> Result<Vec<String>, String> {
        let mut list = urls.iter().map(|url| resolve(url, deadline)).collect::<Result<Vec<String>, _>>()?;
        list.sort();
        Ok(list)
    };
    match resolved(a)?.iter().zip(&resolved(b)?).find(|(a, b)| a != b) {
        Some((a, b)) => Err(format!("resolved urls: {a:?} != {b:?}")),
        None => Ok(()),
    }
}

/// Returns the URL with its host name replaced by an IP address, preferably an IPv4 address. URLs with the host
/// `localhost` and URLs of unix sockets stay as they are. A failed resolution is repeated until the deadline.
fn resolve(url: &Url, deadline: Instant) -> Result<String, String> {
    let (host, port) = url.host_port();
    if url.is_unix() || host == "localhost" {
        return Ok(url.to_string());
    }
    let port: u16 =
        if port.is_empty() { 0 } else { port.parse().map_err(|_| format!("address {port}: invalid port"))? };
    loop {
        let error = match address_of(host, port) {
            Ok(address) => {
                let scheme = if url.is_tls() { "https" } else { "http" };
                return Ok(format!("{scheme}://{address}"));
            }
            Err(error) => error,
        };
        tracing::warn!(
            url = url.as_str(),
            host = url.authority(),
            "retry-interval" = "1s",
            error = error.as_str(),
            "failed to resolve URL Host"
        );
        if Instant::now() + RESOLVE_RETRY >= deadline {
            return Err(error);
        }
        std::thread::sleep(RESOLVE_RETRY);
    }
}

/// Resolves a host name or IP address to one socket address, preferably an IPv4 address. Blocks.
pub fn address_of(host: &str, port: u16) -> Result<SocketAddr, String> {
    let addresses = hosts_file::lookup(host, port).map_err(|error| lookup_failure(host, &error))?;
    let address = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    address.copied().ok_or_else(|| format!("lookup {host}: no such host"))
}

/// Formats a list as `["a" "b"]`, like the verb `%q` in Go.
fn go_list(urls: &[Url]) -> String {
    let quoted: Vec<String> = urls.iter().map(|u| format!("{:?}", u.as_str())).collect();
    format!("[{}]", quoted.join(" "))
}
