#!/usr/bin/env python3
"""What `helm template` makes of values. As a program, it needs only helm, and neither root nor a control plane."""

import json
import pathlib
import shutil
import sys
import tempfile

sys.dont_write_bytecode = True
from commands import refused, run
from release import CHART

PEERS = "auth.peer.existingSecret=peers"
PLAIN = "auth.peer.existingSecret=,auth.peer.secureTransport=false"
GENERATED = "auth.peer.existingSecret=,auth.rbac.create=true"
READ = "readReplicas.replicaCount=2"
SNAPSHOT = "startFromSnapshot.enabled=true,startFromSnapshot.existingClaim=a,startFromSnapshot.snapshotFilename=b"
FORCE = "extraEnvVars[0].name=ETCD_FORCE_NEW_CLUSTER"
FORCE_READ = f"{READ},readReplicas.forceNewCluster=true"
OPENSHIFT = " --api-versions=security.openshift.io/v1"
RULES = "metrics.podMonitor.enabled=true,metrics.prometheusRule.enabled=true"

# Settings, and a part of the error.
REFUSED = [
    ("replicaCount=0", "replicaCount"),
    ("replicas=3", "no value replicas"),
    ("auth.rbac.creat=true", "no value auth.rbac.creat"),
    ("autoCompactionMode=revision", "needs a number of revisions"),
    ("archive.interval=5", "interval"),
    ("archive.retention=1.2.3h", "retention"),
    ("archive.url=/a,archive.interval=9ms", "at least 10ms"),
    ("image.repository=bitnami/etcd,image.digest=sha256:a", "has no Lockstep"),
    ("archive.url=/a,archive.recipients={age1a}", "private key"),
    ("auth.client.secureTransport=true", "needs a certificate"),
    ("auth.client.existingSecret=a", "but no TLS"),
    ("auth.peer.issuerRef.name=b", "set one of them"),
    ("auth.rbac.create=true,adoptEtcdData=true", "keeps its password"),
    ("auth.peer.existingSecret=,adoptEtcdData=true", "keep their peer URLs"),
    ("auth.rbac.rootPassword=a", "authentication is off"),
    ("auth.rbac.enabled=true", "authentication is off"),
    (f"auth.rbac.create=true,auth.rbac.rootPassword={'ä' * 37}", "72 bytes"),
    (f"auth.rbac.create=true,auth.rbac.rootPassword=a,{PLAIN}", "with users"),
    ("startFromArchive.enabled=true", "needs archive.url"),
    ("startFromSnapshot.enabled=true", "needs snapshotFilename"),
    (f"{SNAPSHOT},archive.url=/a,startFromArchive.enabled=true", "exclude each other"),
    (f"adoptEtcdData=true,fullnameOverride={'a' * 47}", "46 characters"),
    ("readReplicas.replicaCount=two", "replicaCount"),
    (f"{READ},exportToEtcd=true", "etcd has no replicas"),
    (f"{READ},auth.rbac.create=true,auth.rbac.rootPassword=a,{PLAIN},adoptEtcdData=true", "no replica joins"),
    (FORCE, "keep replicaCount"),
    (f"{FORCE_READ},{FORCE},updateStrategy.type=OnDelete", "two clusters"),
]

