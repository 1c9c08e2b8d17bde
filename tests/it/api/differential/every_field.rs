//! Requests with every field of the API, under each combination of alarms and authentication. Lockstep answers them as
//! etcd does, and the members of a mixed cluster end with the same state.

use std::collections::BTreeSet;

use lockstep::proto::authpb::{Permission, permission};
use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::schema::{METHODS, Method};
use lockstep_server::http::gateway::encode::encode;
use serde_json::Value;
use tonic::Code;

use super::draw::{Draw, Fields, LEASES, PASSWORD, UNKNOWN, add_fields};
use crate::migration::mixed::start::agree;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::{self, Etcd};
use crate::util::soak;
use crate::util::target::LEASE_TTL_S;
use crate::util::wait::eventually;

const FLAGS: [&str; 1] = ["--unsafe-no-fsync"];

/// The methods that are not drawn. All others are, also new ones.
#[rustfmt::skip]
const NOT_DRAWN: &[&str] = &[
    // They wait for other requests: see `watch` and `lock`.
    "Watch", "Lock", "Campaign", "Observe",
    // They name members, which differ between two clusters: see `membership` and `mixed`.
    "MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote", "MemberList", "MoveLeader", "Downgrade",
    // They have no fields, and are about files.
    "Status", "Hash", "Snapshot", "Defragment",
    // They have no fields, and begin a round.
    "AuthEnable", "AuthDisable",
];

/// The state in which a round of requests begins.
#[derive(Clone, Copy, Debug)]
struct Round {
    has_users: bool,
    alarms: &'static [AlarmType],
}

/// The clients of one member: `root`, `alice`, and a stranger.
struct Callers([Client; 3]);

type Answer = Result<Value, (Code, String)>;

#[test]
fn lockstepd_answers_as_etcd() {
    use EtcdError::*;
    let start = |kind| Cluster::start_with(kind, 1, &FLAGS);
    let (Some(etcd), Some(ours)) = (start(Kind::Etcd(Etcd::V37)), start(Kind::Lockstepd)) else { return };
    let mut pair = [&etcd, &ours].map(|cluster| Callers::of(cluster, 0));
    pair.iter().for_each(Callers::add_users);
    let (mut draw, methods, mut errors) = (Draw::new(soak::seed(1)), methods(), BTreeSet::new());
    for round in rounds(soak::fixed_or(4, 20), true) {
        pair.iter_mut().for_each(|callers| callers.begin(round));
        for _ in 0..100 {
            let (method, caller) = (draw.pick(&methods), draw.pick(&[0, 0, 0, 1, 1, 1, 2]));
            let request = draw.request(method.input);
            let mut ask = || pair.each_ref().map(|callers| callers.call(caller, method, &request, &mut draw));
            let [theirs, ours] = match name(method) {
                // A hash includes the rows that a compaction has not removed yet.
                "HashKV" => eventually(&format!("equal hashes in {round:?}"), || {
                    let answers = ask();
                    if answers[0] == answers[1] { Ok(answers) } else { Err(Box::new(answers)) }
                }),
                _ => ask(),
            };
            // Lockstep proposes nothing for a stranger, while etcd looks at the alarms first, and then at the keys.
            let is = |answer: &Answer, error: EtcdError| answer.as_ref().is_err_and(|e| e.1 == error.message());
            let names_no_key = || name(method) == "Txn" && !json(method.input, &request).to_string().contains("key");
            let is_stranger = round.has_users && caller == 2 && is(&ours, UserEmpty);
            let is_kept_out = is_stranger && (is(&theirs, NoSpace) || is(&theirs, Corrupt) || names_no_key());
            if !is_kept_out {
                let (path, input) = (method.path, method.input);
                assert_eq!(theirs, ours, "{round:?}, caller {caller}: {path} {}", json(input, &request));
            }
            errors.extend(ours.err().map(|(_, text)| (name(method), text)));
        }
    }
    let mut all = Fields::new();
    methods.iter().for_each(|method| add_fields(method.input, &mut all));
    assert_eq!(&all - &draw.drawn, Fields::new(), "fields that were never set");
    for error in [NoSpace, Corrupt, PermissionDenied, UserEmpty, LeaseNotFound, Compacted, FutureRev, KeyNotFound] {
        assert!(errors.contains(&("Txn", error.message().to_owned())), "no txn was refused with {error:?}");
    }
}

