"""Gives a control plane an object of every kind that it can store."""

import base64
import json
import pathlib

from api import collection
from cluster import Cluster, wait_for
from control_plane import run
from shop import Shop
from undo import must_work

# With these flags, kube-apiserver serves every group and version, and stores Secrets in plain text. CBOR for
# custom resources is an alpha feature, whose values `get --decode` only names.
EVERYTHING = ["--runtime-config=api/all=true", "--encryption-provider-config=",
              "--feature-gates=AllAlpha=true,AllBeta=true,CBORServingAndStorage=false"]
NAMESPACE = "rich"


def create_every_kind(cluster: Cluster) -> Shop:
    shop = Shop(cluster.api, NAMESPACE)
    wait_for(f"{shop.definition} is served", lambda: cluster.api.find(shop.path("Database")))
    shop.add_everything()
    must_work([shop])
    # The controllers would delete some of the following objects, such as a pod on a node that does not exist.
    cluster.stop_controllers()

    as_json = ["create", "--dry-run=client", "--validate=false", "-o", "jsonpath={@}{'\\n'}", "-f"]
    lines = cluster.must_kubectl(*as_json, pathlib.Path(__file__).with_suffix(".yaml")).splitlines()
    served = {(version, resource["kind"]): resource for version, resource in resources(cluster)}
    for item in [*map(json.loads, lines), *certificate_objects(cluster, shop)]:
        resource = served[item["apiVersion"], item["kind"]]
        item["metadata"].pop("namespace", None)
        path = collection(item["apiVersion"], resource["name"], NAMESPACE if resource["namespaced"] else "")
        cluster.api("POST", f"{path}?fieldValidation=Strict", item)
        if "status" in item:
            cluster.api("PATCH", f"{path}/{item['metadata']['name']}/status", {"status": item["status"]})
    return shop


def resources(cluster: Cluster) -> list[tuple[str, dict]]:
    """Each API version with each resource that it stores, from discovery."""
    groups = cluster.api("GET", "/apis")["groups"]
    versions = ["v1", *(version["groupVersion"] for group in groups for version in group["versions"])]
    return [(version, resource) for version in versions
            for resource in (cluster.api.find(collection(version, "")) or {}).get("resources", [])
            if "storageVersionHash" in resource]


def certificate_objects(cluster: Cluster, shop: Shop) -> list[dict]:
    """The API server verifies the signatures in these kinds."""
    def openssl(*words: object) -> str:
        run(["openssl", *words, "-out", cluster.folder / "openssl.out"])
        return base64.b64encode((cluster.folder / "openssl.out").read_bytes()).decode()

    def request(version: str, kind: str, name: str, **spec: object) -> dict:
        return {"apiVersion": f"certificates.k8s.io/{version}", "kind": kind, "metadata": {"name": name},
                "spec": {"signerName": "example.com/signer", **spec}}

    pod = cluster.api("GET", shop.path("Pod", "queue-0"))
    key, uid = cluster.folder / "pod.key", cluster.folder / "pod.uid"
    run(["openssl", "genpkey", "-algorithm", "ed25519", "-out", key])
    uid.write_text(pod["metadata"]["uid"])
    node, account = pod["spec"]["nodeName"], shop.path("ServiceAccount", "default")
    return [
        request("v1", "CertificateSigningRequest", "rich", usages=["client auth"], expirationSeconds=600,
                request=openssl("req", "-new", "-key", key, "-subj", "/CN=rich")),
        request("v1beta1", "ClusterTrustBundle", "example.com:signer:rich",
                trustBundle=(cluster.folder / "pki/ca.crt").read_text()),
        request("v1alpha1", "PodCertificateRequest", "rich", podName="queue-0", podUID=pod["metadata"]["uid"],
                nodeName=node, nodeUID=cluster.api("GET", f"/api/v1/nodes/{node}")["metadata"]["uid"],
                serviceAccountName="default", serviceAccountUID=cluster.api("GET", account)["metadata"]["uid"],
                pkixPublicKey=openssl("pkey", "-in", key, "-pubout", "-outform", "DER"),
                proofOfPossession=openssl("pkeyutl", "-sign", "-rawin", "-inkey", key, "-in", uid)),
    ]
