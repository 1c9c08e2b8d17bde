//! Nodes of a cloud provider, and their leases. Each node reports some of the cluster's images.

use super::draft::{ANY_BYTE, DIGITS, HEX, ObjectDraft, ObjectTemplate, Redraw};
use super::encoding::{manager, merged, stored};
use super::pods::{image, with_digest};
use serde_json::{Value, json};

/// The images of a cluster. The first ones are those of daemon sets, which every node has.
const IMAGES: usize = 200;
const DAEMON_IMAGES: usize = 8;
const CONDITIONS: [[&str; 4]; 4] = [
    ["MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"],
    ["DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"],
    ["PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"],
    ["Ready", "True", "KubeletReady", "kubelet is posting ready status"],
];

pub fn node(draft: ObjectDraft) -> ObjectTemplate {
    let (name, instance) = (host_name(&draft), draft.variable("i-0################", HEX, Redraw::PerObject));
    let zone = draft.text("eu-west-1#", b"abc");
    let kind = draft.one_of(&["m6i.2xlarge", "c6i.4xlarge", "r6i.xlarge"]);
    let metadata = json!({
        "labels": {
            "beta.kubernetes.io/arch": "amd64", "beta.kubernetes.io/instance-type": kind,
            "beta.kubernetes.io/os": "linux", "failure-domain.beta.kubernetes.io/region": "eu-west-1",
            "failure-domain.beta.kubernetes.io/zone": zone, "kubernetes.io/arch": "amd64",
            "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "node.kubernetes.io/instance-type": kind,
            "topology.kubernetes.io/region": "eu-west-1", "topology.kubernetes.io/zone": zone,
        },
        "annotations": {
            "csi.volume.kubernetes.io/nodeid": json!({"ebs.csi.aws.com": instance}).to_string(),
            "node.alpha.kubernetes.io/ttl": "0", "volumes.kubernetes.io/controller-managed-attach-detach": "true",
        },
    });
    let range = draft.variable("10.1##.1##.0/24", DIGITS, Redraw::PerObject);
    let spec = json!({"podCIDR": range, "providerID": format!("aws:///{zone}/{instance}"), "podCIDRs": [range]});
    let (created, heartbeat) = (draft.time(Redraw::PerObject), draft.time(Redraw::PerVersion));
    let status = status(&draft, &name, &created, &heartbeat);
    let managers = [
        manager("kubelet", &created, &json!({"metadata": metadata, "spec": spec})),
        manager("kubelet", &heartbeat, &json!({"status": status})),
    ];
    let identity = json!({"name": name, "uid": draft.uid(), "creationTimestamp": created});
    let metadata = merged(merged(identity, metadata), json!({"managedFields": managers}));
    let node = json!({"metadata": metadata, "spec": spec, "status": status});
    draft.finish("ip-".to_owned(), stored("v1", "Node", &node))
}

pub fn lease(draft: ObjectDraft) -> ObjectTemplate {
    let (name, renewed) =
        (host_name(&draft), draft.variable("\x08###\x4a\x06\x10####\x01", &ANY_BYTE[128..], Redraw::PerVersion));
    let owners = json!({"ownerReferences": [{"uid": draft.uid(), "apiVersion": "v1", "kind": "Node", "name": name}]});
    let spec = json!({"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed});
    let managers = [manager("kubelet", &draft.time(Redraw::PerVersion), &json!({"metadata": owners, "spec": spec}))];
    let identity = json!({
        "name": name, "namespace": "kube-node-lease", "uid": draft.uid(),
        "creationTimestamp": draft.time(Redraw::PerObject),
        "managedFields": managers,
    });
    let lease = json!({"metadata": merged(identity, owners), "spec": spec});
    draft.finish("kube-node-lease/ip-".to_owned(), stored("coordination.k8s.io/v1", "Lease", &lease))
}

pub fn host_name(draft: &ObjectDraft) -> String {
    draft.variable("ip-10-100-1##-1##.eu-west-1.compute.internal", DIGITS, Redraw::PerObject)
}

fn status(draft: &ObjectDraft, name: &str, created: &str, heartbeat: &str) -> Value {
    let amounts = json!({
        "cpu": "16", "ephemeral-storage": "104845292Ki", "hugepages-1Gi": "0", "hugepages-2Mi": "0",
        "memory": draft.text("323#####Ki", DIGITS), "pods": "110",
    });
    let conditions = CONDITIONS.map(|[kind, status, reason, message]| {
        json!({
            "type": kind, "status": status, "lastHeartbeatTime": heartbeat, "lastTransitionTime": created,
            "reason": reason, "message": message,
        })
    });
    let ip = draft.variable("10.100.1##.1##", DIGITS, Redraw::PerObject);
    let addresses = [("InternalIP", ip.as_str()), ("InternalDNS", name), ("Hostname", name)];
    let handlers = ["", "runc"].map(|name| json!({"name": name, "features": {"userNamespaces": true}}));
    json!({
        "capacity": amounts, "allocatable": amounts, "conditions": conditions,
        "addresses": addresses.map(|(kind, address)| json!({"type": kind, "address": address})),
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
        "nodeInfo": {
            "machineID": draft.variable(&"#".repeat(32), HEX, Redraw::PerObject), "systemUUID": draft.uid(),
            "bootID": draft.uid(), "kernelVersion": "6.12.40-63.114.amzn2023.x86_64",
            "osImage": "Amazon Linux 2023.8.20250818", "containerRuntimeVersion": "containerd://2.1.4",
            "kubeletVersion": "v1.34.3", "operatingSystem": "linux", "architecture": "amd64",
        },
        "images": images(draft), "runtimeHandlers": handlers,
    })
}

/// In the same order on all nodes, as the kubelet sorts them by size.
fn images(draft: &ObjectDraft) -> Vec<Value> {
    let percent = draft.among(2..15);
    let entry = |number| {
        let of_image = ObjectDraft::new(!draft.seed, number);
        let name = image(&of_image);
        json!({"names": [with_digest(&of_image, &name), name], "sizeBytes": of_image.among(10_000_000..400_000_000)})
    };
    (0..IMAGES).filter(|number| *number < DAEMON_IMAGES || draft.chance(percent)).map(entry).collect()
}