#[test]
fn a_mixed_cluster_keeps_one_state() {
    // The program of the second member, the members that get requests, and whether there can be users. Up to 3.6,
    // etcds differ from each other after some of their own proposals.
    let others = [
        (Etcd::V37.program("etcd"), &[0, 1][..], true),
        (Etcd::V36.program("etcd"), &[0], true),
        (Etcd::V35Newest.program("etcd"), &[0], true),
        (Etcd::V35.program("etcd"), &[0], false),
        (oracle::previous(), &[0, 1], true),
    ];
    for (program, asked, with_users) in others {
        let Some(program) = program else { continue };
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &FLAGS).expect("lockstepd is built");
        cluster.members[1].run_as(&program);
        cluster.members.iter_mut().for_each(|member| member.spawn());
        cluster.members.iter_mut().for_each(|member| member.wait_ready());
        let mut members = [0, 1].map(|i| Callers::of(&cluster, i));
        if with_users {
            members[0].add_users();
        }
        let (mut draw, mut methods) = (Draw::new(soak::seed(1)), methods());
        // etcd 3.5 can miss the second of two quick changes of a user.
        methods.retain(|method| asked.len() > 1 || !method.path.contains(".Auth/"));
        for round in rounds(soak::fixed_or(1, 10), with_users) {
            members[0].begin(round);
            members[1].log_in(round);
            for _ in 0..80 {
                let (method, caller, at) = (draw.pick(&methods), draw.pick(&[0, 1]), draw.pick(asked));
                draw.is_disputed_allowed = at == 0;
                let request = draw.request(method.input);
                let _ = members[at].call(caller, method, &request, &mut draw);
            }
            members[0].set_alarms(&[]);
            // Old releases have no hash at the compacted revision.
            members[0].0[0].set("a", "x");
            let token = |i: usize| members[i].0[0].token();
            let roots = [0, 1].map(|i| token(i).into_iter().fold(cluster.client(i), Client::with_token));
            agree(&roots, &format!("{}, {round:?}", program.display()));
            let unknown = AlarmRequest { alarm: UNKNOWN as i32, ..Default::default() };
            assert_eq!(roots[1].alarm(unknown).expect("a list").alarms, []);
        }
    }
}

impl Callers {
    fn of(cluster: &Cluster, i: usize) -> Callers {
        Callers([(); 3].map(|()| cluster.client(i)))
    }

