//! Users of the v2 API: the same requests go to a real etcd 3.4 and to `lockstepd`.

use lockstep_server::v2::auth::records::{Permissions, Role, User};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use super::client::ask;
use super::differential::{FORM, JSON, Pair, Request, Source};
use crate::util::http::{Connection, Response};
use crate::util::soak;
use crate::util::steady;
use crate::util::wait::eventually;

/// The user of a request as `name:password`, or another value of the header `Authorization`. Then the method, the path,
/// and the body.
type Case = (&'static str, &'static str, &'static str, &'static str);

#[rustfmt::skip]
const WITHOUT_USERS: &[Case] = &[
    ("", "GET", "/v2/auth", ""),
    ("", "GET", "/v2/auth/", ""),
    ("", "GET", "/v2/auth/other", ""),
    ("", "GET", "/v2/auth/enable", ""),
    ("", "GET", "/v2/auth/enable/", ""),
    ("", "HEAD", "/v2/auth/enable", ""),
    ("", "GET", "/v2/auth/users", ""),
    ("", "GET", "/v2/auth/users/?a=%zz", ""),
    ("", "GET", "/v2/auth/roles", ""),
    ("", "PUT", "/v2/auth/roles", ""),
    ("", "PATCH", "/v2/auth/users/a", ""),
    ("", "GET", "/v2/auth/users/a/b", ""),
    ("", "GET", "/v2/auth/users/a", ""),
    ("", "GET", "/v2/auth/roles/a/", ""),
    ("", "GET", "/v2/auth/roles/root", ""),
    ("", "PUT", "/v2/auth/enable", ""),
    ("", "DELETE", "/v2/auth/enable", ""),
    ("", "DELETE", "/v2/auth/roles/a", ""),
    ("", "DELETE", "/v2/auth/users/a", ""),
    // The directories of the users have raised the index.
    ("", "GET", "/v2/keys", ""),
    ("", "PUT", "/v2/auth/roles/root", r#"{"role":"root"}"#),
    ("", "DELETE", "/v2/auth/roles/root", ""),
    ("", "PUT", "/v2/auth/roles/r", ""),
    ("", "PUT", "/v2/auth/roles/r", "[]"),
    ("", "PUT", "/v2/auth/roles/r", "null"),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":"s"}"#),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":1}"#),
    ("", "PUT", "/v2/auth/roles/r", r#"{"ROLE":"r","grant":{},"other":1} x"#),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":"r"}"#),
    ("", "GET", "/v2/auth/roles/r", ""),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":"r","grant":{"kv":{"read":["/b","/a*"],"write":["/b"]}}}"#),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":"r","grant":{"kv":{"read":["/c","/b"]}}}"#),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":"r","grant":{"kv":{"write":["/b"]}}}"#),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":"r","revoke":{"kv":{"write":["/x"]}}}"#),
    ("", "PUT", "/v2/auth/roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/x"]}},"revoke":{"kv":{"write":["/x"]}}}"#),
    ("", "PUT", "/v2/auth/roles/x", r#"{"role":"x","revoke":{"kv":{"write":["/x"]}}}"#),
    ("", "PUT", "/v2/auth/roles/s", r#"{"role":"s","permissions":{"kv":{"read":["/s","/r"],"write":null}}}"#),
    ("", "PUT", "/v2/auth/users/root", r#"{"user":"root"}"#),
    ("", "PUT", "/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#),
    ("", "PUT", "/v2/auth/users/root", r#"{"user":"root"}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u","password":"pw","roles":["s","r"]}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u","password":"pw","roles":["r"]}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u"}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u"}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u","grant":["r"]}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u","revoke":["x"]}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u","roles":["r"],"revoke":["r"]}"#),
    ("", "PUT", "/v2/auth/users/u", r#"{"user":"u","grant":["t"],"revoke":["s"]}"#),
    ("", "PUT", "/v2/auth/users/x", r#"{"user":"x","grant":["r"]}"#),
    ("", "PUT", "/v2/auth/users/_h", r#"{"user":"_h","password":"pw"}"#),
    ("", "PUT", "/v2/auth/users/%C3%BC%3C", r#"{"user":"ü<","password":"pw","roles":["r"]}"#),
    ("", "GET", "/v2/auth/users", ""),
    ("", "GET", "/v2/auth/users/%C3%BC%3C", ""),
    // One of this user's roles does not exist.
    ("", "GET", "/v2/auth/users/u", ""),
    ("", "GET", "/v2/auth/users/u?a;b", ""),
    ("", "GET", "/v2/auth/roles", ""),
    ("", "GET", "/v2/keys", ""),
];

#[rustfmt::skip]
const WITH_USERS: &[Case] = &[
    ("", "PUT", "/v2/auth/enable", ""),
    ("", "GET", "/v2/auth/enable", ""),
    ("", "PUT", "/v2/auth/enable", ""),
    ("root:secret", "PUT", "/v2/auth/enable", ""),
    ("root:secret", "GET", "/v2/auth/roles/guest", ""),
    // Guests may do everything until their role is changed.
    ("", "PUT", "/v2/keys/a1", "value=1"),
    ("", "PUT", "/v2/keys/b/x", "value=1"),
    ("root:secret", "PUT", "/v2/auth/roles/guest", r#"{"role":"guest","grant":{"kv":{"read":["/b"]}},"revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#),
    ("", "GET", "/v2/keys/a1", ""),
    ("", "GET", "/v2/keys/b", ""),
    ("", "GET", "/v2/keys/b/", ""),
    ("", "GET", "/v2/keys/b?recursive=true", ""),
    ("", "PUT", "/v2/keys/b/x", "value=2"),
    ("", "PUT", "/v2/keys/b/x", "value=2&ttl=x"),
    ("", "HEAD", "/v2/keys/a1", ""),
    ("u:pw", "GET", "/v2/keys/a1", ""),
    ("u:pw", "GET", "/v2/keys/a?recursive=true", ""),
    ("u:pw", "GET", "/v2/keys/b?recursive=true", ""),
    ("u:pw", "PUT", "/v2/keys/b", "value=2"),
    ("u:pw", "PUT", "/v2/keys/a1", "value=2"),
    ("u:pw", "DELETE", "/v2/keys/b?recursive=true", ""),
    ("u:pw", "GET", "/v2/auth/users", ""),
    ("u:pw", "DELETE", "/v2/auth/enable", ""),
    ("u:wrong", "GET", "/v2/keys/a1", ""),
    ("nobody:pw", "GET", "/v2/keys/b", ""),
    ("Bearer x", "GET", "/v2/keys/b", ""),
    ("Basic !", "GET", "/v2/keys/b", ""),
    ("../roles/guest:x", "GET", "/v2/keys/b", ""),
    ("root:secret", "GET", "/v2/keys/?recursive=true", ""),
    ("root:secret", "DELETE", "/v2/keys/b?recursive=true", ""),
    // Everybody may see the members.
    ("", "GET", "/v2/members", ""),
    ("", "GET", "/v2/machines", ""),
    ("", "POST", "/v2/members", ""),
    ("u:pw", "DELETE", "/v2/members/12", ""),
    ("root:secret", "DELETE", "/v2/members/12", ""),
    ("root:secret", "DELETE", "/v2/auth/users/root", ""),
    ("root:secret", "DELETE", "/v2/auth/users/u", ""),
    ("u:pw", "GET", "/v2/keys/a1", ""),
    ("root:secret", "DELETE", "/v2/auth/roles/guest", ""),
    ("", "GET", "/v2/keys/b", ""),
    ("root:secret", "PUT", "/v2/auth/users/root", r#"{"user":"root","password":"new"}"#),
    ("root:secret", "GET", "/v2/auth/users", ""),
    ("root:new", "DELETE", "/v2/auth/enable", ""),
    ("", "DELETE", "/v2/auth/users/root", ""),
    ("", "PUT", "/v2/auth/enable", ""),
    ("", "GET", "/v2/keys/a1", ""),
];

fn kind_of(target: &str) -> &'static str {
    if target.starts_with("/v2/keys") { FORM } else { JSON }
}

#[test]
fn users_and_roles_have_the_answers_of_etcd() {
    let Some(mut pair) = Pair::start() else { return };
    for case @ (user, method, target, body) in WITHOUT_USERS.iter().chain(WITH_USERS) {
        pair.connections.iter_mut().for_each(|connection| connection.log_in(user));
        let [theirs, ours] = pair.ask(&Request::new(method, target, kind_of(target), body));
        assert_eq!(theirs, ours, "{case:?}");
    }
}

/// The changes of a few users and roles, without the order of [`WITHOUT_USERS`].
#[test]
fn generated_changes_of_users_have_the_answers_of_etcd() {
    let Some(mut pair) = Pair::start() else { return };
    let mut source = Source::new(1);
    for step in 0..250 {
        let list = |source: &mut Source, of: &[&'static str]| -> Vec<&'static str> {
            (0..source.below(3)).map(|_| source.pick(of)).collect()
        };
        let (kind, name) = (source.pick(&["user", "role", "role"]), source.pick(&["root", "a", "b", "b"]));
        let mut body = json!({ kind: name });
        for (field, chance) in [("grant", 2), ("revoke", 2), ("roles", 4), ("permissions", 4)] {
            if source.below(chance) != 0 {
                continue;
            }
            body[field] = match kind {
                "user" => json!(list(&mut source, &["a", "b", "c"])),
                _ => {
                    let mut keys = || list(&mut source, &["/x", "/y", "/*"]);
                    json!({ "kv": { "read": keys(), "write": keys() } })
                }
            };
        }
        // Hashing a password takes long.
        if kind == "user" && source.below(5) == 0 {
            body["password"] = Value::from("pw");
        }
        let method = source.pick(&["PUT", "PUT", "PUT", "PUT", "PUT", "GET", "GET", "DELETE"]);
        let request = Request::new(method, &format!("/v2/auth/{kind}s/{name}"), JSON, &body.to_string());
        let [theirs, ours] = pair.ask(&request);
        assert_eq!(theirs, ours, "step {step}: {request:?}");
    }
}

fn change(url: &str, user: &str, method: &str, page: &str, body: &Value) -> Response {
    let mut connection = Connection::open(url);
    connection.log_in(user);
    connection.ask(method, &format!("/v2/auth/{page}"), JSON, body.to_string().as_bytes())
}

#[test]
fn users_hold_at_every_member_and_changes_are_not_lost() {
    let flags = ["--enable-v2", "--unsafe-no-fsync"];
    let mut three = steady::three_members(&flags);
    let urls: Vec<String> = three.members.iter().map(|member| member.client_url()).collect();
    for (page, body) in [
        ("users/root", json!({ "user": "root", "password": "secret" })),
        ("users/u", json!({ "user": "u", "password": "pw" })),
        ("roles/guest", json!({ "role": "guest" })),
    ] {
        assert_eq!(change(&urls[0], "", "PUT", page, &body).status, 201, "{page}");
    }
    // etcd loses some of the changes that come at the same time.
    std::thread::scope(|scope| {
        for role in 0..12 {
            let url = &urls[role % 3];
            scope.spawn(move || {
                let granted =
                    change(url, "", "PUT", "users/u", &json!({ "user": "u", "grant": [format!("r{role:02}")] }));
                assert_eq!(granted.status, 200, "{granted:?}");
            });
        }
    });
    let user = change(&urls[0], "", "PUT", "users/u", &json!({ "user": "u", "revoke": ["r00"] }));
    let user: Value = serde_json::from_str(&user.body).expect("JSON");
    let expected: Vec<String> = (1..12).map(|role| format!("r{role:02}")).collect();
    assert_eq!(user["roles"], json!(expected));

    assert_eq!(change(&urls[1], "", "PUT", "enable", &Value::Null).status, 200);
    three.members[2].kill();
    three.members[2].restart();
    for url in &urls {
        // After a quorum read, this member knows the users.
        let mut root = Connection::open(url);
        root.log_in("root:secret");
        eventually("a quorum read", || root.ask("GET", "/v2/keys?quorum=true", "", b"").status == 200);
        assert_eq!(ask(url, "GET", "/v2/keys", "").status, 401);
        assert_eq!(change(url, "u:pw", "GET", "users", &Value::Null).status, 401);
    }

    // After too many wrong passwords, no further one of this user is checked, not even one that was correct before.
    let admitted = |user: &str| {
        let mut connection = Connection::open(&urls[0]);
        connection.log_in(user);
        connection.ask("GET", "/v2/keys/r", "", b"").status == 404
    };
    let grant = json!({ "role": "r01", "permissions": { "kv": { "read": ["/r"] } } });
    assert_eq!(change(&urls[0], "root:secret", "PUT", "roles/r01", &grant).status, 201);
    assert!(admitted("u:pw"));
    let other = json!({ "user": "other", "password": "pw", "roles": ["r01"] });
    assert_eq!(change(&urls[0], "root:secret", "PUT", "users/other", &other).status, 200);
    (0..12).for_each(|n| assert!(!admitted(&format!("u:wrong{n}"))));
    assert!(!admitted("u:pw") && admitted("other:pw"));
}

fn names() -> impl Strategy<Value = Option<Vec<String>>> {
    proptest::option::of(vec(select(vec!["", "a", "<ü\u{2028}>", "/*"]).prop_map(str::to_owned), 0..3))
}

fn permissions() -> impl Strategy<Value = Permissions> {
    (names(), names()).prop_map(|(read, write)| Permissions { read, write })
}

proptest! {
    #![proptest_config(soak::property(300, 1))]

    #[test]
    fn records_are_read_as_they_were_written(
        (name, password, roles) in ("[a-z\"<]{0,3}", "[a-z]{0,3}", names()),
        (permissions, grant) in (permissions(), proptest::option::of(permissions())),
    ) {
        let user = User { name: name.clone(), password, roles, ..User::default() };
        let json = serde_json::from_str(&user.json()).expect("JSON");
        prop_assert_eq!(User::parse(&json), Some(user));
        let role = Role { name, permissions, grant, revoke: None };
        let json = serde_json::from_str(&role.json()).expect("JSON");
        prop_assert_eq!(Role::parse(&json), Some(role));
    }
}
