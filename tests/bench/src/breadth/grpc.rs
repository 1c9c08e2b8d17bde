//! The rows of gRPC but watches, at the member and at its proxies.

use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::{v3electionpb, v3lockpb};
use prost::Message;

use super::site::{FOLDERS, Site, all, below, folder, in_parallel, one, txn};
use super::{Cost, Row};
use crate::client::{COMPACT, Calls, DEFRAGMENT, DELETE, GRANT, HASH_KV, KEEP_ALIVE, MEMBER_LIST, PUT, RANGE, REVOKE};
use crate::client::{RANGE_STREAM, STATUS, TXN, frame};
use crate::servers::Cluster;
use crate::usage::at_rest;

const GRPC_PROXY: &str = "grpc-proxy start --endpoints=MEMBER --listen-addr=LISTEN";
const GATEWAY: &str = "gateway start --endpoints=MEMBER --listen-addr=LISTEN";
const LARGE_BYTES: usize = 1 << 20;

pub const READS: &[Row] = &[
    ("gRPC: list", |site| list(site, all())),
    ("gRPC: list at an old revision", |site| list(site, RangeRequest { revision: site.created, ..all() })),
    ("gRPC: list, descending", |site| list(site, RangeRequest { sort_order: SortOrder::Descend.into(), ..all() })),
    ("gRPC: list as a stream", |site| site.cost(async |calls| drain(&calls, RANGE_STREAM, &all()).await)),
    ("gRPC: list in pages", |site| site.cost(async |calls| pages(&calls).await)),
    ("gRPC: list in a txn", |site| {
        site.cost(async |calls| send(&calls, TXN, &txn([Request::RequestRange(all())])).await)
    }),
    ("gRPC: list each folder", |site| site.cost(async |calls| folders(&calls).await)),
    ("gRPC: keys only", |site| list(site, RangeRequest { keys_only: true, ..all() })),
    ("gRPC: count", |site| list(site, RangeRequest { count_only: true, ..all() })),
    ("gRPC: filter by change", |site| list(site, RangeRequest { min_mod_revision: site.revision()?, ..all() })),
    ("gRPC: filter by creation", |site| list(site, RangeRequest { max_create_revision: 2, ..all() })),
    ("gRPC: sort by change", |site| sorted(site, SortTarget::Mod)),
    ("gRPC: sort by creation", |site| sorted(site, SortTarget::Create)),
    ("gRPC: sort by version", |site| sorted(site, SortTarget::Version)),
    ("gRPC: sort by value", |site| sorted(site, SortTarget::Value)),
    ("gRPC: get", |site| site.cost(async |calls| gets(site, &calls, false).await)),
    ("gRPC: get, serializable", |site| site.cost(async |calls| gets(site, &calls, true).await)),
    ("gRPC: status", |site| site.each(async |calls, _| send(calls, STATUS, &StatusRequest {}).await)),
    ("gRPC: member list", |site| {
        site.each(async |calls, _| send(calls, MEMBER_LIST, &MemberListRequest::default()).await)
    }),
    ("gRPC: hash", |site| site.cost(async |calls| send(&calls, HASH_KV, &HashKvRequest::default()).await)),
    ("gRPC: snapshot", |site| {
        site.cost(async |calls| drain(&calls, "/etcdserverpb.Maintenance/Snapshot", &SnapshotRequest {}).await)
    }),
    ("grpc-proxy: get", |site| site.proxy(GRPC_PROXY)?.cost(async |calls| gets(site, &calls, false).await)),
    ("grpc-proxy: get, serializable", |site| {
        site.proxy(GRPC_PROXY)?.cost(async |calls| gets(site, &calls, true).await)
    }),
    ("grpc-proxy: list in pages", |site| site.proxy(GRPC_PROXY)?.cost(async |calls| pages(&calls).await)),
    ("gateway: get", |site| site.proxy(GATEWAY)?.cost(async |calls| gets(site, &calls, false).await)),
    ("gateway: list each folder", |site| site.proxy(GATEWAY)?.cost(async |calls| folders(&calls).await)),
];

