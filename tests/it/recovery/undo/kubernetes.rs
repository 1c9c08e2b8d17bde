//! What `undo` does for Kubernetes' sake. `tests/conformance/kubernetes` repeats this with real controllers.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;

use super::printed;
use super::sources::{archiving, wait_archived};
use crate::util::client::Client;
use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;
use crate::util::objects::{BuiltIn, compressed, custom, encrypted, entry, field, number};
use crate::util::wait::eventually;

const LEASE: &str = "leases/kube-system/kube-controller-manager";
const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/databases.example.com";
const DATABASE: &str = "example.com/databases/shop/orders";

/// The keys below `/registry/`.
struct Registry {
    client: Client,
    ctl: Ctl,
    cluster: Cluster,
}

impl Registry {
    fn new() -> Registry {
        Registry::of(Cluster::lockstep(1, &["--unsafe-no-fsync"]))
    }

    fn of(cluster: Cluster) -> Registry {
        let registry = Registry { client: cluster.client(0), ctl: Ctl::of(&cluster), cluster };
        registry.store("namespaces/shop", BuiltIn::new("v1", "Namespace", "shop").bytes());
        registry.renew("first");
        registry
    }

    fn store(&self, key: &str, value: impl AsRef<[u8]>) -> i64 {
        self.client.set(format!("/registry/{key}"), value)
    }

    fn delete(&self, keys: &[&str]) {
        keys.iter().for_each(|key| assert_eq!(self.ctl.ok(&format!("del /registry/{key}")), "1\n"));
    }

    fn has(&self, key: &str) -> bool {
        self.client.value(format!("/registry/{key}")).is_some()
    }

    /// A Lease of five seconds, in the name of a process of the controller manager.
    fn renew(&self, holder: &str) {
        let spec = field(2, [field(1, holder), number(2, 5)].concat());
        self.store(LEASE, BuiltIn::new("coordination.k8s.io/v1", "Lease", "lease").with(spec).bytes());
    }

    /// Repeats `work` while `during` runs.
    fn beside<T>(&self, work: impl Fn() + Sync, during: impl FnOnce() -> T) -> T {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                eventually("the command ends", || {
                    work();
                    is_done.load(Ordering::Relaxed)
                })
            });
            let result = during();
            is_done.store(true, Ordering::Relaxed);
            result
        })
    }

    /// A custom resource that owns a Deployment, which owns a ReplicaSet, and a Secret that is encrypted.
    fn add_database(&self) -> [&'static str; 4] {
        let keys = [DATABASE, "deployments/shop/server", "replicasets/shop/server-1", "secrets/shop/password"];
        // An adopted object is older than its owner.
        self.store(keys[2], BuiltIn::new("apps/v1", "ReplicaSet", "server-1").owned_by("Deployment", "server").bytes());
        self.store(keys[0], custom("Database", "orders", json!({})));
        let deployment = BuiltIn::new("apps/v1", "Deployment", "server").owned_by("Database", "orders");
        self.store(keys[1], compressed(&deployment.bytes()));
        self.store(keys[3], encrypted("key1"));
        self.store("secrets/billing/password", encrypted("key1"));
        keys
    }
}

fn config_map(name: &str, colour: &str) -> BuiltIn {
    BuiltIn::new("v1", "ConfigMap", name).with(entry(2, "colour", colour))
}

fn service(name: &str, address: &str, node_port: u64) -> Vec<u8> {
    BuiltIn::new("v1", "Service", name)
        .with(field(2, [field(1, number(5, node_port)), field(3, address)].concat()))
        .bytes()
}

fn bitmap(range: &str, bits: &[u8]) -> Vec<u8> {
    BuiltIn::new("v1", "RangeAllocation", "").with([field(2, range), field(3, bits)].concat()).bytes()
}

