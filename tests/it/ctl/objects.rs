//! How `get --decode`, `history`, `diff` and the plan of `undo` show Kubernetes' objects.

use bytes::Bytes;
use lockstep_ctl::kubernetes::changes::{ChangeDetail, fields_and_writers};
use lockstep_ctl::kubernetes::manifest::{SecretData, manifest};
use lockstep_ctl::kubernetes::value::StoredValue;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;
use crate::util::objects::{BuiltIn, compressed, custom, encrypted, entry, field, number};
use crate::util::soak;

const PASSWORD: &str = "aHVudGVyMg==";

/// It has each type of field: an inlined message, a quantity, a number or text, a time, and a pointer to zero.
fn pod(image: &str) -> BuiltIn {
    let limits = field(8, field(1, [field(1, "cpu"), field(2, field(1, "500m"))].concat()));
    let probe = field(10, field(1, field(3, field(1, [number(1, 1), number(2, 0), field(3, "http")].concat()))));
    let container = [field(1, "web"), field(2, image), field(5, ""), limits, probe].concat();
    let spec = [field(2, container), number(4, 0), number(11, 0), number(25, -5_i64 as u64)].concat();
    BuiltIn::new("v1", "Pod", "a").with([field(2, spec), field(3, field(7, number(1, 1_800_000_000)))].concat())
}

fn secret(password: &str) -> Vec<u8> {
    BuiltIn::new("v1", "Secret", "s").annotated("copy", PASSWORD).with(entry(2, "password", password)).bytes()
}

fn read(value: impl Into<Vec<u8>>) -> StoredValue {
    StoredValue::of(&Bytes::from(value.into()), true)
}

fn decoded(value: impl Into<Vec<u8>>) -> Value {
    let json = manifest(read(value).object().expect("an object"), SecretData::Shown).expect("it is intact");
    serde_json::from_slice(&json.text).expect("JSON")
}

#[test]
fn an_object_is_decoded_as_an_api_server_prints_it() {
    let container = json!({
        "name": "web", "image": "web:1", "resources": { "limits": { "cpu": "500m" } },
        "livenessProbe": { "tcpSocket": { "port": "http" } },
    });
    let expected = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "a", "uid": "a" },
        "spec": { "containers": [container], "terminationGracePeriodSeconds": 0, "priority": -5 },
        "status": { "startTime": "2027-01-15T08:00:00Z" },
    });
    assert_eq!(decoded(pod("web:1").bytes()), expected);
    assert_eq!(decoded(compressed(&pod("web:1").bytes())), expected);

    let definition = |version, spec| {
        let api_version = format!("apiextensions.k8s.io/{version}");
        json!({ "apiVersion": api_version, "kind": "CustomResourceDefinition", "metadata": {}, "spec": spec })
    };
    let stored = json!({
        "version": "v1", "versions": [{ "name": "v1" }], "validation": { "a": 1 }, "preserveUnknownFields": false,
        "additionalPrinterColumns": [{ "JSONPath": ".a" }], "conversion": { "webhookClientConfig": { "url": "u" } },
    });
    let served = json!({
        "versions": [{ "name": "v1", "schema": { "a": 1 }, "additionalPrinterColumns": [{ "jsonPath": ".a" }] }],
        "conversion": { "webhook": { "clientConfig": { "url": "u" } } },
    });
    assert_eq!(decoded(definition("v1beta1", stored).to_string()), definition("v1", served));
}