pub const WRITES: &[Row] = &[
    ("gRPC: put", |site| site.cost(async |calls| puts(site, &calls, false).await)),
    ("gRPC: put, with the previous value", |site| site.cost(async |calls| puts(site, &calls, true).await)),
    ("grpc-proxy: put", |site| site.proxy(GRPC_PROXY)?.cost(async |calls| puts(site, &calls, false).await)),
    ("gRPC: guarded txn", guarded),
    ("gRPC: put of 1 MiB", |site| large(site).map(|[put, _]| put)),
    ("gRPC: get of 1 MiB", |site| large(site).map(|[_, get]| get)),
    ("gRPC: delete", |site| {
        let prefix = filled(site, site.input.requests())?;
        let delete =
            |nth| DeleteRangeRequest { key: format!("{prefix}{}", site.input.key(nth)).into(), ..Default::default() };
        site.each(async |calls, nth| send(calls, DELETE, &delete(nth)).await)
    }),
    ("gRPC: delete a folder", |site| delete_folder(site, false)),
    ("gRPC: delete a folder, with its values", |site| delete_folder(site, true)),
    ("gRPC: grant and revoke", |site| {
        site.each(async |calls, _| send(calls, REVOKE, &LeaseRevokeRequest { id: grant(calls).await? }).await)
    }),
    ("gRPC: keep alive", |site| {
        site.cost(async |calls| {
            let (id, mut stream) = (grant(&calls).await?, calls.stream(KEEP_ALIVE).await?);
            for _ in 0..site.input.requests() {
                stream.send(frame(&LeaseKeepAliveRequest { id }).freeze(), false)?;
                stream.message().await?.ok_or("the stream has ended")?;
            }
            Ok(())
        })
    }),
    ("gRPC: time to live", |site| time_to_live(site, false)),
    ("gRPC: time to live, with keys", |site| time_to_live(site, true)),
    ("gRPC: lock and unlock", |site| {
        site.each(async |calls, _| {
            let lock = v3lockpb::LockRequest { name: "lock".into(), lease: grant(calls).await? };
            let held: v3lockpb::LockResponse = calls.unary("/v3lockpb.Lock/Lock", &lock).await?;
            send(calls, "/v3lockpb.Lock/Unlock", &v3lockpb::UnlockRequest { key: held.key }).await
        })
    }),
    ("gRPC: campaign and resign", |site| {
        site.each(async |calls, _| {
            let ask =
                v3electionpb::CampaignRequest { name: "seat".into(), lease: grant(calls).await?, value: "a".into() };
            let won: v3electionpb::CampaignResponse = calls.unary("/v3electionpb.Election/Campaign", &ask).await?;
            send(calls, "/v3electionpb.Election/Resign", &v3electionpb::ResignRequest { leader: won.leader }).await
        })
    }),
    ("gRPC: add a role", |site| {
        let prefix = site.fresh();
        let add = |nth| AuthRoleAddRequest { name: format!("{prefix}{nth}") };
        site.each(async |calls, nth| send(calls, "/etcdserverpb.Auth/RoleAdd", &add(nth)).await)
    }),
    ("gRPC: add a user (bcrypt)", |site| {
        let add = AuthUserAddRequest { name: site.fresh(), password: "secret".into(), ..Default::default() };
        site.cost(async |calls| send(&calls, "/etcdserverpb.Auth/UserAdd", &add).await)
    }),
];

pub const UPKEEP: &[Row] = &[
    ("gRPC: compact", |site| {
        let revision = site.write(site.input.keys / 5, |nth| site.input.key(nth * 7_907 % site.input.keys))?;
        site.cost(async |calls| send(&calls, COMPACT, &CompactionRequest { revision, physical: true }).await)
    }),
    ("gRPC: defragment", |site| site.cost(async |calls| send(&calls, DEFRAGMENT, &DefragmentRequest {}).await)),
    ("server: start with keys", |site| site.cluster.restart().map(|_| at_rest(|| site.cluster.cpu_seconds()))),
    ("server: a new member", |site| found(site, 1)),
    ("server: three new members", |site| found(site, 3)),
];

async fn send(calls: &Calls, path: &str, request: &impl Message) -> Result<(), String> {
    calls.discard(path, frame(request).freeze()).await.map_err(|why| format!("{path}: {why}"))
}

async fn drain(calls: &Calls, path: &str, request: &impl Message) -> Result<(), String> {
    let mut stream = calls.stream(path).await?;
    stream.send(frame(request).freeze(), true)?;
    while stream.message().await?.is_some() {}
    Ok(())
}