#[test]
fn an_owner_returns_with_its_dependents_once_the_controller_manager_has_restarted() {
    let registry = Registry::new();
    let (ctl, family) = (&registry.ctl, registry.add_database());
    registry.store("secrets/shop/revoked", encrypted("key1"));
    registry.store("configmaps/shop/unrelated", config_map("unrelated", "red").bytes());
    registry.renew("second");
    registry.delete(&family);
    registry.delete(&["configmaps/shop/unrelated"]);
    (0..3).for_each(|_| _ = registry.store("masterleases/10.0.0.1", ""));
    registry.delete(&["secrets/shop/revoked"]);

    let undo = format!("undo /registry/{DATABASE} --yes");
    assert!(ctl.ok(&format!("{undo} --dry-run")).contains("kube-controller-manager must be stopped"));
    let refused = registry.beside(|| registry.renew("second"), || ctl.run(&undo));
    assert!(refused.code == Some(1) && refused.stderr.contains("shows no restart"), "{}", refused.stderr);
    assert!(!registry.has(DATABASE));

    registry.renew("third");
    let revision = ctl.revision();
    let said = ctl.ok(&undo);
    assert!(said.contains("Returned 4 of 4 keys") && said.contains("? /registry/secrets/shop/revoked\n"), "{said}");
    assert!(!registry.has("secrets/shop/revoked") && !registry.has("configmaps/shop/unrelated"));
    let written = ctl.ok(&format!("history --prefix /registry/ --from {revision}"));
    let order = family[..3].iter().map(|key| written.find(key).expect("it has returned"));
    assert!(order.is_sorted(), "{written}");
    assert!(ctl.ok(&undo).contains("Nothing to undo"));
}

#[test]
fn a_definition_returns_from_the_archive_while_the_controller_manager_is_stopped() {
    let registry = Registry::of(archiving().0);
    let definition =
        |metadata| json!({ "apiVersion": "v1", "kind": "CustomResourceDefinition", "metadata": metadata }).to_string();
    registry.store(DEFINITION, definition(json!({ "uid": "d" })));
    let (ctl, family) = (&registry.ctl, registry.add_database());
    let dying =
        registry.store(DEFINITION, definition(json!({ "uid": "d", "deletionTimestamp": "2027-01-01T00:00:00Z" })));
    let undo = "undo --kubernetes-resource databases.example.com --yes";
    ctl.fails(undo, "is Terminating");
    registry.delete(&family);
    registry.delete(&[DEFINITION]);
    ctl.fails(&format!("{undo} --to-revision {dying}"), "was Terminating already");
    ctl.fails(&format!("undo /registry/{DATABASE} --yes"), "undo --kubernetes-resource databases.example.com");
    assert!(!family.iter().any(|key| registry.has(key)));
    ctl.fails("undo --kubernetes-resource typos.example.com --to-revision 2", "no key matches");
    wait_archived(&registry.cluster);
    ctl.ok(&format!("compaction {}", ctl.revision()));
    ctl.fails(undo, "since the last compaction has no deletion");

    let said = ctl.ok(&format!("{undo} --source archive"));
    assert!(said.contains(&format!("revision {}, before the deletion began", dying - 1)), "{said}");
    assert!(said.ends_with("Start kube-controller-manager again.\n"), "{said}");
    assert!(registry.has(DEFINITION) && family.iter().all(|key| registry.has(key)), "{said}");
    let resumed = ctl.ok(&printed(&said, "resume it with"));
    assert!(resumed.contains("Returned 5 of 5 keys"), "{resumed}");
}

#[test]
fn without_a_moment_nothing_that_exists_is_changed() {
    let registry = Registry::new();
    let names = ["configmaps/shop/lost", "configmaps/shop/remade", "namespaces/shop", "secrets/shop/remade"];
    registry.store(names[3], encrypted("key1"));
    registry.store(names[0], config_map("lost", "old").bytes());
    registry.store(names[1], config_map("remade", "old").bytes());
    registry.store(names[2], BuiltIn::new("v1", "Namespace", "shop").terminating().bytes());
    registry.delete(&names);
    registry.store(names[2], BuiltIn::new("v1", "Namespace", "shop").uid("new").bytes());
    registry.store(names[1], config_map("remade", "new").uid("new").bytes());
    registry.store(names[3], encrypted("key1"));
    registry.store("configmaps/shop/added", config_map("added", "new").bytes());
    let said = registry.ctl.fails("undo --kubernetes-namespace shop --yes", "keys that were left alone: 2");
    assert!(said.contains("remade: a new object has its name") && said.contains("Returned 1 of 1 keys"), "{said}");
    assert!(registry.has(names[0]) && registry.has("configmaps/shop/added"));
    registry.ctl.fails("undo --kubernetes-namespace shop --kubernetes-namespace b", "one deletion at a time");
    registry.ctl.fails("undo /other", "undo needs --to-revision or --to-time");
}

