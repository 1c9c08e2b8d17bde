"""What operators do with the chart and the manifest. Each scenario has a namespace of its own name."""

import pathlib
import ssl
import time
from collections.abc import Callable

import bucket
import rendering
from arrivals import bitnami, released, snapshot
from client import Client
from commands import eventually, refused, run
from control_plane import ZONES
from generated import defaults, generated
from quorum import drain, pending, relay, rendered
from release import ORACLES, PLAIN, ROOT, Release
from replicas import replicas

NEW_CERTIFICATE = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


def volumes(release: Release) -> None:
    """The defaults, the loss of each volume, and an upgrade."""
    with release.step("install", 3):
        release.apply()
    zones = {ZONES[release.pod(ordinal).spec["nodeName"]] for ordinal in range(3)}
    assert len(zones) == 3, zones
    certificate = release.pod(0).secret("lockstep-peer-tls")
    release.write()
    for ordinal in range(3):
        with release.step(f"delete pod {ordinal} with its volume", 3):
            release.lose_volume(ordinal)
    former = release.pod(0)
    with release.step("upgrade", 3):
        release.apply(autoCompactionRetention="2h")
    assert release.pod(0) is not former and release.pod(0).secret("lockstep-peer-tls") == certificate
    refused("cannot become", lambda: release.apply(auth=PLAIN))


def scaling(release: Release) -> None:
    """Members come and go, their claims stay, and the first one never restarts."""
    with release.step("install", 3):
        release.apply(auth=PLAIN)
    first = release.pod(0)
    release.write()
    for size in [5, 3, 1, 3]:
        with release.step(f"replicaCount={size}", size):
            release.apply(replicaCount=size)
        release.has_claims(5)
        release.lead(size - 1)  # the next scale-down has to remove a leader
    assert release.pod(0) is first and first.restarts == 0


def rollback(release: Release) -> None:
    """A rollback leaves claims of removed members, and `kubectl scale` to 0 deletes no data."""
    with release.step("install", 3):
        release.apply("--wait", auth=PLAIN)
    release.write()
    with release.step("replicaCount=5, with an upgrade", 5):
        release.apply(replicaCount=5, autoCompactionRetention="2h")
    with release.step("roll back", 3):
        release.helm("rollback", "lockstep", 1)
    with release.step("replicaCount=5 over the old claims", 5):
        release.apply(replicaCount=5, autoCompactionRetention="1h")
    with release.step("replicaCount=3, with --wait", 3):
        release.apply("--wait", replicaCount=3)
    release.stop_writing()
    with release.step("scale to 0 and back", 3):
        release.kubectl("scale", "statefulset/lockstep", "--replicas=0")
        release.kubectl("wait", "--for=delete", "pods", "--selector=app.kubernetes.io/component=member",
                        "--timeout=120s")
        release.kubectl("scale", "statefulset/lockstep", "--replicas=3")
    with release.step("uninstall, and install over the volumes", 3):
        release.helm("uninstall", "lockstep", "--cascade=foreground", "--wait")
        release.apply()


def secured(release: Release) -> None:
    """Certificates from secrets, and a generated password. The hook needs both."""
    folder = release.kubelet.folder / "pki"
    ca, pods = make_ca(folder), f"*.lockstep-headless.{release.namespace}.svc.cluster.local"
    each_pod = [pods.replace("*", f"lockstep-{ordinal}") for ordinal in range(4)]
    for name, hosts in [("peers", [pods]), ("clients", ["lockstep", *each_pod])]:
        make_secret(release, ca, name, hosts)
    release.client.tls = ssl.create_default_context(cafile=ca)
    release.client.tls.load_cert_chain(*issue(folder, "writer", ["writer"]))
    client = {"secureTransport": True, "enableAuthentication": True, "existingSecret": "clients"}
    with release.step("install", 3):
        release.apply(auth={"peer": {"existingSecret": "peers"}, "client": client, "rbac": {"create": True}},
                      networkPolicy={"enabled": True})
        release.client.password = release.root_password()
    anonymous = Client(release.client.tls)
    refused("kv/range", lambda: anonymous.keys(release.pod(0).sandbox.address))
    release.write()
    with release.step("delete pod 0 with its volume", 3):
        release.lose_volume(0)
    for size in [4, 3]:
        with release.step(f"replicaCount={size}", size):
            release.apply(replicaCount=size)


