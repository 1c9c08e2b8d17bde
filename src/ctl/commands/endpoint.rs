//! `endpoint health | status | hashkv`: queries each endpoint separately. With `--cluster`, these are the endpoints
//! of all members, otherwise those of `--endpoints`.

use std::time::Instant;

use lockstep_host::client::own_faults;
use lockstep_host::golang::format_duration;
use lockstep_proto::etcdserverpb::{AlarmType, HashKvRequest};
use tokio::task::JoinSet;

use crate::client::{Client, Log, Settings, block_on};
use crate::flags::{Flag, Kind, flag};
use crate::printer::{Format, Health};
use crate::{Context, Failure, code, discovery, missing, security};

pub static SHARED: &[Flag] =
    &[flag("cluster", Kind::Bool, "false", "use the endpoints of every member in the cluster's list")];
pub static HASHKV_FLAGS: &[Flag] = &[flag("rev", Kind::Int, "0", "newest revision to hash (all by default)")];
pub(crate) static STATUS_LONG: &str = "With --write-out=simple every endpoint is a line of comma-separated items:
endpoint, ID, version, storage version, db size, in use, percentage not in use, quota, is leader, is learner,
raft term, raft index, raft applied index, errors, downgrade target version, downgrade enabled.
";

pub(crate) fn health(context: &mut Context) -> Result<(), Failure> {
    let mut settings = Settings::read(context)?;
    let endpoints = endpoints(context, &mut settings)?;
    let mut list: Vec<Health> = block_on(async {
        let mut checks = JoinSet::new();
        for endpoint in endpoints {
            let client = Client::with(&settings, vec![endpoint.clone()], Log::Health)?;
            checks.spawn(async move { check(&client, endpoint).await });
        }
        // The list is in the order in which the endpoints have answered, as in etcdctl.
        let mut list = Vec::new();
        while let Some(health) = checks.join_next().await {
            list.push(health.map_err(|why| Failure::new(code::ERROR, why.to_string()))?);
        }
        Ok::<_, Failure>(list)
    })?;
    let is_unhealthy = list.iter().any(|health| !health.error.is_empty());
    // Only the simple format prints unhealthy endpoints to standard error.
    list.retain(|health| !missing::defer(&health.endpoint) || context.printer.format != Format::Simple);
    context.printer.endpoint_health(&list)?;
    match is_unhealthy {
        true => Err(Failure::new(code::ERROR, "unhealthy cluster")),
        false => Ok(()),
    }
}

/// An endpoint is healthy if a linearizable read succeeds, no alarm is raised, and its disk and store work.
async fn check(client: &Client, endpoint: String) -> Health {
    let start = Instant::now();
    let deadline = client.deadline();
    let read = match client.log_in().await {
        Ok(()) => client.probe(deadline).await,
        Err(why) => Err(why),
    };
    let took = format_duration(start.elapsed().as_nanos() as i64);
    let mut error = read.err().unwrap_or_default();
    if error.is_empty() {
        error = match client.alarms(deadline).await {
            Err(_) => "Unable to fetch the alarm list".to_string(),
            Ok(alarms) if alarms.is_empty() => String::new(),
            Ok(alarms) => alarms.iter().fold("Active Alarm(s): ".to_string(), |text, alarm| {
                text + match AlarmType::try_from(alarm.alarm) {
                    Ok(AlarmType::Nospace) => "NOSPACE ",
                    Ok(AlarmType::Corrupt) => "CORRUPT ",
                    _ => "UNKNOWN ",
                }
            }),
        };
    }
    if error.is_empty() {
        error = own_faults(client, deadline).await.join("; ");
    }
    Health { endpoint, healthy: error.is_empty(), took, error }
}

pub fn status(context: &mut Context) -> Result<(), Failure> {
    let mut client = Client::open(context)?;
    let mut list = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(context, &mut client.settings)? {
        match client.status(&endpoint) {
            Ok(response) => list.push((endpoint, response)),
            Err(why) => {
                failed = true;
                missing::say(&endpoint, &format!("Failed to get the status of endpoint {endpoint} ({why})"));
            }
        }
    }
    context.printer.endpoint_status(&list)?;
    if failed { Err(Failure::silent(code::ERROR)) } else { Ok(()) }
}

pub(crate) fn hashkv(context: &mut Context) -> Result<(), Failure> {
    let revision = context.flags.int("rev");
    let mut client = Client::open(context)?;
    let mut list = Vec::new();
    let mut last_error = None;
    for endpoint in endpoints(context, &mut client.settings)? {
        match client.hash_kv(&endpoint, HashKvRequest { revision }) {
            Ok(response) => list.push((endpoint, response)),
            Err(why) => {
                missing::say(&endpoint, &format!("Failed to get the hash of endpoint {endpoint} ({why})"));
                last_error = Some(why);
            }
        }
    }
    context.printer.endpoint_hashkv(&list)?;
    last_error.map_or(Ok(()), |why| Err(Failure::new(code::ERROR, why)))
}

/// The endpoints to query. Those of `--endpoints` are returned as the user has written them. etcdctl ignores
/// `--discovery-srv` here, and queries its default endpoint instead.
pub(super) fn endpoints(context: &Context, settings: &mut Settings) -> Result<Vec<String>, Failure> {
    settings.report = missing::warn_of_one;
    if !context.flags.bool("cluster") {
        let is_discovered = !context.flags.bytes("discovery-srv").is_empty();
        return Ok(if is_discovered { settings.endpoints.clone() } else { discovery::given(&context.flags) });
    }
    let client = Client::with(settings, settings.endpoints.clone(), Log::Command)?;
    let login = block_on(client.log_in()).map_err(|why| Failure::new(code::ERROR, why));
    let members = login.and_then(|()| client.member_list(true)).map_err(|failure| {
        let why = failure.message.unwrap_or_default();
        Failure::new(code::ERROR, format!("failed to fetch endpoints from etcd cluster member list: {why}"))
    })?;
    let urls: Vec<String> = members.members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    settings.dialing.secure(&context.flags, security::OWN, &urls)?;
    Ok(urls)
}
