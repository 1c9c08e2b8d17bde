//! Tests of `lockstepctl import --check` with clusters of etcds and of both programs: what it finds, what it says about
//! the next step, and its exit code.

use std::path::Path;
use std::process::Command;

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::*;
use serde_json::Value;

use super::{import, with_users};
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::parallel::at_once;
use crate::util::port::Port;
use crate::util::process::lockstepctl;
use crate::util::search::positions;
use crate::util::wait::eventually;

/// A cluster, and what the check says about it.
struct Case {
    name: &'static str,
    release: Etcd,
    members: usize,
    /// Further flags of the etcds.
    flags: &'static [&'static str],
    /// Brings the cluster into the state that is checked.
    arrange: fn(&mut Cluster),
    /// Further flags of the check.
    with: &'static [&'static str],
    code: i32,
    says: &'static [&'static str],
}

/// The first endpoint is enough to find all members.
pub(super) fn check(cluster: &Cluster, with: &[&str]) -> (Option<i32>, String) {
    run(&cluster.members[0].client_url(), with)
}

fn run(endpoints: &str, with: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(lockstepctl());
    command.arg("--endpoints").arg(endpoints).args(["import", "--check"]).args(with);
    let done = command.output().expect("the program runs");
    (done.status.code(), String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned())
}

fn play(case: &Case) {
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(case.release), case.members, case.flags) else { return };
    cluster.set(0, "before", "v");
    (case.arrange)(&mut cluster);
    // Followers learn about some changes a moment later.
    eventually(case.name, || {
        let (code, said) = check(&cluster, case.with);
        let missing = case.says.iter().find(|part| !said.contains(**part));
        if code == Some(case.code) && missing.is_none() { Ok(()) } else { Err((code, missing, said)) }
    });
}

fn raise(cluster: &mut Cluster, alarm: AlarmType) {
    let client = cluster.client(1);
    let member_id = client.status(StatusRequest {}).expect("a status").header.expect("a header").member_id;
    raise_for(cluster, member_id, alarm);
}

fn raise_for(cluster: &Cluster, member_id: u64, alarm: AlarmType) {
    let raised = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: alarm.into() };
    eventually("an alarm", || cluster.client(1).alarm(raised));
}

/// Writes until the databases have this size.
fn fill(cluster: &mut Cluster, bytes: i64) {
    let client = cluster.client(0);
    let mut len = 1_000_000;
    while client.status(StatusRequest {}).expect("a status").db_size < bytes {
        let request = PutRequest { key: format!("{len}").into(), value: "v".repeat(len).into(), ..Default::default() };
        client.put(request).expect("a put");
        // The next ones are small, so that the size does not jump over the quota. etcd updates it at each commit.
        len = if len > 20_000 { 20_000 } else { len - 1 };
    }
}

fn add_learner(cluster: &mut Cluster) {
    let i = cluster.newcomer(&[0, 1, 2], &[]);
    let peer_ur_ls = vec![cluster.members[i].peer_url()];
    let add = MemberAddRequest { peer_ur_ls, is_learner: true };
    eventually("a learner", || cluster.client(0).member_add(add.clone()));
}

/// Changes a value in the database of member 1, behind the back of etcd.
fn falsify(cluster: &mut Cluster) {
    let value = b"the same at every member".as_slice();
    let request = PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
    eventually("a put", || cluster.client(1).put(request.clone()));
    cluster.members[1].terminate();
    let path = cluster.members[1].data_dir.join("member/snap/db");
    let mut database = std::fs::read(&path).expect("the database");
    let places = positions(&database, value);
    assert!(!places.is_empty(), "the value is not in the database yet");
    places.into_iter().for_each(|at| database[at] = b'T');
    std::fs::write(path, database).expect("the database can be written");
    cluster.members[1].restart();
}

const FINE: Case = Case {
    name: "a cluster that can move",
    release: Etcd::V35,
    members: 3,
    flags: &[],
    arrange: |_| (),
    with: &[],
    code: 0,
    says: &["0 of 3 members run Lockstep, same data at revision ", "cluster version 3.5", "next: exchange m"],
};

