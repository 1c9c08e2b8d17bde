//! The v2 API on keys of the v3 store, beyond the generated requests of `differential.rs`: users, what etcd answers by
//! closing the connection or by ending, and keys that clients of the v3 API write.

use lockstep::proto::etcdserverpb::CompactionRequest;
use lockstep_server::v2::v2v3::layout::Layout;
use proptest::prelude::*;

use super::client::ask;
use super::differential::{FORM, JSON, Keys, Pair, Request};
use crate::util::client::Client;
use crate::util::cluster::Cluster;
use crate::util::http::{Connection, Response};
use crate::util::soak;

#[rustfmt::skip]
const WITH_USERS: &[(&str, &str, &str, &str)] = &[
    ("", "GET", "/v2/auth/enable", ""),
    ("", "GET", "/v2/auth/users", ""),
    ("", "GET", "/v2/stats/self", ""),
    ("", "GET", "/v2/stats/store", ""),
    ("", "GET", "/v2/stats/leader", ""),
    ("", "PUT", "/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#),
    ("", "PUT", "/v2/auth/roles/app", r#"{"role":"app","permissions":{"kv":{"read":["/app/*"],"write":["/app/*"]}}}"#),
    ("", "PUT", "/v2/auth/roles/app", r#"{"role":"app"}"#),
    ("", "PUT", "/v2/auth/users/alice", r#"{"user":"alice","password":"wonder","roles":["app"]}"#),
    ("", "PUT", "/v2/auth/users/alice", r#"{"user":"alice","grant":["other"]}"#),
    ("", "PUT", "/v2/auth/users/alice", r#"{"user":"alice","revoke":["other"]}"#),
    ("", "GET", "/v2/auth/users", ""),
    ("", "PUT", "/v2/auth/enable", ""),
    ("", "GET", "/v2/auth/users", ""),
    ("root:secret", "PUT", "/v2/auth/roles/guest", r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#),
    ("", "GET", "/v2/keys/app/color", ""),
    ("alice:wonder", "PUT", "/v2/keys/app/color", "value=blue"),
    ("alice:wonder", "PUT", "/v2/keys/other", "value=blue"),
    ("root:secret", "GET", "/v2/keys?recursive=true", ""),
    ("root:secret", "DELETE", "/v2/auth/users/alice", ""),
    ("root:secret", "DELETE", "/v2/auth/users/alice", ""),
    ("root:secret", "DELETE", "/v2/auth/roles/app", ""),
    ("root:secret", "DELETE", "/v2/auth/enable", ""),
    ("", "GET", "/v2/auth/roles", ""),
];

#[test]
fn users_in_the_store_have_the_answers_of_etcd() {
    let Some(mut pair) = Pair::start_with(Keys::Store) else { return };
    for case @ (user, method, target, body) in WITH_USERS {
        pair.connections.iter_mut().for_each(|connection| connection.log_in(user));
        let kind = if target.starts_with("/v2/keys") { FORM } else { JSON };
        let [theirs, ours] = pair.ask(&Request::new(method, target, kind, body));
        assert_eq!(theirs, ours, "{case:?}");
    }
}

fn member() -> (Cluster, String, Client) {
    let flags = ["--enable-v2", "--experimental-enable-v2v3=/v2"];
    let one = Cluster::lockstep(1, &flags);
    let (url, client) = (one.members[0].client_url(), one.client(0));
    (one, url, client)
}

fn set_v2_key(url: &str, key: &str) -> Response {
    let done = ask(url, "PUT", &format!("/v2/keys/{key}"), "value=1");
    assert!(done.status < 300, "{done:?}");
    done
}

#[test]
fn there_is_an_answer_where_etcd_has_none() {
    let (_one, url, _) = member();
    for page in ["members", "members/leader", "machines"] {
        let answer = ask(&url, "GET", &format!("/v2/{page}"), "");
        assert!(answer.status == 200 && answer.body.contains(&url), "{page}: {answer:?}");
    }
    // etcd ends if there is a watcher when a request deletes what does not exist.
    let mut watcher = Connection::open(&url);
    watcher.send("GET", "/v2/keys/a?wait=true&recursive=true&stream=true", "", b"");
    assert_eq!(watcher.head().status, 200);
    assert_eq!(ask(&url, "DELETE", "/v2/keys/a", "").status, 404);
    assert_eq!(ask(&url, "DELETE", "/v2/keys/a?dir=true", "").status, 412);
    let index = set_v2_key(&url, "a/b").index();
    let event = String::from_utf8(watcher.chunk().expect("an event")).expect("a text");
    let start = r#"{"action":"set","node":{"key":"/a/b","value":"1","modifiedIndex":"#;
    assert_eq!(event, format!("{start}{index},\"createdIndex\":{index}}}}}\n"));
}

/// In etcd, these have other results: keys are lost, and a client receives the same event again and again.
#[test]
fn keys_and_events_are_those_that_a_client_asks_for() {
    let (_one, url, _) = member();
    set_v2_key(&url, "foo/x");
    let after = set_v2_key(&url, "foobar/x").index() + 1;
    let listed = ask(&url, "GET", "/v2/keys/foo", "").body;
    assert!(listed.contains("/foo/x") && !listed.contains("/foobar"), "{listed}");
    let next = set_v2_key(&url, "foobar/y").index();
    assert_eq!(after, next);
    let event = ask(&url, "GET", &format!("/v2/keys/foobar?wait=true&recursive=true&waitIndex={after}"), "");
    assert!(event.body.contains("/foobar/y"), "{event:?}");
    assert_eq!(ask(&url, "DELETE", "/v2/keys/foo?recursive=true", "").status, 200);
    assert_eq!(ask(&url, "GET", "/v2/keys/foo/x", "").status, 404);
    assert_eq!(ask(&url, "GET", "/v2/keys/foobar/x", "").status, 200);
    let refused = ask(&url, "POST", "/v2/keys/foobar/x", "value=1");
    assert!(refused.body.contains("\"errorCode\":104"), "{refused:?}");
}

#[test]
fn clients_of_both_apis_see_the_same_keys() {
    let (_one, url, client) = member();
    let mut watcher = Connection::open(&url);
    watcher.send("GET", "/v2/keys/new?wait=true", "", b"");
    assert_eq!(watcher.head().status, 200);
    client.set("/v2/002/k//1/new", "from v3");
    let event = String::from_utf8(watcher.chunk().expect("an event")).expect("a text");
    assert!(event.starts_with(r#"{"action":"set","node":{"key":"/new","value":"from v3""#), "{event}");
    let read = ask(&url, "GET", "/v2/keys/new", "");
    assert!(read.body.contains("from v3"), "{read:?}");
    // What has not the form of a key of the v2 API is not shown.
    for odd in ["/v2/x", "/v2/002/k/", "/v2/002/k//1//", "/v2/002/k//1/a/b/c", "/v2/99/k//1/a"] {
        client.set(odd, "x");
    }
    let all = ask(&url, "GET", "/v2/keys?recursive=true", "");
    assert_eq!(all.status, 200);
    assert!(all.body.contains("/new") && !all.body.contains("\"x\""), "{all:?}");

    // A watcher that comes too late learns it.
    let revision = ask(&url, "GET", "/v2/keys", "").index() as i64 + 1;
    client.compact(CompactionRequest { revision, physical: false }).expect("a compaction");
    let late = ask(&url, "GET", "/v2/keys/new?wait=true&waitIndex=1", "");
    assert!(late.status == 400 && late.body.contains("\"errorCode\":401"), "{late:?}");
}

proptest! {
    #![proptest_config(soak::property(500, 1))]

    #[test]
    fn a_key_leads_back_to_its_node(
        path in "(/[^/]{1,4}){1,5}",
        prefix in "[a-z/0-9]{0,6}",
        other in "[/0-9ka]{0,12}",
    ) {
        let layout = Layout::new(&prefix);
        let path = path.as_bytes();
        let (value, directory) = (layout.value(path), layout.directory(path));
        prop_assert_eq!(layout.node(&value), Some((path, false)));
        prop_assert_eq!(layout.node(&directory), Some((path, true)));
        prop_assert!(layout.node(&layout.action()).is_none());
        let (start, end) = layout.all();
        prop_assert!(start < value && value < end);
        // Clients of the v3 API may write any key.
        layout.node(format!("{prefix}/{other}").as_bytes());
    }
}