def archive(release: Release) -> None:
    """An encrypted archive in a bucket: the drill, and the loss of one volume and of all."""
    folder = release.kubelet.folder
    key = folder / "archive-key.txt"
    run(ORACLES / "age-1.3.2/age-keygen", "-o", key)
    release.kubectl("create", "secret", "generic", "archive-key", f"--from-file=identity={key}")
    recipient = key.read_text().split("public key: ")[1].split()[0]
    with bucket.serve(ORACLES / "seaweedfs-4.18/bin/weed", folder / "bucket", release.kubelet.logs) as variables:
        literals = [f"--from-literal={name}={value}" for name, value in variables.items()]
        release.kubectl("create", "secret", "generic", "bucket", *literals)
        use_archive(release, {"url": "s3://backups/a", "existingSecret": "bucket", "recipients": [recipient],
                              "identitySecret": "archive-key"})


def use_archive(release: Release, settings: dict) -> None:
    with release.step("install", 3):
        auth = {"peer": peer_secret(release), "rbac": {"create": True, "rootPassword": "secret"}}
        release.apply(archive=settings, auth=auth)
        release.client.password = "secret"
    release.write()
    with release.step("drill", 3):
        drill(release, "first")
    with release.step("delete pod 1 with its volume", 3):
        release.lose_volume(1)
    release.stop_writing()
    time.sleep(2)  # the last upload
    with release.step("lose all volumes, and restore the waiting pods", 3):
        release.lose_everything()
        release.apply()
        for ordinal in range(3):
            eventually(lambda ordinal=ordinal: release.has_logged(ordinal, "has a cluster's data: restore it"), 120)
        assert not release.addresses()
        release.apply(startFromArchive={"enabled": True})
    release.write()
    with release.step("delete pod 2 of the restored cluster with its volume", 3):
        release.lose_volume(2)
    with release.step("replicaCount=4", 4):
        release.apply(replicaCount=4)
    with release.step("drill", 4):
        drill(release, "second")


def manifest(release: Release) -> None:
    """The plain manifest, as docs/operating/containers.md uses it."""
    with release.step("apply", 3):
        release.kubectl("apply", "-f", ROOT / "dist/kubernetes/lockstep.yaml")
    release.write()
    with release.step("scale to 5", 5):
        release.kubectl("scale", "statefulset/lockstep", "--replicas=5")
    for ordinal in [0, 4]:
        with release.step(f"delete pod {ordinal} with its volume", 5):
            release.lose_volume(ordinal)
    with release.step("scale to 3", 3):
        urls = [f"http://lockstep-{ordinal}.lockstep-members:2380" for ordinal in range(3)]
        release.pod(0).execute("lockstepctl", "member", "retain", "--yes", *urls)
        release.kubectl("scale", "statefulset/lockstep", "--replicas=3")
    with release.step("scale to 4, over the old claim", 4):
        release.kubectl("scale", "statefulset/lockstep", "--replicas=4")

    other = Release(release.plane, release.kubelet, "other")
    with other.step("apply today's in another namespace", 3):
        other.kubectl("apply", "-f", ROOT / "dist/kubernetes/lockstep.yaml")
    endpoints = f"--endpoints=lockstep.{release.namespace}:2379"
    eventually(lambda: other.pod(0).execute("lockstepctl", endpoints, "endpoint", "health", "--cluster"), 10)
    other.remove()


def values(release: Release) -> None:
    """The cases of rendering.py, and values whose objects the API server only checks."""
    rendering.check()
    for settings in [
        "podAntiAffinityPreset=hard,nodeSelector.a=b,tolerations[0].operator=Exists,commonLabels.a=b,podLabels.c=d",
        "image.pullSecrets={a},persistence.storageClass=-,serviceAccount.create=false,pdb.create=false",
        "archive.url=s3://a/b,archive.existingSecret=a,startFromArchive.enabled=true,persistence.enabled=false",
        "extraEnvVars[0].name=ETCD_LOG_LEVEL,extraEnvVars[0].value=warn,networkPolicy.enabled=true",
        "archive.url=/a,extraVolumes[0].name=a,extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a",
        f"fullnameOverride={'a' * 60},archive.url=/a,{rendering.GENERATED},{rendering.READ}",
        f"{rendering.SNAPSHOT},extraEnvVarsCM=a,extraEnvVarsSecret=b,pdb.minAvailable=51%,updateStrategy.type=OnDelete",
        "global.compatibility.openshift.adaptSecurityContext=force,customLivenessProbe.tcpSocket.port=peer",
    ]:
        objects = rendering.render(settings, namespace=release.namespace)
        release.kubectl("create", "--dry-run=server", "--warnings-as-errors", "-f-", stdin=objects)