#[test]
fn the_check_finds_what_stands_in_the_way() {
    let cases = [
        FINE,
        Case { name: "with room for the import", with: &["--data-dir=made/data"], ..FINE },
        Case {
            name: "a directory that is in use",
            with: &["--data-dir=/"],
            code: 1,
            says: &["error: an import on this machine would be refused: data-dir \"/\" is not empty"],
            ..FINE
        },
        Case {
            name: "a release that can lose data",
            says: &["warning: m0, m1, m2: etcd 3.5.1 can lose data when it is killed"],
            ..FINE
        },
        Case {
            name: "a single member",
            members: 1,
            says: &["warning: with 1 voting member, the cluster stops while one is exchanged", "next: exchange m0"],
            ..FINE
        },
        Case {
            name: "protection without effect",
            members: 1,
            flags: &["--peer-client-cert-auth"],
            code: 1,
            says: &["error: m0: lockstepd would not start with etcd's flags: --peer-client-cert-auth would have no"],
            ..FINE
        },
        Case {
            name: "an old release",
            release: Etcd::V34,
            code: 1,
            says: &["error: m0, m1, m2: etcd 3.4.23 cannot work with Lockstep: upgrade it to 3.5", "next: solve"],
            ..FINE
        },
        Case {
            name: "an alarm",
            arrange: |cluster| raise(cluster, AlarmType::Nospace),
            code: 1,
            says: &["error: m1: the alarm NOSPACE is raised: compact and defragment"],
            ..FINE
        },
        Case {
            name: "an alarm without a member",
            arrange: |cluster| raise_for(cluster, 0, AlarmType::Corrupt),
            code: 1,
            says: &["error: the alarm CORRUPT names no present member"],
            ..FINE
        },
        Case {
            name: "little quota is left",
            flags: &["--quota-backend-bytes=2000000", "--backend-batch-limit=1", STEADY],
            arrange: |cluster| fill(cluster, 1_850_000),
            says: &[" of the quota of 2.0 MB are used: compact"],
            ..FINE
        },
    ];
    at_once(&cases, play);
}

#[test]
fn the_check_looks_at_every_member() {
    let cases = [
        Case {
            name: "a member that is down",
            arrange: |cluster| cluster.members[1].kill(),
            code: 1,
            says: &["error: m1: no answer (dial tcp 127.0.0.1:", "connection refused): start it"],
            ..FINE
        },
        Case {
            name: "no quorum",
            arrange: |cluster| cluster.members[1..].iter_mut().for_each(|member| member.kill()),
            code: 1,
            says: &["error: the cluster has no leader: start members until at least 2 of 3 run"],
            ..FINE
        },
        Case {
            name: "a member that has never started",
            arrange: add_learner,
            code: 1,
            says: &[
                ": has never started at http://127.0.0.1:",
                ": start it, or remove it with `member remove ",
                "unstarted",
            ],
            ..FINE
        },
        Case {
            name: "a learner",
            arrange: |cluster| {
                add_learner(cluster);
                cluster.members[3].restart();
            },
            says: &["warning: m3: the data of a learner cannot be compared", "next: exchange m"],
            ..FINE
        },
        Case {
            name: "different data",
            arrange: falsify,
            code: 1,
            says: &["DIFFERENT DATA at revision 3", "error: m1: other data than the majority at revision 3"],
            ..FINE
        },
        Case {
            name: "a compaction of all revisions",
            arrange: |cluster| {
                cluster.members[1].restart();
                let compact = CompactionRequest { revision: 2, physical: true };
                eventually("a compaction", || cluster.client(1).compact(compact));
                cluster.members[2].restart();
            },
            says: &["same data at revision 2"],
            ..FINE
        },
    ];
    at_once(&cases, play);
}

