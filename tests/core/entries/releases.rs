//! Entries that releases disagree about: what is proposed, what written logs mean, and what later members are sent.

use lockstep_core::member::apply::alarm;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::ops::op;
use lockstep_core::member::portable::{self, Proposer};
use lockstep_proto::authpb::Permission;
use request_op::Request as Op;

use super::*;

const NEW: Option<Announcement> = Some(Announcement { generation: Generation::NEWEST as u64, asks: false });
const RELEASED: Option<Announcement> = Some(Announcement { generation: Generation::Tenants as u64, asks: false });
const ETCD: Option<Announcement> = None;

/// A member that proposes, and the alarms that it knows of.
struct At<'a>(&'a Machine, &'a [AlarmMember]);

impl Proposer for At<'_> {
    fn alarm_refusal(&self, command: Command<'_>) -> Option<EtcdError> {
        alarm::refusal(self.1, command)
    }

    fn members(&self) -> Arc<Membership> {
        self.0.members()
    }

    fn has_users(&self) -> bool {
        true
    }

    fn after_skipped(&self, rev: i64) -> i64 {
        rev
    }
}

impl Machine {
    /// A cluster whose members have the ids from 1 on.
    fn of(version: &str, members: &[Option<Announcement>]) -> Machine {
        let mut machine = Machine::new();
        for (announcement, id) in members.iter().zip(1..) {
            machine.add(id);
            machine.request(publish(id, *announcement));
        }
        let cluster_version_set = Some(ClusterVersionSetRequest { ver: version.into() });
        machine.request(InternalRaftRequest { cluster_version_set, ..Default::default() });
        machine
    }

    /// Applies a request of member 1.
    fn effects(&mut self, request: InternalRaftRequest) -> Vec<Effect> {
        let header = Some(RequestHeader { id: 1 << 48, ..Default::default() });
        let data = Some(InternalRaftRequest { header, ..request }.encode_to_vec().into());
        self.index += 1;
        let entry = Entry { r#type: Some(0), term: Some(1), index: Some(self.index), data };
        self.applier.step([Input::Entries(vec![entry])])
    }

    fn answer(&mut self, request: InternalRaftRequest) -> Result<Response, EtcdError> {
        let reply = |effect| if let Effect::Reply(reply) = effect { Some(reply.result) } else { None };
        self.effects(request).into_iter().find_map(reply).expect("a reply")
    }
}

fn obsolete(effects: Vec<Effect>) -> Option<u64> {
    effects.into_iter().find_map(|effect| if let Effect::ObsoleteLog(index) = effect { Some(index) } else { None })
}

fn raise(kind: i32) -> InternalRaftRequest {
    let alarm = Some(AlarmRequest { action: alarm_request::AlarmAction::Activate.into(), member_id: 1, alarm: kind });
    InternalRaftRequest { alarm, ..Default::default() }
}

fn branches(success: Vec<Op>, failure: Vec<Op>) -> TxnRequest {
    let [success, failure] = [success, failure].map(|ops| ops.into_iter().map(op).collect());
    TxnRequest { compare: Vec::new(), success, failure }
}

fn txn(success: Vec<Op>, failure: Vec<Op>) -> InternalRaftRequest {
    InternalRaftRequest { txn: Some(branches(success, failure)), ..Default::default() }
}

fn nested_put() -> InternalRaftRequest {
    InternalRaftRequest::decode(&nested(2)[..]).expect("a request")
}

/// A restart, a restore from an archive and an import all replay entries with this machine.
#[test]
fn a_written_entry_keeps_the_meaning_that_it_had_for_its_cluster() {
    let cases = [
        ("an earlier release alone", "3.7.0", &[RELEASED][..], false),
        ("a rolling upgrade", "3.7.0", &[RELEASED, NEW], false),
        ("a proposal that has outlived the upgrade", "3.7.0", &[NEW, NEW], false),
        ("an etcd beside an earlier release", "3.7.0", &[ETCD, RELEASED, NEW], false),
        ("an etcd beside this release", "3.7.0", &[ETCD, NEW], true),
        ("the same in a new cluster", "3.0.0", &[ETCD, NEW], true),
        ("the log of an etcd", "3.6.0", &[ETCD], true),
        ("the log of an etcd 3.4", "3.4.0", &[ETCD], false),
    ];
    for (what, version, members, follows_etcd) in cases {
        let mut machine = Machine::of(version, members);
        machine.request(raise(AlarmType::Nospace.into()));
        let mut machine = machine.restart();
        assert_eq!(machine.answer(nested_put()).err(), follows_etcd.then_some(EtcdError::NoSpace), "{what}");
        assert_eq!(machine.applier.view().rev(), if follows_etcd { 1 } else { 2 }, "{what}");
        let Ok(Response::Alarm(raised)) = machine.answer(raise(9)) else { panic!("{what}") };
        assert_eq!(raised.alarms.len(), usize::from(follows_etcd), "{what}");
        let auth_user_add = Some(AuthUserAddRequest { name: "u".into(), ..Default::default() });
        machine.request(InternalRaftRequest { auth_user_add, ..Default::default() });
        let (name, hashed_password) = ("u".into(), "aGFzaA".into());
        let unpadded = Some(AuthUserChangePasswordRequest { name, hashed_password, ..Default::default() });
        let changed = machine.answer(InternalRaftRequest { auth_user_change_password: unpadded, ..Default::default() });
        assert_eq!(changed.is_err(), follows_etcd, "{what}");
    }
}

#[test]
fn a_permission_of_an_unknown_type_allows_nothing_after_the_upgrade() {
    let (mut machine, empty) = (Machine::of("3.7.0", &[NEW, RELEASED]), InternalRaftRequest::default);
    for name in ["root", "u"] {
        let auth_user_add = Some(AuthUserAddRequest { name: name.into(), ..Default::default() });
        let auth_role_add = Some(AuthRoleAddRequest { name: name.into() });
        let auth_user_grant_role = Some(AuthUserGrantRoleRequest { user: name.into(), role: name.into() });
        machine.request(InternalRaftRequest { auth_user_add, ..empty() });
        machine.request(InternalRaftRequest { auth_role_add, ..empty() });
        machine.request(InternalRaftRequest { auth_user_grant_role, ..empty() });
    }
    let perm = Some(Permission { perm_type: 9, key: "k".into(), ..Default::default() });
    let auth_role_grant_permission = Some(AuthRoleGrantPermissionRequest { name: "u".into(), perm });
    let mut grant = InternalRaftRequest { auth_role_grant_permission, ..empty() };
    assert_eq!(portable::prepare(&mut grant, &At(&machine, &[])), Err(EtcdError::InvalidAuthMgmt));
    machine.request(grant);
    machine.request(InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..empty() });
    for (release, expected) in [(RELEASED, Ok(())), (NEW, Err(EtcdError::PermissionDenied))] {
        machine.request(publish(2, release));
        for _ in 0..2 {
            let by = Identity { user: "u", revision: Identity::LASTING };
            assert_eq!(machine.applier.auth().may_read(by, b"k", b""), expected);
            machine = machine.restart();
        }
    }
}

