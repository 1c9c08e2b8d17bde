//! Looks up the hosts and ports of a service in DNS (SRV records), and all names of an address. The resolver of the C
//! library has no portable function for either.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::parse_resolv_conf;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};

use super::hosts_file;

/// The time after which the next server is asked, too.
const HEAD_START: Duration = Duration::from_secs(1);

/// A host and port at which a service can be reached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// Clients should try the records with the lowest number first.
    pub priority: u16,
    pub weight: u16,
    pub port: u16,
    /// The host name. It ends with a dot.
    pub target: String,
}

/// Returns the records of `_SERVICE._tcp.DOMAIN`, sorted by priority. There is at least one.
pub async fn lookup(service: &str, domain: &str) -> Result<Vec<Record>, String> {
    let name = format!("_{service}._tcp.{domain}");
    let unknown = || format!("lookup {name}: no such host");
    let found = ask(Name::from_ascii(&name).map_err(|_| unknown())?, RecordType::SRV).await;
    let found = found
        .map_err(|error| if error.is_no_records_found() { unknown() } else { format!("lookup {name}: {error}") })?;
    let mut records = Vec::from_iter(found.into_iter().filter_map(|data| {
        let RData::SRV(srv) = data else { return None };
        Some(Record { priority: srv.priority, weight: srv.weight, port: srv.port, target: srv.target.to_ascii() })
    }));
    records.sort();
    if records.iter().any(|record| !is_host_name(&record.target)) {
        return Err(format!("lookup {domain}: DNS response contained records which contain invalid names"));
    }
    if records.is_empty() { Err(unknown()) } else { Ok(records) }
}

/// Returns all names that `/etc/hosts` has for an address, or else those that DNS has.
pub(crate) async fn names_of(address: IpAddr) -> Vec<String> {
    let mut names = spawn_blocking(move || hosts_file::names_of(address)).await.unwrap_or_default();
    if names.is_empty() {
        for data in ask(address.into(), RecordType::PTR).await.unwrap_or_default() {
            if let RData::PTR(name) = data {
                names.extend(Some(name.0.to_ascii()).filter(|name| is_host_name(name)));
            }
        }
    }
    names
}

/// The name becomes a part of URLs and of lists of members.
fn is_host_name(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Asks the servers in their order, because an operator lists the one first that knows the private names. hickory would
/// either race them, or spend all its time on a dead one.
///
/// Records count at once. A denial counts when the earlier servers have ended, or have had as much time as Go gives
/// them: one timeout for each name that the search list leads to.
async fn ask(name: Name, kind: RecordType) -> Result<Vec<RData>, NetError> {
    let (config, options) = configuration().await?;
    let servers = config.name_servers();
    let ask_one = async |position: usize| {
        sleep(HEAD_START * position as u32).await;
        let alone = ResolverConfig::from_parts(None, config.search().to_vec(), vec![servers[position].clone()]);
        let builder = TokioResolver::builder_with_config(alone, TokioRuntimeProvider::new());
        match builder.with_options(options.clone()).build()?.lookup(name.clone(), kind).await {
            Ok(found) => Ok(found.answers().iter().map(|record| record.data.clone()).collect()),
            // An empty answer may only mean that this server does not ask others, so the next one is asked.
            Err(error) if error.is_nx_domain() || error.is_no_records_found() && position + 1 == servers.len() => {
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    };
    let ask_one = &ask_one;
    let deadline = Instant::now() + options.timeout * (config.search().len() as u32 + 1);
    let mut unanswered = Vec::from_iter(0..servers.len());
    let mut asking = FuturesUnordered::new();
    for position in 0..servers.len() {
        asking.push(async move { (position, ask_one(position).await) });
    }
    let mut first_denier: Option<usize> = None;
    loop {
        let next = match first_denier {
            None => asking.next().await,
            Some(denier) if unanswered.iter().all(|position| *position > denier) => None,
            Some(_) => timeout_at(deadline, asking.next()).await.unwrap_or(None),
        };
        let Some((position, answer)) = next else { return Ok(Vec::new()) };
        unanswered.retain(|other| *other != position);
        match answer {
            Ok(found) if !found.is_empty() => return Ok(found),
            Ok(_) => first_denier = Some(position.min(first_denier.unwrap_or(position))),
            Err(error) if unanswered.is_empty() && first_denier.is_none() => return Err(error),
            Err(_) => {}
        }
    }
}

/// The settings in `/etc/resolv.conf`. The search list is complete without the domain.
async fn configuration() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    let file = tokio::fs::read("/etc/resolv.conf").await.unwrap_or_default();
    let mut text = String::from_iter(String::from_utf8_lossy(&file).lines().map(without_odd_domains));
    // As for the C library, DNS runs on this host if the file names no server.
    if !text.lines().any(|line| line.starts_with("nameserver")) {
        text += "nameserver 127.0.0.1\n";
    }
    let (config, mut options) = parse_resolv_conf(text)?;
    options.timeout = options.timeout.max(HEAD_START);
    options.use_hosts_file = ResolveHosts::Never;
    // The list is that of the later one of `search` and `domain`. Without either, the domain is that of this host.
    let search =
        if config.search().is_empty() { Vec::from_iter(config.domain().cloned()) } else { config.search().to_vec() };
    Ok((ResolverConfig::from_parts(None, search, config.name_servers().to_vec()), options))
}

/// A line without the search domains for which hickory would refuse the whole file, such as `a.test\032b.test`.
fn without_odd_domains(line: &str) -> String {
    let has_domains = matches!(line.split_whitespace().next(), Some("search" | "domain"));
    let words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
    Vec::from_iter(words.filter(|word| !has_domains || Name::from_str_relaxed(word).is_ok())).join(" ") + "\n"
}
