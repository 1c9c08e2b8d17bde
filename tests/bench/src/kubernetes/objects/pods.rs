//! Running pods of deployments, with what admission and the kubelet add, and their events.

use super::draft::{CONSONANTS, DIGITS, HEX, ObjectDraft, ObjectTemplate, Redraw, UID};
use super::encoding::{manager, merged, stored};
use super::nodes::host_name;
use serde_json::{Value, json};

const CONDITIONS: [&str; 5] = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];

pub fn pod(draft: ObjectDraft) -> ObjectTemplate {
    let (app, namespace, hash) = (draft.name(), draft.namespace(), draft.text("##########", CONSONANTS));
    let owner = json!({
        "uid": draft.text(UID, HEX), "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{app}-{hash}"),
        "controller": true, "blockOwnerDeletion": true,
    });
    let metadata = json!({
        "generateName": format!("{app}-{hash}-"),
        "labels": {
            "app.kubernetes.io/name": app, "app.kubernetes.io/instance": format!("{app}-{namespace}"),
            "pod-template-hash": hash, "team": draft.word(),
        },
        "annotations": {"checksum/config": draft.text(&"#".repeat(64), HEX)}, "ownerReferences": [owner],
    });
    let spec = spec(&draft, &app, &namespace);
    let admitted = admitted(&draft, spec.clone());
    let (created, started) = (draft.time(Redraw::PerObject), draft.time(Redraw::PerVersion));
    let status = status(&draft, &admitted, &created, &started);
    let managers = [
        manager("kube-controller-manager", &created, &json!({"metadata": metadata, "spec": spec})),
        manager("kubelet", &started, &json!({"status": status})),
    ];
    let name = format!("{app}-{hash}-{}", draft.variable("#####", CONSONANTS, Redraw::PerObject));
    let identity = json!({"name": name, "namespace": namespace, "uid": draft.uid(), "creationTimestamp": created});
    let metadata = merged(merged(identity, metadata), json!({"managedFields": managers}));
    let pod = json!({"metadata": metadata, "spec": admitted, "status": status});
    draft.finish(format!("{namespace}/{app}-{hash}-"), stored("v1", "Pod", &pod))
}

pub fn event(draft: ObjectDraft) -> ObjectTemplate {
    let (app, namespace, time) = (draft.name(), draft.namespace(), draft.time(Redraw::PerVersion));
    let pod = format!(
        "{app}-{}-{}",
        draft.text("##########", CONSONANTS),
        draft.variable("#####", CONSONANTS, Redraw::PerObject)
    );
    let (host, took) = (host_name(&draft), draft.variable("#.###s", DIGITS, Redraw::PerObject));
    let message = format!(
        "Successfully pulled image \"{}\" in {took} ({took} including waiting). Image size: {} bytes.",
        image(&draft),
        draft.among(10_000_000..400_000_000),
    );
    let fields = json!({
        "reason": "Pulled", "message": message, "source": {"component": "kubelet", "host": host},
        "firstTimestamp": time, "lastTimestamp": time, "count": 1, "type": "Normal", "reportingComponent": "kubelet",
        "reportingInstance": host,
    });
    let head = json!({
        "metadata": {
            "name": format!("{pod}.{}", draft.variable("189#############", HEX, Redraw::PerObject)),
            "namespace": namespace,
            "uid": draft.uid(), "creationTimestamp": time, "managedFields": [manager("kubelet", &time, &fields)],
        },
        "involvedObject": {
            "kind": "Pod", "namespace": namespace, "name": pod, "uid": draft.uid(), "apiVersion": "v1",
            "resourceVersion": draft.variable("41######", DIGITS, Redraw::PerObject),
            "fieldPath": "spec.containers{main}",
        },
    });
    draft.finish(format!("{namespace}/{app}."), stored("v1", "Event", &merged(head, fields)))
}

pub fn image(draft: &ObjectDraft) -> String {
    let version = [9, 40, 9].map(|limit| draft.among(0..limit).to_string()).join(".");
    format!("registry.example.com/{}/{}:v{version}", draft.word(), draft.name())
}

/// The name that a runtime reports for an image.
pub fn with_digest(draft: &ObjectDraft, image: &str) -> String {
    format!("{}@sha256:{}", image.split(':').next().unwrap_or(image), draft.text(&"#".repeat(64), HEX))
}

