"""What operators do with the chart and the manifest. Each scenario has a namespace of its own name."""

import pathlib
import ssl
import time
from collections.abc import Callable

import bucket
from client import Client
from commands import eventually, refused, run
from control_plane import ZONES
from release import CHART, ORACLES, ROOT, Release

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
    refused("cannot become", lambda: release.apply(auth={"peer": {"secureTransport": False}}))


def scaling(release: Release) -> None:
    """Members come and go, and the one that stays never restarts."""
    with release.step("install", 3):
        release.apply()
    first = release.pod(0)
    release.write()
    for size in [5, 3, 1, 3]:
        with release.step(f"replicaCount={size}", size):
            release.apply(replicaCount=size)
        eventually(lambda size=size: has_claims(release, size), 10)
        lead(release, size - 1)
    assert release.pod(0) is first and first.restarts == 0


def rollback(release: Release) -> None:
    """A rollback leaves claims of removed members, and `kubectl scale` to 0 deletes no data."""
    with release.step("install", 3):
        release.apply("--wait")
    release.write()
    with release.step("replicaCount=5, with an upgrade", 5):
        release.apply("--wait", replicaCount=5, autoCompactionRetention="2h")
    with release.step("roll back", 3):
        release.helm("rollback", "lockstep", 1)
    with release.step("replicaCount=5 over the old claims", 5):
        release.apply(replicaCount=5, autoCompactionRetention="1h")
    with release.step("replicaCount=3, with --wait", 3):
        release.apply("--wait", replicaCount=3)
    release.stop_writing()
    with release.step("scale to 0 and back", 3):
        release.kubectl("scale", "statefulset/lockstep", "--replicas=0")
        release.kubectl("wait", "--for=delete", "pods", "--selector=app.kubernetes.io/component=member")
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
        cert, key = issue(folder, name, hosts)
        release.kubectl("create", "secret", "generic", name, f"--from-file=ca.crt={ca}", f"--from-file=tls.crt={cert}",
                        f"--from-file=tls.key={key}")
    release.client.tls = ssl.create_default_context(cafile=ca)
    release.client.tls.load_cert_chain(*issue(folder, "writer", ["writer"]))
    client = {"secureTransport": True, "enableAuthentication": True, "existingSecret": "clients"}
    with release.step("install", 3):
        release.apply(auth={"peer": {"existingSecret": "peers"}, "client": client, "rbac": {"create": True}},
                      networkPolicy={"enabled": True})
        template = '-o=go-template={{index .data "etcd-root-password" | base64decode}}'
        release.client.password = release.kubectl("get", "secret", "lockstep", template)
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
        release.apply(archive=settings, auth={"rbac": {"create": True, "rootPassword": "secret"}})
        release.client.password = "secret"
    release.write()
    with release.step("drill", 3):
        drill(release, "first")
    with release.step("enable startFromArchive", 3):
        release.apply(startFromArchive={"enabled": True})
    with release.step("delete pod 1 with its volume", 3):
        release.lose_volume(1)
    release.stop_writing()
    time.sleep(2)  # the last upload
    with release.step("lose all volumes, and install again", 3):
        release.helm("uninstall", "lockstep", "--cascade=foreground", "--wait")
        release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=lockstep")
        release.apply()
    release.write()
    with release.step("delete pod 2 of the restored cluster with its volume", 3):
        release.lose_volume(2)
    with release.step("replicaCount=4", 4):
        release.apply(replicaCount=4)
    with release.step("drill", 4):
        drill(release, "second")


def manifest(release: Release) -> None:
    """The plain manifest over the released one, as docs/operating/containers.md uses it."""
    with release.step("apply the manifest of 0.3.0", 3):
        release.kubectl("apply", "-f", pathlib.Path(__file__).with_name("manifest-0.3.0.yaml"))
    release.write()
    with release.step("apply today's", 3):
        release.kubectl("apply", "-f", ROOT / "dist/kubernetes/lockstep.yaml")
    with release.step("scale to 5", 5):
        release.kubectl("scale", "statefulset/lockstep", "--replicas=5")
    for ordinal in [0, 4]:
        with release.step(f"delete pod {ordinal} with its volume", 5):
            release.lose_volume(ordinal)
    with release.step("scale to 3", 3):
        urls = [f"http://lockstep-{ordinal}.lockstep-members:2380" for ordinal in range(3)]
        release.pod(0).execute("lockstepctl", "member", "retain", "--yes", *urls)
        release.kubectl("scale", "statefulset/lockstep", "--replicas=3")
        release.kubectl("delete", "pvc", "data-lockstep-3", "data-lockstep-4")

    other = Release(release.plane, release.kubelet, "other")
    with other.step("apply today's in another namespace", 3):
        other.kubectl("apply", "-f", ROOT / "dist/kubernetes/lockstep.yaml")
    endpoints = f"--endpoints=lockstep.{release.namespace}:2379"
    eventually(lambda: other.pod(0).execute("lockstepctl", endpoints, "endpoint", "health", "--cluster"), 10)
    other.remove()