#[test]
fn an_alarm_that_overtakes_a_nested_put_refuses_it() {
    for members in [[NEW, NEW], [NEW, RELEASED], [NEW, ETCD]] {
        let (mut machine, mut request) = (Machine::of("3.7.0", &members), nested_put());
        assert_eq!(portable::prepare(&mut request, &At(&machine, &[])), Ok(true));
        assert_eq!(machine.answer(request.clone()), Machine::new().answer(nested_put()));
        machine.request(raise(AlarmType::Nospace.into()));
        assert_eq!(machine.answer(request), Err(EtcdError::NoSpace));
    }
}

#[test]
fn only_disputed_requests_are_changed_or_refused() {
    let keep = || Op::RequestPut(PutRequest { key: "k".into(), ignore_lease: true, ..Default::default() });
    let from = |key: &'static str| {
        Op::RequestDeleteRange(DeleteRangeRequest { key: key.into(), range_end: "\0".into(), prev_kv: false })
    };
    let reading = |user: &str, revision| InternalRaftRequest {
        header: Some(RequestHeader { username: user.into(), ..Default::default() }),
        ..txn(vec![keep()], vec![Op::RequestRange(RangeRequest { revision, ..Default::default() })])
    };
    let otherwise = |op| Op::RequestTxn(branches(vec![], vec![op]));
    let (same, changed, refused) = (Ok(false), Ok(true), Err(EtcdError::KeyNotFound));
    let full = &[AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() }][..];
    let cases = [
        ("3.5.0", &[][..], reading("", 0), same),
        ("3.5.0", &[], reading("root", 0), same),
        ("3.6.0", &[], reading("alice", 0), changed),
        ("3.6.0", &[], reading("", 5), changed),
        ("3.7.0", &[], reading("alice", 5), same),
        ("3.7.0", &[], txn(vec![from("k"), keep()], vec![]), refused),
        ("3.7.0", &[], txn(vec![], vec![otherwise(from("a")), from("z"), otherwise(keep())]), refused),
        ("3.7.0", &[], txn(vec![from("l"), keep(), from("a")], vec![keep()]), same),
        ("3.7.0", &[], raise(9), changed),
        ("3.6.0", full, put("k"), same),
        ("3.5.0", full, put("k"), Err(EtcdError::NoSpace)),
    ];
    for (version, alarms, mut request, expected) in cases {
        let machine = Machine::of(version, &[NEW, ETCD]);
        assert_eq!(portable::prepare(&mut request, &At(&machine, alarms)), expected, "{version}: {request:?}");
        // A request is prepared again if a change of users has overtaken it.
        assert_ne!(portable::prepare(&mut request, &At(&machine, alarms)), changed);
    }
}

#[test]
fn entries_of_lockstep_alone_are_kept_from_later_members() {
    let key = Box::new(V2Request { method: "PUT".into(), ..Default::default() });
    let r#type = Some(ConfChangeType::ConfChangeRemoveNode as i32);
    let removal = ConfChange { r#type, node_id: Some(1), ..Default::default() }.encode_to_vec();
    let normal = EntryType::EntryNormal;
    let cases = [
        ("a put", NEW, normal, with_id(put("k")), false),
        ("a restart", NEW, normal, with_id(publish(1, NEW)), false),
        (
            "a refused change of tenants",
            NEW,
            normal,
            with_id(InternalRaftRequest { tenant_change: Some(Box::default()), ..Default::default() }),
            true,
        ),
        ("the v2 API", NEW, normal, with_id(InternalRaftRequest { v2: Some(key), ..Default::default() }), true),
        ("a deep txn", NEW, normal, nested(50), false),
        ("the removal of the last voter", NEW, EntryType::EntryConfChange, removal, true),
        ("the log of an earlier release", RELEASED, normal, with_id(publish(1, NEW)), true),
    ];
    for (what, release, kind, entry, is_kept) in cases {
        let mut machine = Machine::of("3.7.0", &[release]);
        assert_eq!(machine.apply(kind, &[entry]), None);
        let (index, mut machine) = (machine.index, machine.restart());
        assert_eq!(obsolete(machine.applier.start()), None, "{what}: followers keep the log");
        machine.add(2);
        assert_eq!(obsolete(machine.applier.start()), is_kept.then_some(3), "{what}");
        assert_eq!(obsolete(machine.effects(publish(2, ETCD))), is_kept.then_some(index), "{what}");
    }
}