#[test]
fn the_check_knows_users() {
    let users: fn(&mut Cluster) = |cluster| with_users(cluster, 0);
    let login = &["--user=root:secret", "--dial-timeout=30s"];
    let cases = [
        Case {
            name: "no login",
            arrange: users,
            code: 1,
            says: &["error: authentication is enabled, and this check is refused (user name is empty): use --user"],
            ..FINE
        },
        Case {
            name: "releases that check less",
            arrange: users,
            with: login,
            code: 1,
            says: &["error: m0, m1, m2: etcd 3.5.1 checks fewer permissions of users: upgrade it to 3.5.30"],
            ..FINE
        },
        Case { name: "a login", release: Etcd::V35Newest, arrange: users, with: login, ..FINE },
        Case {
            name: "no login, and a member that needs one",
            release: Etcd::V35Newest,
            arrange: |cluster| {
                with_users(cluster, 0);
                super::start::replace(cluster, 1, |_| ());
            },
            code: 1,
            says: &["use --user with a user who has the role root\nnext: solve"],
            ..FINE
        },
        Case {
            name: "no login, newer release",
            release: Etcd::V37,
            arrange: users,
            code: 1,
            says: &["error: authentication is enabled, and this check is refused (user name is empty): use --user"],
            ..FINE
        },
    ];
    at_once(&cases, play);
}

/// Follows the check's instructions from the first member to the last.
#[test]
fn the_check_leads_through_a_migration() {
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V35), 3, &[STEADY]) else { return };
    for exchanged in 0..3 {
        cluster.set(exchanged, format!("{exchanged}"), "v");
        let found = ready(&cluster);
        let lockstepds =
            found["members"].as_array().expect("members").iter().filter(|one| one["program"] == "lockstepd");
        assert_eq!(lockstepds.count(), exchanged, "{found}");
        assert_eq!(found["next"]["step"], "exchange", "{found}");
        if let Some(successor) = found["next"]["moveLeaderTo"].as_str() {
            assert_eq!(exchanged, 2, "the leader comes last: {found}");
            let (_, said) = check(&cluster, &["--user=it's:secret"]);
            assert!(said.contains(r"--user='it'\''s' move-leader "), "{said}");
            Ctl::of(&cluster).ok(&format!("move-leader {successor}"));
        }
        let name = found["next"]["member"].as_str().expect("a member");
        let i = cluster.members.iter().position(|member| member.name == name).expect("its name");
        let member = &mut cluster.members[i];
        member.terminate();
        let (old, made) = (member.data_dir.clone(), member.data_dir.with_extension("made"));
        import(&old, &made);
        member.switch_to(Kind::Lockstepd, &made);
        member.restart();
    }
    let found = ready(&cluster);
    let hashes: Vec<&Value> = found["members"].as_array().expect("members").iter().map(|one| &one["hash"]).collect();
    assert!(hashes.iter().all(|hash| hash.is_u64() && *hash == hashes[0]), "{found}");
    assert!(["end", "nothing"].iter().any(|step| found["next"]["step"] == *step), "{found}");
}

/// Waits until nothing stands in the way of the next step, as a script would.
fn ready(cluster: &Cluster) -> Value {
    eventually("the check passes", || {
        let (code, said) = check(cluster, &["--write-out=json"]);
        let found: Value = serde_json::from_str(&said).unwrap_or_else(|why| panic!("{why}: {said}"));
        assert_eq!(found["ready"].as_bool(), Some(code == Some(0)), "{said}");
        if code == Some(0) { Ok(found) } else { Err(said) }
    })
}

#[test]
fn wrong_flags_are_refused() {
    let port = Port::reserve();
    let nobody = port.url();
    for (with, code, says) in [
        (&["--from-etcd=old"][..], 128, "Error: --check looks at a running cluster: use it without --from-etcd\n"),
        (&["--ignore-v2-keys"], 128, "Error: --check looks at a running cluster: use it without --ignore-v2-keys\n"),
        (&["member"], 128, "Error: import takes no arguments"),
        (&["--check=perhaps"], 1, "Error: invalid argument \"perhaps\""),
        (&["--write-out=yaml"], 4, "Error: unsupported output format\n"),
        (&[], 2, "Error: no endpoint answers: http://127.0.0.1:"),
        (&["--user=root:secret"], 2, "connection refused\n"),
    ] {
        let (found, said) = run(&nobody, with);
        assert!(found == Some(code) && said.contains(says), "{with:?}: {found:?}, {said}");
    }
    assert!(!Path::new("old").exists());
}
