//! Custom resources, in the shapes of the Prometheus operator's, and their definitions. An API server stores the
//! resources as JSON with sorted keys, and the definitions as JSON, too.

use super::draft::{CONSONANTS, ObjectDraft, ObjectTemplate, Redraw};
use super::encoding::{merged, owned};
use serde_json::{Map, Value, json};

const VERSION: &str = "monitoring.coreos.com/v1";

/// Three in five are short `ServiceMonitor`s. The others are `PrometheusRule`s, of which a few are long.
pub fn resource(draft: ObjectDraft) -> ObjectTemplate {
    let (app, namespace) = (draft.name(), draft.namespace());
    let labels = json!({
        "app.kubernetes.io/component": draft.word(), "app.kubernetes.io/name": app,
        "app.kubernetes.io/part-of": draft.word(), "app.kubernetes.io/version": draft.text("#.#.#", b"0123"),
    });
    let (kind, spec) = if draft.chance(60) {
        let endpoints = draft.several(1..4, || endpoint(&draft));
        ("ServiceMonitor", json!({"endpoints": endpoints, "jobLabel": "app", "selector": {"matchLabels": labels}}))
    } else {
        let max_rules = draft.one_of(&[4, 8, 12, 50]);
        let group = || json!({"name": draft.name(), "rules": draft.several(1..max_rules, || rule(&draft, &app))});
        ("PrometheusRule", json!({"groups": draft.several(1..4, group)}))
    };
    let manager = json!({
        "apiVersion": VERSION, "fieldsType": "FieldsV1", "manager": "argocd-controller", "operation": "Apply",
        "fieldsV1": owned(&json!({"metadata": {"labels": labels}, "spec": spec})),
        "time": draft.date(Redraw::PerVersion),
    });
    let mut resource = json!({
        "apiVersion": VERSION, "kind": kind, "spec": spec,
        "metadata": {
            "creationTimestamp": draft.date(Redraw::PerObject), "generation": draft.among(1..9), "labels": labels,
            "managedFields": [manager], "name": app, "namespace": namespace, "uid": draft.uid(),
        },
    });
    resource.sort_all_objects();
    draft.finish(format!("{}s/{namespace}/{app}-", kind.to_lowercase()), resource.to_string().into())
}

/// A schema with descriptions, of which many parts occur several times. Half are short, and half embed a pod's spec.
pub fn definition(draft: ObjectDraft) -> ObjectTemplate {
    let bytes = draft.among(draft.one_of(&[10_000..50_000, 250_000..500_000]));
    let (mut parts, mut drawn_bytes) = (Vec::<String>::new(), 0);
    while drawn_bytes < bytes {
        let is_repeated = !parts.is_empty() && draft.chance(60);
        let part = if is_repeated { draft.one_of(&parts) } else { schema(&draft).to_string() };
        drawn_bytes += part.len();
        parts.push(part);
    }
    let name = format!("{}s.{}", draft.word(), draft.text("######.example.com", CONSONANTS));
    let metadata = json!({"name": name, "uid": draft.uid(), "creationTimestamp": draft.date(Redraw::PerVersion)});
    let text = format!(r#"{{"kind":"CustomResourceDefinition","metadata":{metadata},"spec":[{}]}}"#, parts.join(","));
    draft.finish(name, text.into())
}

fn endpoint(draft: &ObjectDraft) -> Value {
    let relabeling = || {
        let names = draft.several(1..5, || metric(draft)).join("|");
        json!({"action": "drop", "regex": format!("({names})"), "sourceLabels": ["__name__"]})
    };
    let plain = json!({"interval": draft.one_of(&["15s", "30s"]), "port": draft.one_of(&["http", "metrics", "web"])});
    let optional = [
        json!({"metricRelabelings": draft.several(1..4, relabeling)}),
        json!({
            "bearerTokenFile": "/var/run/secrets/kubernetes.io/serviceaccount/token", "scheme": "https",
            "tlsConfig": {"insecureSkipVerify": true},
        }),
    ];
    optional.into_iter().filter(|_| draft.chance(50)).fold(plain, merged)
}

fn rule(draft: &ObjectDraft, app: &str) -> Value {
    let rate = || format!("sum by (namespace, pod) (rate({}{{job=\"{app}\"}}[5m]))", metric(draft));
    let alert = draft.name();
    json!({
        "alert": alert, "expr": format!("{}\n> 0.{}\n", draft.several(1..4, rate).join("\n/\n"), draft.among(1..99)),
        "for": draft.one_of(&["5m", "10m", "15m", "1h"]),
        "labels": {"severity": draft.one_of(&["warning", "critical"])},
        "annotations": {
            "description": format!("{{{{ $labels.namespace }}}}/{{{{ $labels.pod }}}} {}", draft.prose(5..20)),
            "runbook_url": format!("https://runbooks.example.com/runbooks/{app}/{alert}"), "summary": draft.prose(3..9),
        },
    })
}

fn metric(draft: &ObjectDraft) -> String {
    format!("{}_{}_{}", draft.word(), draft.word(), draft.one_of(&["total", "seconds_count", "bytes"]))
}

fn schema(draft: &ObjectDraft) -> Value {
    let field = || {
        let kind = draft.one_of(&["string", "string", "integer", "boolean"]);
        (draft.name(), json!({"description": draft.prose(8..60), "type": kind}))
    };
    let fields = Map::from_iter(draft.several(1..6, field));
    json!({"description": draft.prose(10..50), "type": "object", "properties": fields})
}