    /// `alice` may read and write the keys that begin with `a`, read `b`, and write `c`.
    fn add_users(&self) {
        use permission::Type::{Read, Readwrite, Write};
        let root = &self.0[0];
        for name in ["root", "alice"] {
            let user = AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
            root.user_add(user).expect("a user");
            root.role_add(AuthRoleAddRequest { name: name.into() }).expect("a role");
            root.user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).expect("a grant");
        }
        for (kind, key, end) in [(Readwrite, "a", "b"), (Read, "b", "c"), (Write, "c", "")] {
            let perm = Some(Permission { perm_type: kind.into(), key: key.into(), range_end: end.into() });
            root.role_grant_permission(AuthRoleGrantPermissionRequest { name: "alice".into(), perm }).expect("a right");
        }
    }

    fn begin(&mut self, round: Round) {
        let root = &self.0[0];
        match (root.token().is_some(), round.has_users) {
            (false, true) => _ = root.auth_enable(AuthEnableRequest {}).expect("it is enabled"),
            (true, false) => _ = root.auth_disable(AuthDisableRequest {}).expect("it is disabled"),
            _ => {}
        }
        self.log_in(round);
        self.set_alarms(&[]);
        // The lease may still exist.
        let _ = self.0[0].lease_grant(LeaseGrantRequest { id: LEASES[0], ttl: LEASE_TTL_S });
        ["a", "a/1", "ab", "b", "c"].into_iter().for_each(|key| _ = self.0[0].set(key, "x"));
        self.set_alarms(round.alarms);
    }

    fn log_in(&mut self, round: Round) {
        for (client, name) in self.0.iter_mut().zip(["root", "alice"]) {
            client.log_out();
            if round.has_users {
                eventually("a login", || client.log_in(name, PASSWORD));
            }
        }
    }

    fn set_alarms(&self, raised: &[AlarmType]) {
        for kind in [AlarmType::Corrupt, AlarmType::Nospace] {
            let action = if raised.contains(&kind) { AlarmAction::Activate } else { AlarmAction::Deactivate };
            let request = AlarmRequest { action: action.into(), member_id: 1, alarm: kind.into() };
            self.0[0].alarm(request).expect("a change of the alarms");
        }
    }

    /// Returns the first response, without what differs between two clusters. Tells `draw` its revision.
    fn call(&self, caller: usize, method: &Method, request: &[u8], draw: &mut Draw) -> Answer {
        let responses = self.0[caller].call_raw(method.path, request, 1);
        let responses = responses.map_err(|status| (status.code(), status.message().to_owned()))?;
        let mut response = json(method.output, &responses[0]);
        let revision = response["header"]["revision"].as_str().and_then(|text| text.parse().ok());
        draw.revision = draw.revision.max(revision.unwrap_or(0));
        if name(method) == "RangeStream" && json(method.input, request)["sort_target"] != "KEY" {
            // etcd continues its count after the last key of the response, which is then not the greatest.
            response["range_response"]["count"] = Value::Null;
        }
        if json(method.input, request).to_string().contains(r#""keys_only":true"#) {
            mask_leases(&mut response);
        }
        mask(&mut response);
        Ok(response)
    }
}

fn rounds(times: usize, with_users: bool) -> Vec<Round> {
    use AlarmType::{Corrupt, Nospace};
    let alarms: [&[AlarmType]; 6] = [&[], &[Nospace], &[], &[Corrupt], &[Nospace, Corrupt], &[Nospace]];
    [false, with_users].map(|has_users| alarms.map(|alarms| Round { has_users, alarms })).concat().repeat(times)
}

/// Each method as often as it is to be drawn.
fn methods() -> Vec<&'static Method> {
    let weight = |method: &Method| match name(method) {
        name if NOT_DRAWN.contains(&name) => 0,
        "Txn" => 40,
        "Put" | "Range" => 8,
        "Compact" | "DeleteRange" => 2,
        _ => 1,
    };
    METHODS.iter().flat_map(|method| std::iter::repeat_n(method, weight(method))).collect()
}

fn name(method: &Method) -> &'static str {
    method.path.rsplit('/').next().expect("a name")
}

fn json(message: &lockstep_proto::schema::Message, bytes: &[u8]) -> Value {
    let mut text = Vec::new();
    encode(message, bytes, &mut text).expect("a valid message");
    serde_json::from_slice(&text).expect("JSON")
}

/// etcd 3.7 leaves the lease out with the value, and Lockstep does not.
fn mask_leases(response: &mut Value) {
    match response {
        Value::Object(kv) if kv.contains_key("key") && !kv.contains_key("value") => drop(kv.remove("lease")),
        Value::Object(fields) => fields.values_mut().for_each(mask_leases),
        Value::Array(list) => list.iter_mut().for_each(mask_leases),
        _ => {}
    }
}

fn mask(response: &mut Value) {
    let Value::Object(fields) = response else { return };
    if fields.contains_key("grantedTTL") {
        fields.remove("TTL");
    }
    for (name, value) in fields {
        match (name.as_str(), value) {
            ("cluster_id" | "member_id" | "raft_term" | "token", value) => *value = Value::Null,
            // etcd reads them from hash maps.
            ("leases" | "keys" | "alarms", Value::Array(list)) => list.sort_by_key(Value::to_string),
            (_, value) => mask(value),
        }
    }
}