#[test]
fn each_rule_leaves_its_object_alone_unless_it_is_skipped() {
    let claim = || BuiltIn::new("v1", "PersistentVolumeClaim", "data").finalizer("kubernetes.io/pvc-protection");
    let map = || config_map("a", "red");
    // The check, the key, its old and its present value, and what the plan says.
    let cases = [
        ("deletion", "configmaps/shop/a", Some(map().terminating().bytes()), None, "was Terminating already"),
        ("deletion", "configmaps/shop/a", Some(map().bytes()), Some(map().terminating().bytes()), "is Terminating"),
        ("finalizers", "persistentvolumeclaims/shop/a", None, Some(claim().bytes()), "pvc-protection"),
        ("finalizers", "persistentvolumeclaims/shop/b", Some(claim().bytes()), Some(claim().uid("2").bytes()), "newer"),
        ("encryption", "secrets/shop/a", Some(encrypted("key1")), None, "aescbc:v1:key1, which no present value"),
        ("encryption", "secrets/shop/b", Some(BuiltIn::new("v1", "Secret", "b").bytes()), None, "is not encrypted"),
        ("addresses", "services/specs/shop/a", Some(service("a", "10.0.0.2", 30080)), None, "b/b has its node port"),
        ("addresses", "services/specs/shop/b", Some(service("b", "10.0.0.1", 0)), None, "has its address 10.0.0.1"),
        (
            "owners",
            "configmaps/shop/b",
            Some(map().owned_by("Job", "gone").bytes()),
            None,
            "its owner Job gone is gone",
        ),
        ("versions", DATABASE, Some(custom("Database", "a", json!({})).into()), None, "lack the stored version v1"),
    ];
    let registry = Registry::new();
    let versions = json!({ "versions": [{ "name": "v2" }] });
    registry.store(DEFINITION, custom("CustomResourceDefinition", "d", versions));
    registry.store("secrets/b/b", encrypted("key2"));
    registry.store("services/specs/b/b", service("b", "10.0.0.1", 30080));
    for (check, key, old, now, says) in cases {
        let revision = old.map_or_else(|| registry.ctl.revision(), |old| registry.store(key, old));
        now.clone().map_or_else(|| registry.delete(&[key]), |now| _ = registry.store(key, now));
        let undo = format!("undo /registry/{key} --to-revision {revision} --yes");
        assert!(registry.ctl.fails(&undo, says).contains(&format!("--skip-check={check} ")), "{key}");
        assert_eq!(registry.client.value(format!("/registry/{key}")).as_deref(), now.as_deref());
        assert!(registry.ctl.ok(&format!("{undo} --skip-check={check} --dry-run")).contains("Plan: "), "{key}");
    }
    registry.ctl.fails("undo /registry/a/b --skip-check=typo", "typo is not among the checks");
    registry.client.set("/k8s/configmaps/shop/a", map().bytes());
    registry.ctl.fails("undo --prefix /k8s/ --to-revision 1", "--kubernetes-prefix");
    registry.ctl.ok("undo --prefix /k8s/ --to-revision 1 --kubernetes-prefix /k8s --dry-run");
}

