//! Sessions with users, roles and permissions.

use std::path::Path;

use super::sessions::Session;
use super::{Server, Servers, our_etcdctl, speak};
use crate::api::gateway::ask;
use crate::util::oracle::Etcd;

pub const USERS: &[Session] = &[
    Session {
        name: "logging in without authentication",
        flags: &[],
        lines: r#"
put a 1
--auth-jwt-token x get a
--auth-jwt-token
--user a:b get a
--user a --password b get a
--user a get a < "secret\r\n"
--user a get a < ""
--user a: get a
--user :a get a
--user a:b --auth-jwt-token x get a
--user a:b endpoint health
auth status
auth status -w json
auth status -w fields
auth status x
ETCDCTL_USER=a:b get a
"#,
    },
    Session {
        name: "users",
        flags: &[],
        lines: r#"
user
user bogus
user --help
user add
user add a b
user add :pw
user add "" --new-user-password pw
user add "" < "pw\npw\n"
user add root:secret
user add root:secret
user add a:b:c
user add asked < "secret\nsecret\n"
user add asked < "secret\r\n  secret \n"
user add other < "secret\nsecrets\n"
user add other < "secret\n"
user add other < "\n"
user add other < ""
user add read --interactive=false < "secret\n"
user add read --interactive=false < "secret\n"
user add words --interactive=false < " \t two words\n"
user add other --interactive=x
user add other:pw --interactive
user add flag --new-user-password secret
user add flag:colon --new-user-password=secret
user add other --new-user-password
user add none --no-password
user add none:colon --no-password --new-user-password=secret
user add other --no-password=x
user add json:pw -w json
user add json:pw -w json
user add fields:pw -w fields
user add hex:pw -w fields --hex
user add protobuf:pw -w protobuf
user add table:pw -w table
user add yaml:pw -w yaml
user add "\u00e9 \"x\":pw"
user add x --bogus
user list
user list -w json
user list -w fields
user list -w protobuf
user list -w table
user list x
user get
user get root
user get root x
user get nobody
role add r1
role add r2
user grant-role
user grant-role root
user grant-role root r1
user grant-role root r1
user grant-role root r2 -w json
user grant-role nobody r1
user grant-role root nothing
user grant-role asked r1 -w fields
user grant-role read r1 -w protobuf
user grant-role flag r1 -w table
user get root
user get root -w json
user get root -w json --hex
user get root -w fields
user get root -w protobuf
user get root -w table
user get root --detail
user get root --detail -w json
user get root --detail -w fields
user get root --detail -w table
user get nobody --detail
user get root --detail=x
user revoke-role
user revoke-role root
user revoke-role root r1
user revoke-role root r1
user revoke-role root r2 -w json
user revoke-role nobody r1
user revoke-role asked r1 -w fields
user revoke-role read r1 -w protobuf
user get root --detail
user passwd
user passwd root x
user passwd root < "new\nnew\n"
user passwd root < "new\nold\n"
user passwd root < ""
user passwd nobody < "new\nnew\n"
user passwd root --interactive=false < "new\n"
user passwd root --interactive=x
user passwd root -w json < "new\nnew\n"
user passwd root --interactive=false -w fields < "new\n"
user passwd none --interactive=false < "new\n"
user delete
user delete a b
user delete nobody
user delete a
user delete json -w json
user delete fields -w fields
user delete protobuf -w protobuf
user delete table -w table
user list
u list
auth status
get a -w json
"#,
    },
    Session {
        name: "roles",
        flags: &[],
        lines: r#"
role
role bogus
role --help
role add
role add a b
role add ""
role add r
role add r
role add json -w json
role add fields -w fields
role add hex -w fields --hex
role add protobuf -w protobuf
role add table -w table
role add yaml -w yaml
role add root
role get root
role get root -w json
role get r
role get
role get r x
role get nothing
role list
role list -w json
role list -w fields
role list -w protobuf
role list -w table
role list x
role grant-permission
role grant-permission r read
role grant-permission r bogus a
role grant-permission nothing read a
role grant-permission r read a
role grant-permission r READ a
role grant-permission r write a
role grant-permission r ReadWrite b c
role grant-permission r read b c
role grant-permission r read c b
role grant-permission r read dir/ --prefix
role grant-permission r write dir/ dir0
role grant-permission r write dir/ x --prefix
role grant-permission r write dir/ x --from-key
role grant-permission r write dir/ --prefix --from-key
role grant-permission r write "" --prefix --from-key
role grant-permission r write from --from-key
role grant-permission r write from --from-key=x
role grant-permission r write from --prefix=x
role grant-permission r read "\xff" --prefix
role grant-permission r read "\xfe\x01" "\xff"
role grant-permission r read ""
role grant-permission r read "" end
role grant-permission r write x ""
role grant-permission r write -- -x -y
role get r
role get r -w json
role get r -w json --hex
role get r -w fields
role get r -w protobuf
role get r -w table
role grant-permission json readwrite "" --prefix -w json
role grant-permission fields readwrite "" --from-key -w fields
role grant-permission protobuf readwrite a -w protobuf
role grant-permission table readwrite a -w table
role grant-permission root read a
role get json
role get fields
role get root
role revoke-permission
role revoke-permission r
role revoke-permission nothing a
role revoke-permission r nothing
role revoke-permission r b
role revoke-permission r a
role revoke-permission r b c
role revoke-permission r b c
role revoke-permission r dir/ --prefix
role revoke-permission r dir/ --prefix --from-key
role revoke-permission r dir/ --prefix=x
role revoke-permission r from --from-key
role revoke-permission r from --from-key=x
role revoke-permission r from x --from-key
role revoke-permission r "\xff" --prefix
role revoke-permission r "\xfe\x01" "\xff"
role revoke-permission r ""
role revoke-permission json "" --prefix
role revoke-permission fields "" --from-key -w json
role revoke-permission protobuf a -w fields
role revoke-permission table a -w protobuf
role revoke-permission root a -w table
role get r
user add u:pw
user grant-role u r
user get u --detail
role delete
role delete a b
role delete nothing
role delete r
user get u
role delete json -w json
role delete fields -w fields
role delete protobuf -w protobuf
role delete table -w table
role delete root
role list
"#,
    },
    Session {
        name: "authentication",
        flags: &[],
        lines: r#"
put a 1
put b/1 1
put c 1
auth
auth bogus
auth enable x
auth disable x
auth disable
auth enable
user add root:secret
--user root:secret auth enable
auth status
auth enable
get a
put a 2
auth status -w json
user list
--user root:wrong get a
--user nobody:secret get a
--user root: get a
--user root:secret auth enable
--user root:secret auth status
--user root:secret auth status -w json
--user root:secret user get root --detail
--user root:secret get a
--user root --password secret get a -w json
--user root get a < "secret\n"
--user root get a < "wrong\n"
ETCDCTL_USER=root:secret get a
ETCDCTL_USER=root ETCDCTL_PASSWORD=secret user list
--user root user add ann < "annie\nannie\nsecret\n"
--user root user add bob --interactive=false < "bobby\nsecret\n"
--user root:secret user add eve:evil
--user root:secret role add some
--user root:secret role grant-permission some read a
--user root:secret role grant-permission some readwrite b/ --prefix
--user root:secret role add all
--user root:secret role grant-permission all readwrite "" --prefix
--user root:secret user grant-role ann some
--user root:secret user grant-role bob all
--user root:secret user get ann --detail
--user ann:annie get a
--user ann:annie get b/ --prefix
--user ann:annie get a c
--user ann:annie get c
--user ann:annie get "" --prefix
--user ann:annie put a 2
--user ann:annie put b/2 2
--user ann:annie put b/2 3 --prev-kv
--user ann:annie del a
--user ann:annie del b/1 --prev-kv
--user ann:annie txn < "val(\"a\") = \"1\"\n\nput b/3 3\n\nget a\n\n"
--user ann:annie txn < "val(\"a\") = \"1\"\n\nput b/3 3\n\nget c\n\n"
--user ann:annie txn < "val(\"c\") = \"1\"\n\nget a\n\n\n"
--user ann:annie compaction 2
--user ann:annie user list
--user ann:annie user get ann
--user ann:annie user get ann --detail
--user ann:annie user get root
--user ann:annie user add x:y
--user ann:annie user delete eve
--user ann:annie user passwd ann < "new\nnew\n"
--user ann:annie user grant-role ann all
--user ann:annie role list
--user ann:annie role get some
--user ann:annie role get all
--user ann:annie role add x
--user ann:annie role grant-permission some read c
--user ann:annie auth status
--user ann:annie auth disable
--user ann:annie lease grant 100
--user ann:annie lease list -w table
--user ann:annie member list
--user ann:annie member add x --peer-urls http://127.0.0.2:2380
--user ann:annie endpoint health
--user ann:annie endpoint status
--user ann:annie endpoint hashkv
--user ann:annie alarm list
--user ann:annie alarm disarm
--user ann:annie defrag
--user ann:annie get a --stream
--user ann:annie get c --stream
--user eve:evil get a
--user eve:evil endpoint health
--user bob:bobby get "" --prefix
--user bob:bobby put c 2
--user bob:bobby user list
A> --user ann:annie watch b/ --prefix
settle
--user bob:bobby put b/4 4
A? 3
A!INT
A.
B> --user ann:annie watch c
B.
C> --user ann:annie lock free
C.
D> --user ann:annie lock b/lock true
D.
E> --user ann:annie elect free me
E.
F> --endpoints @E --user ann:annie make-mirror --prefix b/ --dest-prefix m/ --dest-user bob:bobby @E
settle
F!INT
F.
--user root:secret get m/ --prefix
--user root:secret user passwd ann < "new\nnew\n"
--user ann:annie get a
--user ann:new get a
--user root:secret role revoke-permission some a
--user ann:new get a
--user root:secret user revoke-role ann some
--user ann:new get b/ --prefix
--user root:secret user delete ann
--user ann:new get a
--user root:secret user delete root
--user root:secret user revoke-role root root
--user root:secret role delete root
--user root:secret user passwd root --interactive=false < "changed\n"
--user root:secret auth disable
--user root:changed auth disable
auth status
get "" --prefix
--user root:secret get a
auth enable
--user root:changed auth disable
"#,
    },
];

