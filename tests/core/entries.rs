//! How a member applies log entries. It must apply every kind of entry that etcd and released builds of Lockstep
//! write, and must stop at an entry that it cannot apply.

mod releases;

use std::sync::Arc;

use lockstep_core::member::apply::{Applier, Effect, Input, Response};
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::membership::{ChangeContext, Member, Membership};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{Backend, Options, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use lockstep_sim::disk::MemDisk;
use prost::Message;

/// A member's apply state machine, without consensus.
pub(crate) struct Machine {
    disk: Arc<dyn Disk>,
    pub applier: Applier,
    backend: Backend,
    pub index: u64,
}

impl Machine {
    pub(crate) fn new() -> Machine {
        Machine::open(Arc::new(MemDisk::new()), 0)
    }

    fn open(disk: Arc<dyn Disk>, index: u64) -> Machine {
        let (store, backend) = Store::open(disk.clone(), "db", Options::default()).expect("a store");
        Machine { disk, applier: Applier::new(store).expect("a machine"), backend, index }
    }

    /// Applies entries. Returns the reason if the member stops.
    pub(crate) fn apply(&mut self, kind: EntryType, entries: &[Vec<u8>]) -> Option<String> {
        let entry = |(data, index): (&Vec<u8>, u64)| Entry {
            r#type: Some(kind as i32),
            term: Some(1),
            index: Some(index),
            data: Some(data.clone().into()),
        };
        let entries: Vec<Entry> = entries.iter().zip(self.index + 1..).map(entry).collect();
        self.index += entries.len() as u64;
        let effects = self.applier.step([Input::Entries(entries)]);
        effects.into_iter().find_map(|effect| if let Effect::Stop(why) = effect { Some(why) } else { None })
    }

    fn request(&mut self, request: InternalRaftRequest) {
        assert_eq!(self.apply(EntryType::EntryNormal, &[with_id(request)]), None);
    }

    fn add(&mut self, id: u64) {
        let member = Member { id, peer_urls: vec![format!("http://m{id}")], ..Member::default() };
        let context = ChangeContext { member, is_promote: false, max_learners: None };
        let change = ConfChange {
            id: None,
            r#type: Some(ConfChangeType::ConfChangeAddNode as i32),
            node_id: Some(id),
            context: Some(context.to_json().into()),
        };
        assert_eq!(self.apply(EntryType::EntryConfChange, &[change.encode_to_vec()]), None);
    }

    pub(crate) fn members(&self) -> Arc<Membership> {
        self.applier.membership().clone()
    }

    /// Commits the store and opens it again.
    pub(crate) fn restart(mut self) -> Machine {
        for effect in self.applier.step([Input::Commit]) {
            if let Effect::Commit(batch) = effect {
                self.backend.commit(&batch).expect("a commit");
            }
        }
        let Machine { disk, applier, backend, index } = self;
        drop((applier, backend));
        Machine::open(disk, index)
    }
}

pub(crate) fn with_id(request: InternalRaftRequest) -> Vec<u8> {
    let header = Some(RequestHeader { id: 7, ..Default::default() });
    InternalRaftRequest { header, ..request }.encode_to_vec()
}

fn put(key: &str) -> InternalRaftRequest {
    let put = PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

/// Encodes a v2 request as etcd 3.5 does: id, method, path, value, and a flag that is always present.
fn v2(method: &str, path: &str, value: &str) -> Vec<u8> {
    let mut entry = vec![8, 7];
    for (tag, text) in [(0x12, method), (0x1a, path), (0x22, value)] {
        entry.extend([tag, text.len() as u8]);
        entry.extend(text.as_bytes());
    }
    entry.extend([0x28, 0]);
    entry
}

macro_rules! request {
    ($field:ident: $value:expr) => {
        with_id(InternalRaftRequest { $field: Some($value), ..Default::default() })
    };
}

#[test]
fn ordinary_entries_of_etcd_are_applied() {
    let downgrade = |enabled, ver: &str| DowngradeInfoSetRequest { enabled, ver: ver.to_owned() };
    let attributes = r#"{"name":"old","clientURLs":["http://c"]}"#;
    let cases: &[(&str, Vec<u8>)] = &[
        ("a new leader's first", Vec::new()),
        ("range", request!(range: RangeRequest { key: "a".into(), ..Default::default() })),
        ("cluster version", request!(cluster_version_set: ClusterVersionSetRequest { ver: "3.7.0".into() })),
        ("downgrade", request!(downgrade_info_set: downgrade(true, "3.6.0"))),
        ("its end", request!(downgrade_info_set: downgrade(false, ""))),
        ("etcd's own test", request!(downgrade_version_test: DowngradeVersionTestRequest { ver: "3.6.0".into() })),
        ("auth disable", request!(auth_disable: AuthDisableRequest {})),
        ("authenticate", request!(authenticate: InternalAuthenticateRequest::default())),
        ("auth status", request!(auth_status: AuthStatusRequest {})),
        ("user get", request!(auth_user_get: AuthUserGetRequest::default())),
        ("user list", request!(auth_user_list: AuthUserListRequest {})),
        ("role get", request!(auth_role_get: AuthRoleGetRequest::default())),
        ("role list", request!(auth_role_list: AuthRoleListRequest {})),
        ("3.5: sync", v2("SYNC", "", "")),
        ("3.5: cluster version", v2("PUT", "/0/version", "3.5.0")),
        ("3.5: a member's name", v2("PUT", "/0/members/1/attributes", attributes)),
        ("3.5: a key of the v2 API", v2("PUT", "/1/key", "v")),
        ("a key of the v2 API", request!(v2: Box::new(V2Request { method: "PUT".into(), ..Default::default() }))),
    ];
    let mut machine = Machine::new();
    machine.add(1);
    for (what, entry) in cases {
        let stopped = machine.apply(EntryType::EntryNormal, &[entry.clone(), with_id(put("a"))]);
        assert_eq!(stopped, None, "{what}");
    }
    let members = machine.members();
    let member = members.member(1).expect("the member");
    assert_eq!((&*member.name, &member.client_urls[..]), ("old", &["http://c".to_owned()][..]));
    assert_eq!(members.version(), Some("3.5.0"));
    assert_eq!(machine.applier.applied(), machine.index);
}

#[test]
fn a_member_stops_before_an_entry_that_it_cannot_apply() {
    use EntryType::*;
    let version = |ver: &str| request!(cluster_version_set: ClusterVersionSetRequest { ver: ver.into() });
    let unknown_kind = [&with_id(InternalRaftRequest::default())[..], &[0x82, 0xfa, 0x01, 0x00]].concat();
    let cases: &[(EntryType, Vec<u8>, &str)] = &[
        (EntryNormal, unknown_kind, "is of a kind that this release of Lockstep does not know"),
        (EntryNormal, b"\xff\xff\xff".to_vec(), "is of a kind that this release of Lockstep does not know"),
        (EntryNormal, b"garbage".to_vec(), "is of a kind that this release of Lockstep does not know"),
        (EntryNormal, version("3.8.0"), "sets the cluster version to 3.8.0"),
        (EntryConfChange, b"\xff".to_vec(), "an invalid membership change"),
        (EntryConfChangeV2, Vec::new(), "a joint membership change"),
    ];
    for (kind, entry, expected) in cases {
        let mut machine = Machine::new();
        machine.request(put("a"));
        let stopped = machine.apply(*kind, &[entry.clone(), with_id(put("b"))]).expect(expected);
        assert!(stopped.contains("entry 2 of the log") && stopped.contains(expected), "{expected}: {stopped}");
        assert!(stopped.contains("remove it from the cluster"), "{stopped}");
        // Earlier entries are applied, later ones are not.
        assert_eq!((machine.applier.applied(), machine.applier.view().applied_index()), (1, 1), "{expected}");
    }
}

/// Returns an entry with a txn that contains a put, and that is nested inside `levels` other txns. The bytes are
/// built from the inside out, because neither prost nor the thread's stack can handle such a depth.
fn nested(levels: usize) -> Vec<u8> {
    let field = |tag: u8, inside: Vec<u8>| {
        let mut bytes = vec![tag];
        prost::encoding::encode_varint(inside.len() as u64, &mut bytes);
        bytes.extend(inside);
        bytes
    };
    let request = put("deep").put.expect("a put").encode_to_vec();
    let mut txn = field(0x12, field(0x12, request));
    for _ in 0..levels {
        txn = field(0x12, field(0x22, txn));
    }
    let header = with_id(InternalRaftRequest::default());
    [header, field(0x32, txn)].concat()
}

#[test]
fn txns_are_applied_as_deep_as_go_decodes_them() {
    for levels in [0, 40, 48, 49, 50, 60, 128, 1_000, 4_998] {
        let mut machine = Machine::new();
        assert_eq!(machine.apply(EntryType::EntryNormal, &[nested(levels)]), None, "{levels} levels");
        assert_eq!(machine.applier.view().rev(), 2, "{levels} levels");
    }
    let stopped = Machine::new().apply(EntryType::EntryNormal, &[nested(4_999)]);
    assert!(stopped.is_some_and(|why| why.contains("entry 1 of the log")));
}

#[test]
fn responses_to_nested_txns_are_complete_up_to_the_request_limit() {
    let mut machine = Machine::new();
    let entry = Entry { r#type: Some(0), term: Some(1), index: Some(1), data: Some(nested(50).into()) };
    let effects = machine.applier.step([Input::Entries(vec![entry])]);
    let answer = effects.into_iter().find_map(|effect| match effect {
        Effect::Reply(reply) => Some(reply.result.expect("it is carried out")),
        _ => None,
    });
    let Some(Response::Txn(mut answer)) = answer else { panic!("{answer:?}") };
    for level in 0..50 {
        match answer.responses.remove(0).response {
            Some(response_op::Response::ResponseTxn(inner)) => answer = inner,
            other => panic!("level {level}: {other:?}"),
        }
    }
    assert!(matches!(answer.responses[0].response, Some(response_op::Response::ResponsePut(_))));
}

/// When etcd adds a learner, the log entry does not contain the maximum number of learners. Each member applies the
/// maximum of its own flag.
#[test]
fn learners_added_by_etcd_are_limited_by_this_members_flag() {
    for (most, expected) in [(None, 1), (Some(2), 2), (Some(3), 3)] {
        let mut machine = Machine::new();
        machine.applier.set_max_learners(most);
        machine.add(1);
        for id in 2..=4 {
            let context = format!(r#"{{"id":{id},"peerURLs":["http://m{id}"],"isLearner":true}}"#);
            let change = ConfChange {
                id: None,
                r#type: Some(ConfChangeType::ConfChangeAddLearnerNode as i32),
                node_id: Some(id),
                context: Some(context.into()),
            };
            assert_eq!(machine.apply(EntryType::EntryConfChange, &[change.encode_to_vec()]), None);
        }
        assert_eq!(machine.members().learners().count(), expected, "{most:?}");
    }
}

/// An etcd raises a short TTL when it applies the grant, and a Lockstep member when it proposes it. So this member's
/// flags count only for the grants of an etcd.
#[test]
fn short_leases_granted_by_an_etcd_get_this_members_minimum() {
    let knows = Some(Announcement { generation: 1, asks: false });
    let etcds_request = 0x0102 << 48 | 5;
    let cases = [
        ("an etcd", None, true, etcds_request, 8),
        ("a Lockstep member beside it", None, true, 0x0999 << 48 | 5, 1),
        ("a Lockstep member", knows, true, etcds_request, 1),
        ("a member that serves no clients yet", None, false, etcds_request, 1),
    ];
    for (what, announcement, has_started, id, expected) in cases {
        let mut machine = Machine::new();
        machine.applier.set_min_lease_ttl(8);
        machine.add(0x77_0102);
        if has_started {
            machine.request(publish(0x77_0102, announcement));
        }
        let lease_grant = Some(LeaseGrantRequest { id: 3, ttl: 1 });
        let header = Some(RequestHeader { id, ..Default::default() });
        let grant = InternalRaftRequest { header, lease_grant, ..Default::default() }.encode_to_vec();
        let index = Some(machine.index + 1);
        let entry = Entry { r#type: Some(0), term: Some(1), index, data: Some(grant.into()) };
        let effects = machine.applier.step([Input::Entries(vec![entry])]);
        let granted = effects.into_iter().find_map(|effect| match effect {
            Effect::Reply(reply) => Some(reply.result),
            _ => None,
        });
        let Some(Ok(Response::LeaseGrant(granted))) = granted else { panic!("{what}: {granted:?}") };
        assert_eq!(granted.ttl, expected, "{what}");
    }
}

fn publish(id: u64, announcement: Option<Announcement>) -> InternalRaftRequest {
    let attributes = Attributes { name: format!("m{id}"), client_urls: vec!["http://c".to_owned()] };
    let set = ClusterMemberAttrSetRequest { member_id: id, member_attributes: Some(attributes) };
    InternalRaftRequest { cluster_member_attr_set: Some(set), announcement, ..Default::default() }
}

#[test]
fn new_entry_kinds_are_proposed_only_after_every_member_has_announced_support() {
    const NEW: Generation = Generation::NEWEST;
    let knows = Some(Announcement { generation: NEW as u64, asks: false });
    let mut machine = Machine::new();
    assert!(!NEW.is_known_to_all(&machine.members()));
    for id in [1, 2] {
        machine.add(id);
        assert!(!NEW.is_known_to_all(&machine.members()), "{id} has not run");
        machine.request(publish(id, knows));
        assert!(NEW.is_known_to_all(&machine.members()));
    }
    // Each member announces the newest kind of entry that it can apply. This announcement survives a restart, and
    // also a membership change that updates the member without an announcement.
    machine = machine.restart();
    assert!(NEW.is_known_to_all(&machine.members()));
    let change = ConfChange {
        id: None,
        r#type: Some(ConfChangeType::ConfChangeUpdateNode as i32),
        node_id: Some(2),
        context: Some(br#"{"id":2,"peerURLs":["http://other"]}"#.as_slice().into()),
    };
    assert_eq!(machine.apply(EntryType::EntryConfChange, &[change.encode_to_vec()]), None);
    assert!(NEW.is_known_to_all(&machine.members()));
    assert!(!machine.members().lacks_announcements(1));
    // Member 2 now runs etcd or a release without announcements, which publishes only a name and client URLs.
    machine.request(publish(2, None));
    assert!(!NEW.is_known_to_all(&machine.members()));
    machine = machine.restart();
    assert!(!NEW.is_known_to_all(&machine.members()) && machine.members().lacks_announcements(1));
    // Member 2 is upgraded again, and requests the announcements that it has missed.
    machine.request(publish(2, Some(Announcement { generation: NEW as u64, asks: true })));
    let members = machine.members();
    assert_eq!((NEW.is_known_to_all(&members), members.asked(1), members.asked(2)), (true, 1, 0));
}