def ephemeral(release: Release) -> None:
    """Without volumes and peer certificates, each restart is a rejoin."""
    with release.step("install", 3):
        release.apply(persistence={"enabled": False}, auth=PLAIN)
    release.write()
    with release.step("upgrade", 3):
        release.apply(autoCompactionRetention="2h")


def majority(release: Release) -> None:
    """Two empty members of three start no cluster. They join the third one after its recovery."""
    with release.step("install", 3):
        release.apply(auth=PLAIN)
    release.write()
    time.sleep(2)
    release.stop_writing()
    with release.step("lose two volumes, and recover", 3):
        release.kubectl("delete", "pvc", "data-lockstep-1", "data-lockstep-2", "--wait=false")
        release.kubectl("delete", "pod", "lockstep-1", "lockstep-2", "--now")  # else one would wait for the other
        for ordinal in [1, 2]:
            eventually(lambda ordinal=ordinal: release.has_logged(ordinal, "its cluster has no quorum"), 120)
        release.pod(0).execute("lockstepctl", "cluster", "recover", "--yes")


def survivor(release: Release) -> None:
    """Only the last volume is left, and nobody can log in for `cluster recover`."""
    with release.step("install", 3):
        release.apply(auth={"peer": peer_secret(release), "rbac": {"create": True}})
        release.client.password = release.root_password()
    release.write()
    time.sleep(5)
    release.stop_writing()
    release.helm("uninstall", "lockstep", "--cascade=foreground", "--wait")
    release.kubectl("delete", "pvc", "data-lockstep-0", "data-lockstep-1")
    refused("beside the claim data-lockstep-2", lambda: release.apply(replicaCount=1))
    with release.step("force a new cluster", 3):
        release.apply()
        eventually(lambda: release.has_logged(0, "its cluster has no quorum"), 120)
        force = {"name": "ETCD_FORCE_NEW_CLUSTER", "value": "true"}
        release.apply(updateStrategy={"type": "OnDelete"}, extraEnvVars=[force])
        release.kubectl("delete", "pod", "lockstep-2")
        release.kubectl("wait", "statefulset/lockstep", "--for=jsonpath={.status.readyReplicas}=3", "--timeout=240s")
        release.apply(updateStrategy={}, extraEnvVars=[])


def drill(release: Release, name: str) -> None:
    release.kubectl("create", "job", name, "--from=cronjob/lockstep-drill")
    release.kubectl("wait", f"job/{name}", "--for=condition=Complete", "--timeout=60s")


def peer_secret(release: Release) -> dict:
    """Values for `auth.peer`, with a key that is faster than the chart's."""
    ca = make_ca(release.kubelet.folder / f"pki-{release.namespace}")
    make_secret(release, ca, "peers", [f"*.lockstep-headless.{release.namespace}.svc.cluster.local"])
    return {"existingSecret": "peers"}


def make_secret(release: Release, ca: pathlib.Path, name: str, hosts: list[str]) -> None:
    cert, key = issue(ca.parent, name, hosts)
    release.kubectl("create", "secret", "generic", name, f"--from-file=ca.crt={ca}", f"--from-file=tls.crt={cert}",
                    f"--from-file=tls.key={key}")


def make_ca(folder: pathlib.Path) -> pathlib.Path:
    folder.mkdir()
    run(*NEW_CERTIFICATE, "-subj", "/CN=ca", "-addext", "keyUsage=keyCertSign", "-out", folder / "ca.crt", "-keyout",
        folder / "ca.key")
    return folder / "ca.crt"


def issue(folder: pathlib.Path, name: str, hosts: list[str]) -> tuple[pathlib.Path, pathlib.Path]:
    """The certificate has no common name, which would be taken for a user."""
    cert, key = folder / f"{name}.crt", folder / f"{name}.key"
    run(*NEW_CERTIFICATE, "-subj", f"/O={name}", "-CA", folder / "ca.crt", "-CAkey", folder / "ca.key", "-out", cert,
        "-keyout", key, "-addext", "basicConstraints=CA:false", "-addext", "extendedKeyUsage=serverAuth,clientAuth",
        "-addext", "subjectAltName=" + ",".join(f"DNS:{host}" for host in hosts))
    return cert, key


# The longest first.
SCENARIOS: dict[str, Callable[[Release], None]] = {
    it.__name__: it for it in [rollback, archive, manifest, volumes, pending, bitnami, drain, relay, released, rendered,
                               replicas, scaling, survivor, snapshot, secured, ephemeral, generated, majority,
                               defaults, values]
}