/// Both clients use a token that the server has given out through its gateway.
#[test]
fn a_token_takes_the_place_of_a_user() {
    let (Some(etcd), Some(etcdctl)) = (Etcd::V37.program("etcd"), Etcd::V37.program("etcdctl")) else { return };
    let links = tempfile::tempdir().unwrap();
    let server = Server::start(&etcd, &[]);
    let ours = our_etcdctl(links.path());
    for line in ["put k v", "user add root:secret", "auth enable"] {
        let said = speak(&ours, &server, line);
        assert_eq!(said.code, Some(0), "{line}: {said}");
    }
    let login = ask(&server.address, "POST", "/v3/auth/authenticate", "", br#"{"name":"root","password":"secret"}"#);
    let answer: serde_json::Value = serde_json::from_str(&login.body).unwrap();
    let token = answer["token"].as_str().expect("a token");
    let said = |program: &Path, line: &str| {
        let said = speak(program, &server, &line.replace("@T", token));
        said.mask(&server.address, &server.nobody, Servers::Same)
    };
    for (line, code) in [
        ("--auth-jwt-token @T get k", 0),
        ("ETCDCTL_AUTH_JWT_TOKEN=@T user list", 0),
        ("--auth-jwt-token @T --user nobody:x get k", 0),
        ("--auth-jwt-token @Tx get k", 1),
    ] {
        let ours = said(&ours, line);
        assert_eq!(ours, said(&etcdctl, line), "{line}");
        assert_eq!(ours.code, Some(code), "{line}: {ours}");
    }
}
