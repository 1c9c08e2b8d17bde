//! Values that hardly shrink, and short ones of another application than Kubernetes.

use super::draft::{ANY_BYTE, BASE64, DIGITS, HEX, ObjectDraft, ObjectTemplate, Redraw};
use super::encoding::{manager, merged, stored};
use super::pods::pod;
use serde_json::{Map, Value, json};

const ENVELOPE: &str = "k8s:enc:aescbc:v1:key1:";
const METHODS: [&str; 4] = ["GET", "POST", "PUT", "DELETE"];

/// With encryption at rest, no version of a pod resembles another.
pub fn encrypted_pod(draft: ObjectDraft) -> ObjectTemplate {
    let plain = pod(ObjectDraft::new(draft.seed, draft.number));
    // The cipher adds its initialisation vector, and pads to whole blocks.
    let bytes = ENVELOPE.len() + 16 + (plain.len() + 1).next_multiple_of(16);
    ciphertext(draft, plain.key, bytes)
}

pub fn ciphertext(draft: ObjectDraft, key: String, bytes: usize) -> ObjectTemplate {
    let text =
        draft.variable(&format!("{ENVELOPE}{}", "#".repeat(bytes - ENVELOPE.len())), &ANY_BYTE, Redraw::PerVersion);
    draft.finish(key, text.into())
}

/// A secret of Helm. Its content is base64 of gzip, for which random letters stand.
pub fn helm_release(draft: ObjectDraft) -> ObjectTemplate {
    let (app, namespace, revision) = (draft.name(), draft.namespace(), draft.among(1..30));
    let content = "#".repeat(draft.one_of(&[7, 16, 27, 40, 107]) * 1_000);
    let labels =
        json!({"labels": {"name": app, "owner": "helm", "status": "deployed", "version": revision.to_string()}});
    let body =
        json!({"data": {"release": draft.variable(&content, BASE64, Redraw::PerObject)}, "type": "helm.sh/release.v1"});
    let (name, time) = (format!("sh.helm.release.v1.{app}.v{revision}"), draft.time(Redraw::PerVersion));
    let identity = json!({
        "name": name, "namespace": namespace, "uid": draft.uid(), "creationTimestamp": draft.time(Redraw::PerObject),
        "managedFields": [manager("helm", &time, &merged(json!({"metadata": labels}), body.clone()))],
    });
    let secret = merged(json!({"metadata": merged(identity, labels)}), body);
    draft.finish(format!("{namespace}/{name}"), stored("v1", "Secret", &secret))
}

/// A route of APISIX.
pub fn route(draft: ObjectDraft) -> ObjectTemplate {
    let plugins = [
        json!({"limit-count": {
            "count": draft.among(0..5_000), "time_window": 60, "rejected_code": 429, "key": "remote_addr",
            "policy": "local", "allow_degradation": false,
        }}),
        json!({"proxy-rewrite": {
            "regex_uri": [format!("^/{}/(.*)", draft.word()), "/$1"], "use_real_request_uri_unsafe": false,
        }}),
        json!({"key-auth": {"header": "apikey", "hide_credentials": false}}),
        json!({"cors": {
            "allow_origins": format!("https://{}.example.com", draft.word()), "allow_methods": "*",
            "allow_headers": "*", "max_age": 5, "allow_credential": false,
        }}),
    ];
    let node =
        || json!({"host": draft.variable("10.1##.1##.1##", DIGITS, Redraw::PerObject), "port": 8080, "weight": 100});
    let route = json!({
        "id": draft.variable("5#################", DIGITS, Redraw::PerObject),
        "name": format!("{}-{}", draft.word(), draft.variable("######", HEX, Redraw::PerObject)),
        "uri": format!("/{}/v{}/{}/*", draft.word(), draft.among(1..4), draft.word()), "priority": 0, "status": 1,
        "methods": METHODS[..draft.among(1..5)],
        "hosts": [format!("{}.{}.example.com", draft.word(), draft.word())],
        "upstream": {
            "type": "roundrobin", "scheme": "http", "pass_host": "pass", "hash_on": "vars",
            "nodes": draft.several(1..6, node),
        },
        "create_time": draft.variable("17########", DIGITS, Redraw::PerObject),
        "update_time": draft.variable("17########", DIGITS, Redraw::PerVersion),
        "plugins": plugins.into_iter().filter(|_| draft.chance(60)).fold(json!({}), merged),
    });
    let text = shuffled(&draft, route).to_string();
    draft.finish("5".to_owned(), text.into())
}

/// Lua writes the fields of an object in no fixed order.
fn shuffled(draft: &ObjectDraft, value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let mut fields = Vec::from_iter(fields.into_iter().map(|(name, value)| (name, shuffled(draft, value))));
    fields.sort_by_cached_key(|_| draft.among(0..1 << 20));
    Map::from_iter(fields).into()
}
