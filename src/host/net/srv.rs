//! Looks up the hosts and ports of a service in DNS (SRV records), and all names of an address. The resolver of the C
//! library has no portable function for either.

use std::net::IpAddr;
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::parse_resolv_conf;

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
    let hosts = tokio::fs::read("/etc/hosts").await.unwrap_or_default();
    let mut names = Vec::new();
    for line in String::from_utf8_lossy(&hosts).lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().and_then(|word| word.parse::<IpAddr>().ok()).is_some_and(|it| it.to_canonical() == address) {
            names.extend(words.map(str::to_owned));
        }
    }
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
async fn ask(name: Name, kind: RecordType) -> Result<Vec<RData>, NetError> {
    // As for the C library, DNS runs on this host if `/etc/resolv.conf` names no server.
    let mut text = tokio::fs::read("/etc/resolv.conf").await.unwrap_or_default();
    if !text.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"nameserver")) {
        text.extend(b"\nnameserver 127.0.0.1\n");
    }
    let (config, mut options) = parse_resolv_conf(text)?;
    options.timeout = options.timeout.max(HEAD_START);
    options.use_hosts_file = ResolveHosts::Never;
    let last = (config.name_servers().len() as u32).saturating_sub(1);
    let ask_one = async |(position, server): (u32, &NameServerConfig)| {
        tokio::time::sleep(HEAD_START * position).await;
        let alone =
            ResolverConfig::from_parts(config.domain().cloned(), config.search().to_vec(), vec![server.clone()]);
        let builder = TokioResolver::builder_with_config(alone, TokioRuntimeProvider::new());
        match builder.with_options(options.clone()).build()?.lookup(name.clone(), kind).await {
            Ok(found) => Ok(found.answers().iter().map(|record| record.data.clone()).collect()),
            // An empty answer may only mean that this server does not ask others, so the next one is asked.
            Err(error) if error.is_nx_domain() || error.is_no_records_found() && position == last => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    };
    let mut asking = Vec::new();
    for server in (0..).zip(config.name_servers()) {
        asking.push(Box::pin(ask_one(server)));
    }
    Ok(futures_util::future::select_ok(asking).await?.0)
}
