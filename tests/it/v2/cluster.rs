//! The v2 API in clusters: restarts, snapshots for a slow member, expiry, and limits.

use std::time::Duration;

use super::client::{ask, ask_until};
use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;
use crate::util::http::{Connection, Response};
use crate::util::leadership::Leadership;
use crate::util::release::{LOG_RELEASES, write_until_released};
use crate::util::wait::eventually;

fn cluster(members: usize, flags: &[&str]) -> Cluster {
    Cluster::lockstep(members, &[&["--enable-v2", "--unsafe-no-fsync"], flags].concat())
}

fn set_v2_key(cluster: &Cluster, i: usize, key: &str, value: &str) -> Response {
    ask_until(&cluster.members[i].client_url(), ("PUT", &format!("/v2/keys/{key}"), &format!("value={value}")), |r| {
        r.status < 300
    })
}

fn all(cluster: &Cluster, i: usize) -> (u64, String) {
    let url = cluster.members[i].client_url();
    let all = eventually("a quorum read", || {
        let before = Leadership::at(&url);
        let answer = ask(&url, "GET", "/v2/keys?recursive=true&quorum=true", "");
        before.check(if answer.status == 200 { Ok(answer) } else { Err(answer) })
    });
    (all.index(), all.body)
}

#[test]
fn a_restarted_member_has_its_keys_events_and_ttls() {
    let mut one = Cluster::lockstep(1, &["--enable-v2"]);
    for value in 0..20 {
        set_v2_key(&one, 0, "a/b", &value.to_string());
    }
    // The short TTL ends while the member is down, the long one after that.
    set_v2_key(&one, 0, "long?ttl=6", "x");
    let index = set_v2_key(&one, 0, "short?ttl=1", "x").index();
    let watch = "/v2/keys/a?wait=true&recursive=true&waitIndex=10";
    let url = one.members[0].client_url();
    let expected = ask(&url, "GET", watch, "");
    assert!(expected.body.starts_with(r#"{"action":"set","node":{"key":"/a/b","value":"6""#), "{expected:?}");
    one.members[0].kill();
    std::thread::sleep(Duration::from_secs(1));
    one.members[0].restart();
    assert_eq!(ask(&url, "GET", watch, "").body, expected.body);
    let expired = ask(&url, "GET", &format!("/v2/keys/short?wait=true&waitIndex={}", index + 1), "");
    assert!(expired.body.starts_with(r#"{"action":"expire","node":{"key":"/short""#), "{expired:?}");
    let expired = ask(&url, "GET", &format!("/v2/keys/long?wait=true&waitIndex={}", index + 1), "");
    assert!(expired.body.starts_with(r#"{"action":"expire","node":{"key":"/long""#), "{expired:?}");
    assert_eq!(all(&one, 0).0, index + 2);

    // An operator can read the requests in the log.
    one.members[0].kill();
    let dump = Ctl::within(&one.members[0].data_dir).ok("log dump --data-dir .");
    assert!(dump.contains(r#" v2 method=PUT path="/1/a/b" value="7""#), "{dump}");
}

#[test]
fn any_member_answers_and_a_slow_one_receives_the_tree_in_a_snapshot() {
    let mut three = cluster(3, &["--snapshot-count=100", LOG_RELEASES]);
    set_v2_key(&three, 0, "early", "1");
    for i in 0..3 {
        set_v2_key(&three, i, &format!("from/{i}"), "x");
        let (from, to) = (all(&three, i), all(&three, (i + 1) % 3));
        assert_eq!(from, to);
        // A write at one member reaches the watchers of another.
        let mut watcher = Connection::open(&three.members[(i + 2) % 3].client_url());
        watcher.send("GET", "/v2/keys/seen?wait=true", "", b"");
        assert_eq!(watcher.head().status, 200);
        set_v2_key(&three, i, "seen", &i.to_string());
        let event = String::from_utf8(watcher.chunk().expect("an event")).expect("a text");
        assert!(event.contains(&format!(r#""value":"{i}""#)), "{event}");
    }
    three.members[2].kill();
    for value in 0..300 {
        set_v2_key(&three, value % 2, "late", &value.to_string());
    }
    write_until_released(&three, &[0, 1], || _ = set_v2_key(&three, 0, "late", "last"));
    three.members[2].restart();
    let expected = all(&three, 0);
    assert_eq!(all(&three, 2), expected);
    assert!(three.members[2].log().contains("applied snapshot of the leader"));
    let history = format!("/v2/keys/late?wait=true&waitIndex={}", expected.0 - 200);
    let events = [0, 2].map(|i: usize| ask(&three.members[i].client_url(), "GET", &history, "").body);
    assert_eq!(events[0], events[1]);
}

#[test]
fn clients_are_limited() {
    let one = cluster(1, &["--quota-backend-bytes=60000000"]);
    let url = one.members[0].client_url();
    let watchers = |r: &Response| r.body.rsplit(':').next().is_some_and(|count| count == "0}");
    // A client that does not read its stream loses it.
    let mut slow = Connection::open(&url);
    slow.send("GET", "/v2/keys?wait=true&recursive=true&stream=true", "", b"");
    assert_eq!(slow.head().status, 200);
    let stats = ask(&url, "GET", "/v2/stats/store", "");
    assert!(!watchers(&stats), "{stats:?}");
    let mut writer = Connection::open(&url);
    let value = [b"value=", vec![b'x'; 50_000].as_slice()].concat();
    let mut refused = None;
    for _ in 0..1_000 {
        let answer = writer.ask("PUT", "/v2/keys/a?noValueOnSuccess=true", "application/x-www-form-urlencoded", &value);
        if answer.status != 200 && answer.status != 201 {
            refused = Some(answer);
            break;
        }
    }
    ask_until(&one.members[0].client_url(), ("GET", "/v2/stats/store", ""), watchers);
    // The events and the key have used up the quota.
    let refused = refused.expect("the quota is used up");
    assert_eq!(refused.status, 500);
    assert!(refused.body.contains("etcdserver: mvcc: database space exceeded"), "{refused:?}");
    // Keys can still be deleted and read.
    assert_eq!(ask(&url, "DELETE", "/v2/keys/a", "").status, 200);

    let deep = format!("/v2/keys{}", "/a".repeat(1_000));
    let answer = ask(&url, "GET", &deep, "");
    assert!(answer.body.contains("the key has more than 1000 names"), "{answer:?}");
    let large = [b"value=", vec![b'x'; 2 << 20].as_slice()].concat();
    let answer = writer.ask("PUT", "/v2/keys/b", "application/x-www-form-urlencoded", &large);
    assert!(answer.body.contains("etcdserver: "), "{answer:?}");
}

#[test]
fn the_api_is_off_by_default() {
    let one = Cluster::lockstep(1, &[]);
    for page in ["/v2/keys", "/v2/members", "/v2/stats/self"] {
        assert_eq!(ask(&one.members[0].client_url(), "GET", page, "").status, 404, "{page}");
    }
}