/// What the deployment specifies. Most pods have one container and no volume, and a few have many.
fn spec(draft: &ObjectDraft, app: &str, namespace: &str) -> Value {
    let count = draft.one_of(&[0, 0, 0, 0, 0, 0, 1, 1, 2, 3, 16]);
    let names = draft.several(count..count + 1, || draft.name());
    let volume = |name| json!({"name": name, "configMap": {"name": format!("{app}-{name}"), "defaultMode": 420}});
    let mount = |name| json!({"mountPath": format!("/etc/{app}/{name}"), "name": name});
    let mounts = json!({"volumeMounts": Vec::from_iter(names.iter().map(mount))});
    let mut containers = vec![merged(container(draft, namespace, 10), mounts)];
    containers.extend((0..draft.one_of(&[0, 0, 0, 0, 1, 2])).map(|_| container(draft, namespace, 3)));
    json!({
        "volumes": Vec::from_iter(names.iter().map(volume)), "containers": containers, "restartPolicy": "Always",
        "terminationGracePeriodSeconds": 30, "dnsPolicy": "ClusterFirst", "serviceAccountName": app,
        "serviceAccount": app, "securityContext": {"fsGroup": 1000, "runAsNonRoot": true, "runAsUser": 1000},
        "schedulerName": "default-scheduler", "enableServiceLinks": true,
    })
}

fn container(draft: &ObjectDraft, namespace: &str, max_variables: usize) -> Value {
    let port = draft.among(3_000..9_999);
    let variable = || {
        let name = format!("{}_{}_{}", draft.word(), draft.word(), draft.one_of(&["url", "timeout", "limit"]));
        let values = [format!("https://{}.{namespace}.svc:{port}", draft.word()), draft.among(0..5_000).to_string()];
        json!({"name": name.to_uppercase(), "value": draft.one_of(&values)})
    };
    let amounts =
        || json!({"cpu": format!("{}m", 50 * draft.among(1..40)), "memory": format!("{}Mi", 64 * draft.among(1..32))});
    let probe = || {
        json!({
            "httpGet": {"path": draft.one_of(&["/healthz", "/ready", "/ping"]), "port": port, "scheme": "HTTP"},
            "initialDelaySeconds": draft.among(0..30), "timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1,
            "failureThreshold": 3,
        })
    };
    let usual = json!({
        "name": draft.word(), "image": image(draft), "env": draft.several(0..max_variables, variable),
        "resources": {"limits": amounts(), "requests": amounts()}, "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File", "imagePullPolicy": "IfNotPresent",
    });
    let optional = [
        json!({"args": draft.several(1..5, || format!("--{}={}", draft.name(), draft.among(0..999)))}),
        json!({"ports": [{"containerPort": port, "protocol": "TCP"}]}),
        json!({"livenessProbe": probe()}),
        json!({"readinessProbe": probe()}),
        json!({"securityContext": {
            "capabilities": {"drop": ["ALL"]}, "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false,
        }}),
    ];
    optional.into_iter().filter(|_| draft.chance(70)).fold(usual, merged)
}

/// Adds the fields of admission and of the scheduler, which have no manager.
fn admitted(draft: &ObjectDraft, mut spec: Value) -> Value {
    let name = format!("kube-api-access-{}", draft.variable("#####", CONSONANTS, Redraw::PerObject));
    let append = |list: &mut Value, item: Value| match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    };
    let mount = json!({"mountPath": "/var/run/secrets/kubernetes.io/serviceaccount", "name": name, "readOnly": true});
    for container in spec["containers"].as_array_mut().into_iter().flatten() {
        append(&mut container["volumeMounts"], mount.clone());
    }
    let sources = json!([
        {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}},
    ]);
    append(&mut spec["volumes"], json!({"name": name, "projected": {"sources": sources, "defaultMode": 420}}));
    let tolerations = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"]
        .map(|key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}));
    let host = host_name(draft);
    merged(spec, json!({"nodeName": host, "tolerations": tolerations, "preemptionPolicy": "PreemptLowerPriority"}))
}

fn status(draft: &ObjectDraft, spec: &Value, created: &str, started: &str) -> Value {
    let [host, ip] =
        ["10.100.1##.1##", "10.244.1##.1##"].map(|pattern| draft.variable(pattern, DIGITS, Redraw::PerObject));
    let conditions = CONDITIONS.map(|kind| {
        json!({
            "type": kind, "status": "True", "lastProbeTime": "", "lastTransitionTime": started, "observedGeneration": 1,
        })
    });
    let of_container = |container: &Value| {
        json!({
            "name": container["name"], "state": {"running": {"startedAt": started}}, "lastState": {}, "ready": true,
            "restartCount": 0, "image": container["image"],
            "imageID": with_digest(draft, container["image"].as_str().unwrap_or_default()),
            "containerID": format!("containerd://{}", draft.variable(&"#".repeat(64), HEX, Redraw::PerObject)),
            "started": true, "allocatedResources": container["resources"]["requests"],
            "resources": container["resources"], "volumeMounts": container["volumeMounts"],
            "user": {"linux": {"uid": 1000, "gid": 1000, "supplementalGroups": [1000]}},
        })
    };
    let containers = Vec::from_iter(spec["containers"].as_array().into_iter().flatten().map(of_container));
    json!({
        "phase": "Running", "conditions": conditions, "hostIP": host, "podIP": ip, "startTime": created,
        "containerStatuses": containers, "qosClass": "Burstable", "podIPs": [{"ip": ip}], "hostIPs": [{"ip": host}],
    })
}