#[test]
fn a_change_names_its_fields_and_its_writer() {
    let map = |colour: &str| BuiltIn::new("v1", "ConfigMap", "a").with(entry(2, "colour", colour));
    let (owns_colour, owns_the_map) = (r#"{"f:data":{"f:colour":{}}}"#, r#"{"f:data":{}}"#);
    let long = |end| map(&format!("{}{end}", "x".repeat(200))).bytes();
    let list = |names: [&str; 2]| custom("A", "a", json!({ "list": names.map(|name| json!({ "name": name })) })).into();
    let cases: [(Vec<u8>, Vec<u8>, &str); 8] = [
        (pod("web:1").bytes(), pod("web:2").bytes(), r#"spec.containers[web].image: "web:1" → "web:2""#),
        (
            map("red").managed_by("a", 0, owns_colour).bytes(),
            map("\u{9b}").managed_by("b", 0, owns_colour).managed_by("c", 0, owns_the_map).bytes(),
            r#"data.colour: "red" → "\u009b" (by b)"#,
        ),
        (
            map("red").managed_by("a", 0, owns_colour).bytes(),
            map("red").terminating().managed_by("a", 0, owns_colour).bytes(),
            r#"metadata.deletionTimestamp: (none) → "2027-01-15T08:00:00Z""#,
        ),
        (long("a"), long("b"), r#"data.colour: …xxxxxxxxxxxxxxxxxxxxa" → …xxxxxxxxxxxxxxxxxxxxb""#),
        (
            list(["a", "b"]),
            list(["a", "c"]),
            r#"spec.list[c]: (none) → {"name":"c"}; spec.list[b]: {"name":"b"} → (none)"#,
        ),
        (secret("one"), secret("two"), "data.password: (hidden) → (hidden)"),
        (secret("one"), encrypted("key1"), "encrypted with aescbc:v1:key1"),
        (
            map("red").bytes(),
            map("red").with(number(99, 1)).bytes(),
            r#"field 99 of v1.ConfigMap is unknown; unknownField99: (none) → "mAYB""#,
        ),
    ];
    for (old, new, expected) in cases {
        assert_eq!(fields_and_writers(Some(&read(old)), &read(new), ChangeDetail::List).as_deref(), Some(expected));
    }
}

#[test]
fn commands_show_objects_and_a_secret_only_by_its_name() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let (ctl, client) = (Ctl::of(&cluster), cluster.client(0));
    let (pod_key, secret_key) = ("/registry/pods/shop/a", "/registry/secrets/shop/s");
    client.set(pod_key, pod("web:1").bytes());
    let before = client.set(secret_key, secret("hunter2"));
    client.set(pod_key, pod("web:2").managed_by("helm", 1, "{}").bytes());
    client.set(secret_key, secret("other"));
    let application = r#"{"apiVersion":"v1","kind":"A","metadata":{}}"#;
    client.set("/app/a", application);
    (0..250).for_each(|nth| _ = client.set(format!("/registry/example.com/as/{nth}"), custom("A", "a", json!(nth))));
    ctl.ok("snapshot save s.db");
    for source in ["", "--source s.db"] {
        let list = ctl.ok(&format!("get --decode --prefix /registry/ --rev {before} {source}"));
        let changes = ["history", "diff"].map(|it| ctl.ok(&format!("{it} --prefix / --from {before} {source}")));
        assert!(changes.iter().all(|said| said.contains(r#""web:1" → "web:2" (by helm)"#)), "{changes:?}");
        assert!(changes.iter().chain([&list]).all(|said| said.contains("(hidden)") && !said.contains(PASSWORD)));
        assert!(changes[0].contains(&format!("/app/a, {application:?}")), "{}", changes[0]);
        let all = ctl.json(&format!("get --decode --prefix /registry/ {source}"));
        assert_eq!(all["items"].as_array().map(Vec::len), Some(252));
        let one = ctl.json(&format!("get --decode {secret_key} --rev {before} {source}"));
        assert_eq!(one["data"]["password"], PASSWORD);
        assert!(ctl.ok(&format!("history {secret_key} {source}")).contains(PASSWORD));
    }
    let plan = ctl.ok(&format!("undo --kubernetes-namespace shop --to-revision {before} --dry-run"));
    assert!(plan.contains(r#""web:2" → "web:1" (undoes helm)"#) && !plan.contains(PASSWORD), "{plan}");
    assert_eq!(ctl.json("get --decode --prefix /none")["items"], json!([]));
    ctl.fails("get --decode /none", "there is no key /none");
    ctl.fails("get --decode --keys-only /none", "--decode prints JSON");

    for (value, says) in [
        (encrypted("key1"), "it is encrypted with aescbc:v1:key1"),
        (BuiltIn::new("route.openshift.io/v1", "Route", "r").with(field(2, "a")).bytes(), "the kind Route of route."),
        (pod("a").with(number(99, 1)).bytes(), "field 99 of v1.Pod is unknown"),
        (b"k8s\0\x0a\x7f".to_vec(), "it is damaged protobuf"),
        (b"text".to_vec(), "it is no object of Kubernetes"),
    ] {
        client.set("/registry/pods/shop/b", value);
        assert!(ctl.fails("get --decode --prefix /registry/pods/", says).contains("web:2"));
    }
}

proptest! {
    #![proptest_config(soak::property(500, 120))]

    #[test]
    fn a_damaged_object_gives_json_or_an_error(damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4)) {
        let intact = pod("web:1").managed_by("helm", 1, r#"{"f:spec":{}}"#).bytes();
        let mut bytes = intact.clone();
        damage.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
        let damaged = read(bytes);
        if let Some(Ok(json)) = damaged.object().map(|object| manifest(object, SecretData::Hidden)) {
            prop_assert!(serde_json::from_slice::<Value>(&json.text).is_ok());
        }
        let line = fields_and_writers(Some(&read(intact)), &damaged, ChangeDetail::OneKey).unwrap_or_default();
        prop_assert!(!line.contains(char::is_control), "{line}");
    }

    #[test]
    fn any_text_in_a_map_is_decoded_as_it_is(name in ".*", text in ".*") {
        let object = BuiltIn::new("v1", "ConfigMap", "a").with(entry(2, &name, &text));
        prop_assert_eq!(&decoded(object.bytes())["data"], &json!({ name: text }));
    }
}
