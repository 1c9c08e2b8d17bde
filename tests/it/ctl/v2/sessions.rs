//! The sessions of the tests for the v2 commands, in the notation of `conformance/sessions.rs`. `@E` is the address
//! of the server, and `@X` one where nothing listens. Watches begin at an index that has passed, so that it does not
//! matter how fast they start.

/// Names and lines. Each session gets a new server.
pub const SESSIONS: &[(&str, &str)] = &[
    (
        "keys",
        r#"
set /a 1
set a 2
-o extended set a 3
--output json set a 4
--output=xml get a
--output= get a
-o json get /a
get /nope
-o json get nope
set a < "from stdin\n"
get a
set a < ""
set a ""
-o json get a
set a b
set "ü" "é <&>\u2028 \"'"
-o json get "ü"
set a "%x+ &=;/?#*~"
get a
set "a b!'()*/c?d#e%25;,:@&=+$~" 1
ls --sort --recursive
set "\xff" "\xfe"
-o json get "\xff"
set /a/ 1
set //b///c/./d/../e 1
get /b/c/e
set /../x 5
set // 5
set "" 5
set /_hidden/x 5
ls --sort
ls /_hidden
mk a 5
mk new 5
mk
mk a
update new 6
update zz 1
update
set
set a x --swap-with-value 3
set a x --swap-with-value 1
set a y --swap-with-value x
set a y --swap-with-index 3
set a y --swap-with-index -1
rm a --with-value 3
rm a --with-index 3
-o extended rm a --with-value y
rm new
-o json rm b/c/e
rm
get
"#,
    ),
    (
        "directories",
        r#"
mkdir d
-o json mkdir d
-o json mkdir e
-o extended mkdir f
setdir d
setdir g
-o json setdir h
updatedir d
-o extended updatedir d --ttl 0
updatedir nope
set d/x/y 1
ls --sort
ls -p --sort
ls -r --sort
ls --recursive -p --sort /
ls d
ls /d/x/y
ls nope
ls --quorum d
-o extended ls d
-o json ls d -r
-o json ls --sort --recursive
-o xml ls d
get d
get /
rm d
rm d --dir
rm g --dir
rmdir d
rmdir e
rmdir e
rmdir
rm -r d
-o json rm -r f
rm -r /
mkdir
setdir
updatedir
mk --in-order q v1
mk --in-order q "v 2"
mk q v3 --in-order
ls -r --sort
"#,
    ),
    (
        "times",
        r#"
set a 1 --ttl 100
-o extended get a
-o json get a
set a 1 --ttl -1
-o json get a
mk b 1 --ttl 0x64
-o extended get b
update b 1 --ttl 50
-o extended get b
mkdir d --ttl 50
-o extended updatedir d --ttl 70
-o json ls --sort
mk --in-order --ttl 60 q 1
set s 1 --ttl 1
pause 2500
settle
get s
"#,
    ),
    (
        "flags",
        r#"
set a -1
set a --bogus
set -- a -b
set a -- -b
set a -
set k --ttl 50 v
set -ttl=50 k v
set --ttl x k v
set --ttl
set --ttl 99999999999999999999 k v
set --bogus k v
set ---ttl 5
set --=5
rm --recursive b
get b -q
get --quorum=true a
get --quorum=x a
get -q --quorum a
get --sort --sort a
ls -sr
ls --p --sort
get a --help
get -h
help
help get
help bogus
h
member
member help list
member help
member bogus
member --bogus
user -h
bogus
--bogus get a
--timeout
--timeout x get a
--timeout 0 get a
--timeout -1s get a
--total-timeout 0 get a
--total-timeout=20s get a
--no-sync=x get a
-o
-h get a
--debug set a "1 2"
--debug --no-sync get a
--debug ls a
--debug mkdir d
--debug rm a
--debug mk --in-order z x
--debug member list
--debug cluster-health
--debug role list
user add u:p
--debug user grant u --roles r
--debug role add r
--debug role grant r --path /a --rw
--debug member update 12 http://127.0.0.1:1
"#,
    ),
    (
        "endpoints",
        r#"
set a 1
--endpoints http://@X get a
--endpoints http://@X --no-sync get a
--endpoints http://@X --no-sync rm a
--endpoints http://@X --no-sync mk a 1
--endpoints http://@X --no-sync mk --in-order a 1
--endpoints http://@X cluster-health
--endpoints http://@X member list
--endpoints http://@X --no-sync member list
--endpoints http://@X --no-sync user list
--endpoints http://@X --no-sync role list
--endpoints http://@X,http://@E get a
--endpoints http://@X,http://@E --no-sync get a
--endpoints @E get a
--endpoints localhost:1 get a
--endpoints http://@E/ get a
--endpoints http://@E/x --no-sync get a
--endpoints //@E get a
--endpoints HTTP://@E get a
--endpoints ftp://@E get a
--endpoints http://127.0.0.1:1x get a
--endpoints http://@E,, get a
--endpoints unix:///none get a
--endpoints "http://a b" get a
ETCDCTL_ENDPOINTS= ETCDCTL_ENDPOINT=http://@E get a
ETCDCTL_ENDPOINTS= ETCDCTL_PEERS=http://@E get a
ETCDCTL_ENDPOINTS= --endpoint http://@E get a
ETCDCTL_ENDPOINTS= --peers http://@E get a
ETCDCTL_ENDPOINTS= -C http://@E get a
ETCDCTL_ENDPOINTS=http://@X --peers http://@E get a
"#,
    ),
    (
        "watches",
        r#"
set w 1
set w 2
set d/x 3
rm w
mkdir e
set w 4 --swap-with-value 0
set w 5
watch w --after-index 3
watch --after-index 5 w
watch -r --after-index 5 /
-o json watch d -r --after-index 3
-o extended watch w --after-index 4
-o xml watch w --after-index 4
A> watch -f --after-index 3 w
A? 4
A!INT
A.
B> watch --forever --recursive --after-index 3 /
B? 10
B!INT
B.
# etcdctl understands this order of words only: a flag without a value, the key, and two dashes.
C> exec-watch --after-index 8 -r w -- sh -c "echo $ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE $ETCDCTL_API"
C? 1
C!INT
C.
D> exec-watch --after-index 8 --recursive w -- sh -c "echo $ETCD_WATCH_MODIFIED_INDEX; exit 3"
D? 1
D!INT
D.
exec-watch --after-index 8 -r w -- no-such-program
exec-watch --after-index 8 -r w -- /no/such/program
watch
exec-watch
exec-watch w
"#,
    ),
    (
        "members",
        r#"
member list
member list x
member add
member add n http://127.0.0.1:1x
member add n 127.0.0.1:1
member add n http://10.0.0.1:2380
member remove
member remove zz
member remove default
member update
member update 12 http://127.0.0.1:1
member update zz http://127.0.0.1:1
member update 12 foo
cluster-health
cluster-health --bogus
A> cluster-health --forever
A? 4
A!INT
A.
"#,
    ),
    (
        "users",
        r#"
user list
user add
user add u:p
user add u:p
user add v < "secret\n"
user add x:
user add :p
user add n:p:q
user list
user list x
user get u
user get w
user get a/b
user remove x
user remove n
user passwd v < "other\n"
user passwd
user grant u
user grant --roles r
user grant u --roles r
user grant u --roles r
user revoke u --roles zz
role list
role list x
role add
role add r
role add r
role add "x y"
role get "x y"
role remove "x y"
role get s
role grant r
role grant r --path a/ --read
role grant r --path /a
role grant r --path /a --read --write
role grant r --path /a/* --read
role grant r --path /a/* --read
role grant r --path /b --rw
role grant r --path /c --write
role get r
role revoke r --path /b --write
role revoke r --path /zz --readwrite
role get r
user get u
auth
auth x
auth enable x
auth disable
auth enable
user add root:pw
auth enable
auth enable
get a
set a 1
role add x
role list
user list
-u root:pw role list
-u root:bad role list
-u root:bad user list
-u u:p set /a/x 1
-u u:p set /b 1
-u u:p get /b
-u root < "pw\n" set a 1
ETCDCTL_USERNAME=root:pw get a
-u root:pw role revoke guest --path /* --readwrite
get a
-u : get a
-u root:pw user passwd v < "third\n"
-u v:third get a
-u root:pw role remove root
-u root:pw user remove root
member list
member add n http://127.0.0.1:1
cluster-health
auth disable
-u root:pw auth disable
-u root:pw auth disable
user revoke u --roles r
role remove r
role remove r
user remove u
user remove u
"#,
    ),
];

/// Lines for a cluster of three members, which do not change it.
pub const CLUSTER: &[&str] = &["member list", "cluster-health", "set a 1", "get a --quorum", "-o json get a"];