#[test]
fn dependents_return_while_they_are_terminating_or_have_been_made_anew() {
    let registry = Registry::new();
    let keys = ["statefulsets/shop/db", "persistentvolumeclaims/shop/data", "configmaps/shop/settings"];
    let claim = BuiltIn::new("v1", "PersistentVolumeClaim", "data").owned_by("StatefulSet", "db");
    let waiting = claim.clone().terminating().finalizer("kubernetes.io/pvc-protection").bytes();
    let old =
        [BuiltIn::new("apps/v1", "StatefulSet", "db"), claim, config_map("a", "old").owned_by("StatefulSet", "db")];
    let revision = keys.iter().zip(&old).map(|(key, object)| registry.store(key, object.bytes())).max().expect("keys");
    let are_back = || {
        keys.iter()
            .zip(&old)
            .all(|(key, it)| registry.client.value(format!("/registry/{key}")) == Some(it.bytes().into()))
    };
    registry.delete(&[keys[0], keys[2]]);
    registry.store(keys[1], &waiting);
    registry.store(keys[2], config_map("a", "new").uid("new").bytes());
    registry.renew("second");
    registry.ctl.ok(&format!("undo /registry/{} --to-revision {revision} --yes", keys[0]));
    assert!(are_back());
    registry.store(keys[1], &waiting);
    registry.ctl.ok(&format!("undo /registry/{} --yes", keys[1]));
    assert!(are_back());
}

#[test]
fn plans_have_what_goes_with_an_object_and_spare_a_tracked_endpoint_slice() {
    let registry = Registry::new();
    let slice =
        |field| BuiltIn::new("discovery.k8s.io/v1", "EndpointSlice", "a").owned_by("Service", "a").with(field).bytes();
    let keys = ["services/specs/shop/db", "services/endpoints/shop/db", DATABASE, "configmaps/shop/a"];
    registry.store("example.com/databases/other/a", encrypted("key1"));
    registry.store(keys[0], service("db", "None", 0));
    registry.store(keys[1], BuiltIn::new("v1", "Endpoints", "db").bytes());
    registry.store(keys[2], encrypted("key1"));
    registry.store(keys[3], config_map("a", "red").owned_by("Database", "orders").bytes());
    let revision = registry.store("endpointslices/shop/a", slice(Vec::new()));
    registry.store("endpointslices/shop/a", slice(field(4, "IPv4")));
    registry.delete(&keys);
    let plan = |key: &str| registry.ctl.ok(&format!("undo /registry/{key} --to-revision {revision} --dry-run"));
    assert!(plan(keys[0]).contains(keys[1]) && plan(keys[2]).contains(keys[3]));
    assert!(plan("endpointslices/shop/a").contains("its controller keeps it up to date"));
    registry.ctl.fails(&format!("undo /registry/{DATABASE}"), "is encrypted with aescbc:v1:key1, so undo needs");
}

#[test]
fn a_repeated_undo_does_not_return_what_has_been_deleted_since() {
    let registry = Registry::new();
    let (keys, undo) = (["namespaces/shop", "configmaps/shop/a"], "undo --kubernetes-namespace shop --yes");
    registry.store(keys[1], config_map("a", "red").bytes());
    registry.delete(&keys);
    registry.ctl.ok(undo);
    registry.delete(&keys[1..]);
    registry.ctl.fails(undo, "may be gone on purpose");
    assert!(!registry.has(keys[1]));
    assert!(registry.ctl.ok(&format!("{undo} --only-missing --dry-run")).contains("Plan: write 1 keys"));
}

