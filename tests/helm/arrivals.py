"""Data that is older than the release: of Bitnami's chart, of an earlier chart, or in a snapshot."""

import json
import pathlib
import shutil
import time

from commands import eventually, refused, run
from release import CHART, ORACLES, PLAIN, ROOT, Release

RELEASED = "89119daf"  # 0.7.0


def bitnami(release: Release) -> None:
    """The manual's steps from Bitnami's chart, and back. Both stop the cluster."""
    image = release.kubelet.add_image("etcd:3.5", ORACLES / "3.5.37/etcd")
    with release.step("install etcd", 3):
        release.helm("install", "lockstep", ROOT / "tests/helm/etcd", f"--set=image={image},password=old")
    # A new etcd cluster has version 3.0 until its leader has reached all members, and Lockstep would not keep that.
    # Both the line of a first version and that of an update end with it.
    eventually(lambda: release.has_logged(0, ':"3.5"}'))
    for line in ["user add root:old", "role add root", "user grant-role root root", "user add app:own", "role add app",
                 "role grant-permission app readwrite route", "user grant-role app app", "auth enable"]:
        release.pod(0).execute("lockstepctl", *line.split())
    release.client.password = "old"
    release.write()
    ids = dict.fromkeys(["runAsUser", "runAsGroup", "fsGroup"], 1001)
    release.values = {"nameOverride": "etcd", "fullnameOverride": "lockstep", "adoptEtcdData": True,
                      "auth": {"peer": {"secureTransport": False}, "rbac": {"create": True}}, "podSecurityContext": ids}
    refused("another chart's", release.apply)
    with release.step("take over", 3, is_outage=True):
        release.kubectl("delete", "statefulset", "lockstep", "--cascade=foreground")
        refused("would delete the root password", lambda: release.apply(auth=PLAIN))
        refused("finds no claim", lambda: release.apply(fullnameOverride="other", auth={}))
        right = release.values["auth"]
        release.apply(auth={"rbac": {"create": True}})  # with peer TLS, which the stored peer URLs lack
        for ordinal in range(3):
            eventually(lambda ordinal=ordinal: release.has_logged(ordinal, "lockstep has ended with 1"))
        release.apply(auth=right)
        release.kubectl("delete", "pods", "--all")
    assert release.pod(0).secret("lockstep") == {"etcd-root-password": "old"}
    as_app = ["lockstepctl", "--user=app:own", "--dial-timeout=30s", "--command-timeout=30s"]
    release.pod(0).execute(*as_app, "put", "route", "by Lockstep")
    with release.step("delete pod 1 with its volume, and add its member again", 3):
        [lost] = [it for it in release.client.members(release.pod(0).sandbox.address) if it["name"] == "lockstep-1"]
        release.lose_volume(1)
        for words in [["remove", f"{int(lost['ID']):x}"], ["add", "lockstep-1", "--peer-urls", *lost["peerURLs"]]]:
            eventually(lambda words=words: release.pod(0).execute("lockstepctl", "--user=root:old", "member", *words))
    with release.step("go back", 3, is_outage=True):
        release.apply("--wait", "--wait-for-jobs", exportToEtcd=True)
        release.helm("rollback", "lockstep", 1)
    assert release.pod(0).spec["containers"][0]["image"] == image
    assert "by Lockstep" in release.pod(0).execute(*as_app, "get", "route")


def released(release: Release) -> None:
    """A release of 0.7.0's chart and programs upgrades."""
    with release.step("install 0.7.0", 3):
        settings = "--set=auth.rbac.create=true"
        release.helm("install", "lockstep", released_chart(release), settings)
        release.client.password = release.root_password()
    release.write()
    with release.step("upgrade with --reuse-values", 3):
        release.helm("upgrade", "lockstep", CHART, "--reuse-values")
    assert not release.pod(0).spec["containers"][0]["image"].endswith(":0.7.0")
    with release.step("replicaCount=4, with the same values", 4):
        release.apply(settings, replicaCount=4)
    assert release.root_password() == release.client.password


def released_chart(release: Release) -> pathlib.Path:
    """Also adds the chart's image."""
    folder = release.kubelet.folder / f"chart-{release.namespace}"
    folder.mkdir()
    run("git", "-c", f"safe.directory={ROOT}", "-C", ROOT, "archive", "-o", folder / "dist.tar", RELEASED, "dist")
    run("tar", "-xf", folder / "dist.tar", "-C", folder)
    release.kubelet.add_image("lockstep:0.7.0", ORACLES / RELEASED / "lockstepd", ORACLES / RELEASED / "lockstepctl")
    return folder / "dist/helm/lockstep"


def snapshot(release: Release) -> None:
    """A start from a snapshot, beside a former replica. Neither a restart nor a lost volume restores it again."""
    with release.step("install one member and a replica", 1, replicas=1):
        release.apply(replicaCount=1, auth=PLAIN, readReplicas={"replicaCount": 1})
    release.write()
    time.sleep(2)
    release.stop_writing()
    release.pod(0).execute("lockstepctl", "snapshot", "save", "saved.db")
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backup"},
             "spec": {"accessModes": ["ReadOnlyMany"], "resources": {"requests": {"storage": "1Gi"}}}}
    release.kubectl("create", "-f-", stdin=json.dumps(claim))
    release.kubectl("wait", "pvc/backup", "--for=jsonpath={.status.phase}=Bound", "--timeout=60s")
    backup = release.pod(0).make_volume({"name": "backup", "persistentVolumeClaim": {"claimName": "backup"}})
    shutil.copyfile(f"{release.pod(0).volumes['data']}/saved.db", f"{backup}/saved.db")
    release.helm("uninstall", "lockstep", "--cascade=foreground", "--wait")
    release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/component=member")
    with release.step("start from the snapshot", 3):
        source = {"enabled": True, "existingClaim": "backup", "snapshotFilename": "saved.db"}
        release.apply(replicaCount=3, startFromSnapshot=source)
    release.write()
    with release.step("delete pod 2 with its volume", 3):
        release.lose_volume(2)
    with release.step("delete all pods, and the volume of pod 2", 3, is_outage=True):
        release.kubectl("delete", "pvc", "data-lockstep-2", "--wait=false")
        release.kubectl("delete", "pods", "--all")
    assert release.pod(2).log.read_text().count("restored snapshot") == 1
    with release.step("delete the former replica with its volume", 3, replicas=1):
        release.lose_volume("read-0")