def values(release: Release) -> None:
    """Values that are refused, and those whose objects need other operators: these are only rendered."""
    def render(settings: str) -> str:
        return release.helm("template", "lockstep", CHART, "--no-hooks", f"--set={settings}")

    release.helm("lint", "--strict", CHART)
    for settings, why in [
        ("replicaCount=0", "replicaCount"),
        ("replicas=3", "replicas"),
        ("archive.interval=5", "interval"),
        ("auth.client.secureTransport=true", "needs a certificate"),
        ("auth.client.existingSecret=a", "but no TLS"),
        ("auth.peer.existingSecret=a,auth.peer.issuerRef.name=b", "set one of them"),
        ("auth.rbac.rootPassword=a", "authentication is off"),
        ("auth.rbac.create=true,auth.peer.secureTransport=false", "with users"),
        ("startFromArchive.enabled=true", "needs archive.url"),
        ("archive.url=/a,archive.recipients={age1a}", "private key"),
    ]:
        refused(why, lambda settings=settings: render(settings))
    for settings, wanted in [
        ("metrics.podMonitor.enabled=true", f"replacement: lockstep/{release.namespace}/lockstep"),
        ("replicaCount=1", '{path: "/readyz?exclude=store_intact",'),
        ("replicaCount=2", "{path: /readyz,"),
        ("metrics.prometheusRule.enabled=true", "alert: NoLeader"),
        ("auth.peer.issuerRef.name=a", "secretName: lockstep-peer-tls\n  issuerRef"),
        ("auth.client.secureTransport=true,auth.client.issuerRef.name=a", "- lockstep-8.lockstep-headless"),
        ("autoCompactionMode=revision,autoCompactionRetention=10000000", 'value: "10000000"'),
    ]:
        assert wanted in render(settings), f"{settings} does not give {wanted}"
    for settings in [
        "podAntiAffinityPreset=hard,nodeSelector.a=b,tolerations[0].operator=Exists,commonLabels.a=b,podLabels.c=d",
        "image.pullSecrets={a},persistence.storageClass=-,serviceAccount.create=false,pdb.create=false",
        "archive.url=s3://a/b,archive.existingSecret=a,startFromArchive.enabled=true,persistence.enabled=false",
        "extraEnvVars[0].name=ETCD_LOG_LEVEL,extraEnvVars[0].value=warn,networkPolicy.enabled=true",
        "archive.url=/a,extraVolumes[0].name=a,extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a",
        f"fullnameOverride={'a' * 60},archive.url=/a",
    ]:
        release.kubectl("create", "--dry-run=server", "--warnings-as-errors", "-f-", stdin=render(settings))


def ephemeral(release: Release) -> None:
    """Without volumes and peer certificates, each restart is a rejoin."""
    with release.step("install", 3):
        release.apply(persistence={"enabled": False}, auth={"peer": {"secureTransport": False}})
    release.write()
    with release.step("upgrade", 3):
        release.apply(autoCompactionRetention="2h")


def majority(release: Release) -> None:
    """Two empty members of three start no cluster. They join the third one after its recovery."""
    with release.step("install", 3):
        release.apply()
    release.write()
    time.sleep(2)
    release.stop_writing()
    with release.step("lose two volumes, and recover", 3):
        release.kubectl("delete", "pvc", "data-lockstep-1", "data-lockstep-2", "--wait=false")
        release.kubectl("delete", "pod", "lockstep-1", "lockstep-2")
        for ordinal in [1, 2]:
            eventually(lambda ordinal=ordinal: has_logged(release, ordinal, "its cluster has no quorum"))
        release.pod(0).execute("lockstepctl", "cluster", "recover", "--yes")


def has_claims(release: Release, count: int) -> None:
    claims = release.kubectl("get", "pvc", "-o=name").split()
    assert len(claims) == count, claims


def has_logged(release: Release, ordinal: int, text: str) -> None:
    assert text in release.pod(ordinal).log.read_text(), f"pod {ordinal} has not logged {text!r}"


def lead(release: Release, ordinal: int) -> None:
    """Makes this member the leader, so that the next scale-down has to remove a leader."""
    members = release.client.members(release.pod(0).sandbox.address)
    [target] = [int(member["ID"]) for member in members if member["name"] == f"lockstep-{ordinal}"]
    endpoints = ",".join(member["clientURLs"][0] for member in members)
    release.pod(0).execute("lockstepctl", f"--endpoints={endpoints}", "move-leader", f"{target:x}")


def drill(release: Release, name: str) -> None:
    release.kubectl("create", "job", name, "--from=cronjob/lockstep-drill")
    release.kubectl("wait", f"job/{name}", "--for=condition=Complete", "--timeout=60s")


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


SCENARIOS: dict[str, Callable[[Release], None]] = {
    it.__name__: it for it in [values, volumes, scaling, rollback, ephemeral, majority, secured, archive, manifest]
}