#[test]
fn what_has_been_made_anew_is_not_lost_by_a_guess_or_with_its_owner() {
    let registry = Registry::new();
    let keys = ["statefulsets/shop/db", "secrets/shop/token", DEFINITION, DATABASE];
    let set = |uid| BuiltIn::new("apps/v1", "StatefulSet", "db").uid(uid).bytes();
    let claim = |owner| BuiltIn::new("v1", "PersistentVolumeClaim", "a").owned_by("StatefulSet", owner).bytes();
    let definition = |version| {
        let (spec, status) = (json!({ "versions": [{ "name": version }] }), json!({ "storedVersions": [version] }));
        json!({ "apiVersion": "v1", "kind": "D", "metadata": {}, "spec": spec, "status": status }).to_string()
    };
    registry.store(keys[0], set("old"));
    registry.store(keys[1], encrypted("key1"));
    registry.store(keys[2], definition("v1"));
    registry.store(keys[3], custom("Database", "orders", json!({})));
    let revision = registry.store("persistentvolumeclaims/shop/a", claim("old"));
    registry.delete(&keys);
    registry.store(keys[1], encrypted("key1"));
    registry.store(keys[2], definition("v2"));
    let plan = |keys: &str| registry.ctl.ok(&format!("undo {keys} --to-revision {revision} --dry-run"));
    let said = plan("/registry/statefulsets/shop/db");
    assert!(said.contains("? /registry/secrets/shop/token") && said.contains("write 1 keys"), "{said}");
    registry.store(keys[0], set("new"));
    registry.store("persistentvolumeclaims/shop/a", claim("new"));
    assert!(plan("/registry/statefulsets/shop/db").contains("owns /registry/persistentvolumeclaims/shop/a"));
    assert!(
        plan(&format!("--pattern /registry/{DEFINITION} --pattern /registry/{DATABASE}")).contains("Nothing to undo")
    );
}

#[test]
fn the_last_secret_returns_once_another_one_shows_the_key() {
    let registry = Registry::new();
    registry.store("secrets/shop/a", encrypted("key1"));
    registry.delete(&["secrets/shop/a"]);
    registry.ctl.fails("undo /registry/secrets/shop/a --yes", "Create any such object");
    registry.store("secrets/shop/b", encrypted("key1"));
    assert!(registry.ctl.ok("undo /registry/secrets/shop/a --only-missing --dry-run").contains("Plan: write 1 keys"));
}

#[test]
fn a_namespace_stays_while_an_object_in_it_does() {
    let registry = Registry::new();
    registry.store(
        "persistentvolumeclaims/shop/a",
        BuiltIn::new("v1", "PersistentVolumeClaim", "a").finalizer("f").bytes(),
    );
    let said =
        registry.ctl.fails("undo --kubernetes-namespace shop --to-revision 1 --skip-deletion-check -y", "alone: 2");
    assert!(said.contains("objects in it would stay") && registry.has("namespaces/shop"), "{said}");
}

#[test]
fn a_service_returns_with_its_port_and_address_and_a_claim_fails_without_its_volume() {
    let registry = Registry::new();
    let keys = ["namespaces/shop", "services/specs/shop/web", "persistentvolumeclaims/shop/data"];
    registry.store(keys[1], service("web", "10.96.0.3", 30009));
    registry.store(keys[2], BuiltIn::new("v1", "PersistentVolumeClaim", "data").with(field(2, field(3, "pv"))).bytes());
    registry.delete(&keys);
    registry.store("ranges/servicenodeports", bitmap("30000-32767", &[0b1]));
    registry.store("ranges/serviceips", bitmap("10.96.0.0/12", &[0b1]));
    let said = registry.ctl.fails("undo --kubernetes-namespace shop --yes", "returned, but do not work: 1");
    assert!(said.contains("its volume /registry/persistentvolumes/pv is gone"), "{said}");
    assert!(keys.iter().all(|key| registry.has(key)));
    let stored = |name| registry.client.value(format!("/registry/ranges/{name}")).expect("a bitmap");
    assert_eq!(stored("servicenodeports"), bitmap("30000-32767", &[0b10, 0b1]));
    assert_eq!(stored("serviceips"), bitmap("10.96.0.0/12", &[0b101]));
}

#[test]
fn an_object_that_is_deleted_again_is_a_failure() {
    let registry = Registry::new();
    registry.store("jobs/shop/a", BuiltIn::new("batch/v1", "Job", "a").bytes());
    registry.delete(&["jobs/shop/a"]);
    let undo = || registry.ctl.run("undo /registry/jobs/shop/a --yes");
    let ended = registry.beside(|| _ = registry.ctl.ok("del /registry/jobs/shop/a"), undo);
    assert!(ended.code == Some(1) && ended.stdout.contains("Kubernetes has deleted it again"), "{}", ended.stdout);
}
