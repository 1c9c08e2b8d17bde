"""Read replicas."""

from commands import eventually, refused
from release import Release


def replicas(release: Release) -> None:
    """Replicas join under an existing certificate, serve, and leave. No member restarts."""
    with release.step("install", 3):
        release.apply(networkPolicy={"enabled": True})
    first = release.pod(0)
    release.write()
    with release.step("two replicas", 3, replicas=2):
        release.apply(readReplicas={"replicaCount": 2})
    eventually(lambda: check_selectors(release))
    endpoints = "--endpoints=lockstep-read:2379"
    eventually(lambda: first.execute("lockstepctl", endpoints, "put", "route", "by a replica"))
    assert "by a replica" in first.execute("lockstepctl", "get", "route")
    with release.step("delete replica 0 with its volume", 3, replicas=2):
        release.lose_volume("read-0")
    refused("etcd has no replicas", lambda: release.apply(exportToEtcd=True, readReplicas={}))
    with release.step("one replica less, and one member more", 4, replicas=1):
        release.apply(replicaCount=4, readReplicas={"replicaCount": 1})
    with release.step("the reverse, over the old claim", 3, replicas=2):
        release.apply(replicaCount=3, readReplicas={"replicaCount": 2})
    with release.step("roll back to none", 3):
        release.helm("rollback", "lockstep", 1)
    release.has_claims(6)
    assert release.pod(0) is first and first.restarts == 0
    release.stop_writing()
    release.helm("uninstall", "lockstep", "--cascade=foreground", "--wait")
    release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/component=member")
    refused("beside the claim data-lockstep-read-0", release.apply)


def check_selectors(release: Release) -> None:
    for service, pods in [("lockstep", range(3)), ("lockstep-read", ["read-0", "read-1"])]:
        assert set(release.addresses(service)) == {release.pod(it).sandbox.address for it in pods}, service
    assert release.kubectl("get", "pdb/lockstep", "-o=jsonpath={.status.expectedPods}") == "3"
