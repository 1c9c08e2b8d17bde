//! `undo --kubernetes-namespace`.

use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;

#[test]
fn a_namespace_has_only_its_own_objects() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let (ctl, client) = (Ctl::of(&cluster), cluster.client(0));
    let ours = ["a.io/widgets/specs/w", "namespaces/specs", "pods/specs/a.b", "pods/specs/p", "services/specs/specs/s"];
    let others = [
        "a.io/specs/other/w",
        "a.io/specs/global",
        "a.io/widgets/specs",
        "a.io/widgets/other/specs",
        "minions/specs",
        "namespaces/specs2",
        "pods/other/specs",
        "pods/specs2/p",
        "services/specs/other/s",
    ];
    for (root, flag) in [("/registry/", ""), ("/k8s.io/one/", "--kubernetes-prefix k8s.io//one")] {
        let revision = ours.iter().chain(&others).map(|key| client.set(format!("{root}{key}"), "1")).max().unwrap();
        ctl.ok("del --prefix /");
        let keys = format!("--kubernetes-namespace specs {flag}");
        assert_eq!(ctl.ok(&format!("diff {keys} --from {revision}")).lines().count(), ours.len());
        let said = ctl.ok(&format!("undo {keys} --to-revision {revision} --yes"));
        assert!(said.contains(&format!(" 2       0       0  {root}pods/specs/\n")), "{said}");
        assert_eq!(Vec::from_iter(ctl.ok("get --prefix / --keys-only").replace(root, "").split_whitespace()), ours);
        ctl.ok(&super::printed(&said, "To undo it"));
        assert_eq!(ctl.ok("get --prefix /"), "");
    }
    let specs = "undo --kubernetes-namespace specs --to-revision 15 --dry-run";
    ctl.fails(&format!("{specs} --prefix /registry/pods/"), "/registry/pods/other/specs is in another namespace");
    ctl.fails(&format!("{specs} --kubernetes-namespace typo"), "no key matches --kubernetes-namespace typo");
    ctl.fails(&format!("{specs} --kubernetes-prefix /wrong --prefix /registry"), "Check the name");
    assert!(ctl.ok(&format!("{specs} --pattern /registry/a.io/specs/global")).contains("write 6 keys"));
    ctl.fails("undo --kubernetes-namespace typo --to-revision 9", "Check the name");
    ctl.fails("undo --kubernetes-namespace a,b --to-revision 9", "takes one name");
    ctl.fails("undo --kubernetes-namespace= --to-revision 9", "takes one name");
}

#[test]
fn a_namespace_that_is_being_deleted_is_refused() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let (ctl, client, key) = (Ctl::of(&cluster), cluster.client(0), "/registry/namespaces/shop");
    let undo = |revision: i64| format!("undo --kubernetes-namespace shop --to-revision {revision} --yes");
    for (active, terminating, is_readable) in [
        ("k8s\0\x12\x08\x0a\x06\x0a\x04shop", "k8s\0\x12\x0c\x0a\x0a\x0a\x04shop\x4a\x02\x08\x01", true),
        (
            r#"{"apiVersion":"v1","kind":"Namespace","metadata":{"labels":{"a":"Terminating"}}}"#,
            r#"{"apiVersion":"v1","kind":"Namespace","metadata":{"deletionTimestamp":"2026"}}"#,
            true,
        ),
        ("k8s:enc:aesgcm:v1:key:one", "k8s:enc:aesgcm:v1:key:two", false),
    ] {
        // It shows that the API server can read such values.
        client.set("/registry/namespaces/other", active);
        let (before, during) = (client.set(key, active), client.set(key, terminating));
        ctl.fails(&undo(before), if is_readable { "is Terminating" } else { "may be Terminating" });
        ctl.ok(&format!("{} --skip-deletion-check --dry-run", undo(before)));
        let by_prefix = ctl.run(&format!("undo --prefix /registry/ --to-revision {before} --dry-run"));
        assert_eq!([by_prefix.stderr.contains("is Terminating"), by_prefix.code != Some(0)], [is_readable; 2]);
        ctl.ok(&format!("undo --prefix /registry/ --to-revision {before} --dry-run --skip-deletion-check"));
        ctl.ok(&format!("del {key}"));
        if is_readable {
            ctl.fails(&undo(during), "was Terminating already");
        }
        ctl.ok(&undo(before));
        assert_eq!(client.value(key).expect("it is back"), active);
        ctl.fails(&undo(1), "did not exist then");
    }
}