async fn grant(calls: &Calls) -> Result<i64, String> {
    Ok(calls.unary::<LeaseGrantResponse>(GRANT, &LeaseGrantRequest { ttl: 3_600, id: 0 }).await?.id)
}

fn list(site: &Site, request: RangeRequest) -> Cost {
    site.cost(async |calls| send(&calls, RANGE, &request).await)
}

fn sorted(site: &Site, target: SortTarget) -> Cost {
    list(site, RangeRequest { sort_target: target.into(), sort_order: SortOrder::Descend.into(), limit: 100, ..all() })
}

async fn pages(calls: &Calls) -> Result<(), String> {
    let mut request = RangeRequest { limit: 500, ..all() };
    loop {
        let page: RangeResponse = calls.unary(RANGE, &request).await?;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        request.key = [&last.key[..], b"\0"].concat().into();
    }
}

async fn folders(calls: &Calls) -> Result<(), String> {
    in_parallel(FOLDERS, async |nth| send(calls, RANGE, &folder(nth)).await).await
}

async fn gets(site: &Site, calls: &Calls, serializable: bool) -> Result<(), String> {
    let get = |nth| RangeRequest { serializable, ..one(site.input.any_key(nth)) };
    in_parallel(site.input.requests(), async |nth| send(calls, RANGE, &get(nth)).await).await
}

async fn puts(site: &Site, calls: &Calls, prev_kv: bool) -> Result<(), String> {
    let put = |nth| PutRequest { prev_kv, ..site.input.put(site.input.any_key(nth), nth) };
    in_parallel(site.input.requests(), async |nth| send(calls, PUT, &put(nth)).await).await
}

fn time_to_live(site: &Site, keys: bool) -> Cost {
    site.cost(async |calls| {
        let ask = LeaseTimeToLiveRequest { id: grant(&calls).await?, keys };
        in_parallel(site.input.requests(), async |_| send(&calls, "/etcdserverpb.Lease/LeaseTimeToLive", &ask).await)
            .await
    })
}

fn guarded(site: &mut Site) -> Cost {
    site.each(async |calls, nth| {
        let put = site.input.put(site.input.any_key(nth), nth);
        let (target, result) = (CompareTarget::Mod.into(), CompareResult::Greater.into());
        let target_union = Some(TargetUnion::ModRevision(0));
        let compare = vec![Compare { key: put.key.clone(), target, result, target_union, ..Default::default() }];
        send(calls, TXN, &TxnRequest { compare, ..txn([Request::RequestPut(put)]) }).await
    })
}

/// The costs of writing large values, and of reading them.
fn large(site: &Site) -> Result<[f64; 2], String> {
    let (count, value) = (site.input.keys.div_ceil(10_000), site.input.value(0, LARGE_BYTES).into());
    let (prefix, put) = (site.fresh(), PutRequest { value, ..Default::default() });
    let put = |nth| PutRequest { key: format!("{prefix}{nth}").into(), ..put.clone() };
    let written = site.cost(async |calls| in_parallel(count, async |nth| send(&calls, PUT, &put(nth)).await).await)?;
    std::thread::sleep(std::time::Duration::from_millis(200));
    let get = |nth| one(format!("{prefix}{nth}"));
    let read = site.cost(async |calls| in_parallel(count, async |nth| send(&calls, RANGE, &get(nth)).await).await)?;
    let RangeRequest { key, range_end, .. } = below(&prefix);
    site.cost(async |calls| send(&calls, DELETE, &DeleteRangeRequest { key, range_end, prev_kv: false }).await)?;
    Ok([written, read])
}

/// Writes so many keys below a new prefix, and returns that.
fn filled(site: &Site, count: usize) -> Result<String, String> {
    let prefix = site.fresh();
    site.write(count, |nth| format!("{prefix}{}", site.input.key(nth))).map(|_| prefix)
}

fn delete_folder(site: &Site, prev_kv: bool) -> Cost {
    let RangeRequest { key, range_end, .. } = below(&filled(site, site.input.keys / 10)?);
    site.cost(async |calls| send(&calls, DELETE, &DeleteRangeRequest { key, range_end, prev_kv }).await)
}

/// From the start of a new cluster until each member has answered a read.
fn found(site: &Site, members: usize) -> Cost {
    Ok(Cluster::start(&site.side.program, &vec![0; members], &site.cluster.dir().join("new"), &[])?.cpu_seconds())
}