# Settings, a text, and how often the rendering has it. With an archive there are three pods: member, drill and job.
RENDERED = [
    ("auth.rbac.create=null", "--root-password-file", 1),
    ("auth.rbac.create=null --is-upgrade", "--root-password-file", 0),
    (GENERATED, "kind: Secret", 0),
    (f"{GENERATED} --no-hooks", 'sync-wave: "-1"', 4),
    (f"{GENERATED},auth.rbac.rootPassword=a", "resourceNames", 1),
    ("auth.rbac.create=true,auth.rbac.rootPassword=a", "kind: Role", 0),
    ("metrics.podMonitor.enabled=true", "replacement: lockstep/store/lockstep", 1),
    (RULES, "alert: MemberMissing", 1),
    (f"{RULES},metrics.prometheusRule.onlyOwn=true", "alert: ", 2),
    ("auth.peer.existingSecret=,auth.peer.issuerRef.name=a", "secretName: lockstep-peer-tls\n  issuerRef", 1),
    ("auth.client.secureTransport=true,auth.client.issuerRef.name=a", "- lockstep-8.lockstep-headless", 1),
    ("autoCompactionMode=revision,autoCompactionRetention=10000000", 'value: "10000000"', 1),
    ("archive.url=/a,global.imageRegistry=mirror", '"mirror/lockstep:', 3),
    ("archive.url=/a,global.imagePullSecrets={a},image.pullSecrets[0].name=b", '[{"name":"a"},{"name":"b"}]', 3),
    ("archive.url=/a,podLabels.identity=mine,podAnnotations.identity=mine", "identity: mine", 6),
    ("archive.url=/a,serviceAccount.name=mine", 'serviceAccountName: "mine"', 3),
    ("global.defaultStorageClass=fast", 'storageClassName: "fast"', 1),
    ("global.defaultStorageClass=fast,persistence.storageClass=own", 'storageClassName: "own"', 1),
    ("archive.url=/a,archive.interval=0.5m1s", "--wait=62s", 1),
    ("image.repository=mirror/bitnami/etcd,image.tag=0.9.1", "localhost/lockstep:0.9.1", 2),
    ("global.imagePullSecrets=a", '[{"name":"a"}]', 2),
    ("global.storageClass=fast", 'storageClassName: "fast"', 1),
    ("archive.url=/a" + OPENSHIFT, "65532", 0),
    ("podSecurityContext.runAsUser=1000680000" + OPENSHIFT, "1000680000", 2),
    ("global.compatibility.openshift.adaptSecurityContext=force", "65532", 0),
    ("livenessProbe.enabled=false", "livenessProbe", 0),
    ("readinessProbe.periodSeconds=17", "periodSeconds: 17", 1),
    ("customStartupProbe.tcpSocket.port=peer", "/livez", 1),
    ("initContainers[0].name=mine,sidecars[0].name=mine2", "name: mine", 2),
    ("preUpgradeJob.enabled=false", "kind: Job", 0),
    ("exportToEtcd=true", "kind: StatefulSet", 0),
    ("exportToEtcd=true", "linkerd.io/inject: disabled", 3),
    ("exportToEtcd=true", 'sidecar.istio.io/inject: "false"', 3),
    ("archive.url=/a --kube-version=1.29.0-eks-1", 'nativeSidecar: "true"', 2),
    ("archive.url=/a --kube-version=1.29.0", 'proxy-enable-native-sidecar: "true"', 4),
    ("archive.url=/a --kube-version=1.28.9", "ative", 0),
    ("readReplicas=null", "lockstep-read", 0),
    ("readReplicas.replicaCount=0", "replicas: 0", 1),
    (READ, "name: ETCD_REPLICA\n", 1),
    (READ, 'replica-urls: "https://', 1),
    (READ, "direct_links", 1),
    (f"{READ},{SNAPSHOT}", "name: restore", 1),
    (f"{READ},adoptEtcdData=true", "ETCD_ADOPT_ETCD_DATA", 1),
    (f"{READ},{FORCE},updateStrategy.type=OnDelete", "ETCD_FORCE_NEW_CLUSTER", 1),
    (f"{READ},{FORCE}_BUMP_AMOUNT", "BUMP_AMOUNT", 1),
    (FORCE_READ, "name: ETCD_FORCE_NEW_CLUSTER\n", 1),
    (FORCE_READ, '{"type":"OnDelete"}', 1),
    (f"{FORCE_READ},readReplicas.forceNewClusterBumpAmount=1000000000", 'value: "1000000000"', 1),
    (f"{READ},podAntiAffinityPreset=hard", "requiredDuringScheduling", 1),
    (f"{READ},nodeSelector.pool=voters,readReplicas.nodeSelector.disk=fast", 'nodeSelector: {"disk":"fast"}', 1),
    (f"{READ},resources.requests.cpu=7", '"cpu":7', 2),
    (f"{READ},{RULES},networkPolicy.enabled=true", "[member, replica]", 3),
    (f"{READ},auth.client.secureTransport=true,auth.client.issuerRef.name=a", "- lockstep-read.store", 3),
    ("pdb.maxUnavailable=0", "maxUnavailable: 0", 1),
    (f"{FORCE},updateStrategy.type=OnDelete", "rollingUpdate", 0),
    (f"auth.rbac.create=true,auth.rbac.rootPassword=a,{PLAIN},adoptEtcdData=true", "ETCD_ADOPT_ETCD_DATA", 1),
]

# What parents such as APISIX and Milvus keep in the section of their etcd.
OF_PARENT = {"prefix": "/a", "own": 1, "image": {"repository": "milvusdb/etcd", "tag": "3.5"},
             "service": {"port": 2400}, "persistence": {"storageClass": None, "accessMode": "ReadWriteOnce"},
             "auth": {"tls": {"enabled": False}, "token": {"enabled": False}}}


def render(settings: str, chart: pathlib.Path = CHART, namespace: str = "store") -> str:
    words = f"--set={PEERS},auth.rbac.create=false,{settings}".split()
    return run("helm", "template", "lockstep", chart, "--namespace", namespace, *words)


def check() -> None:
    with tempfile.TemporaryDirectory() as folder:
        parent = pathlib.Path(folder)
        copy = shutil.copytree(CHART, parent / "charts/lockstep", symlinks=True)
        run("helm", "lint", "--strict", copy)
        for settings, why in REFUSED:
            refused(why, lambda settings=settings: render(settings, copy))
        for settings, text, count in RENDERED:
            assert render(settings, copy).count(text) == count, f"{settings} does not give {count} of {text}"
        assert render(GENERATED) == render(GENERATED)
        check_parent(parent)


def check_parent(parent: pathlib.Path) -> None:
    def write(path: str, text: str) -> None:
        (parent / path).parent.mkdir(parents=True, exist_ok=True)
        (parent / path).write_text(text)

    about, alias = {"apiVersion": "v2", "version": "1.0.0"}, {"name": "lockstep", "alias": "etcd", "version": "*"}
    write("Chart.yaml", json.dumps({**about, "name": "parent", "dependencies": [alias]}))
    write("values.yaml", json.dumps({"etcd": OF_PARENT}))
    write("templates/own.yaml", 'secret: {{ template "common.names.fullname" .Subcharts.etcd }}')
    rendering = render("", parent)
    for text in ["secret: lockstep-etcd", "name: client, port: 2400", '"localhost/lockstep:', "lockstep-etcd-secrets"]:
        assert text in rendering, f"the parent's rendering lacks {text}"
    refused("use archive.url", lambda: render("etcd.disasterRecovery.enabled=true", parent))
    write("charts/z/Chart.yaml", json.dumps({**about, "name": "z"}))
    write("charts/z/charts/common/Chart.yaml", json.dumps({**about, "name": "common"}))
    write("charts/z/charts/common/templates/_names.tpl", '{{ define "common.names.fullname" }}theirs{{ end }}')
    assert "secret: theirs" in render("", parent), "the chart displaces a template of another one"


if __name__ == "__main__":
    check()
    print("rendering: passed")
