"""Routine steps that must not cost the quorum."""

import threading
import time

import network
from commands import eventually, refused
from release import PLAIN, Release

HOLDS = "this member delays its stop"


def drain(release: Release) -> None:
    """All nodes are drained at once, as fast as the disruption budget allows."""
    with release.step("install", 3):
        release.apply(auth=PLAIN)
    release.write()
    with release.step("evict each pod", 3):
        for ordinal in range(3):
            eventually(lambda ordinal=ordinal: release.evict(ordinal), 120)
    with release.step("delete two pods at once", 3):
        release.kubectl("delete", "pod", "lockstep-0", "lockstep-2")


def pending(release: Release) -> None:
    """A drain and an upgrade while the pod that a rollout replaces last cannot start."""
    with release.step("install", 3):
        release.apply(auth=PLAIN)
    release.write()
    with release.step("drain and upgrade while pod 0 is down", 3):
        gate = release.kubelet.gates[release.namespace, "lockstep-0"] = threading.Event()
        release.kubectl("delete", "pod", "lockstep-0")
        refused("disruption budget", lambda: release.evict(1))
        last = release.pod(2)
        release.apply(autoCompactionRetention="2h")
        eventually(lambda: release.has_logged(2, HOLDS))
        time.sleep(70)  # beyond the member's patience with silent peers
        assert last.is_running
        gate.set()


def relay(release: Release) -> None:
    """A drain and an upgrade while the pod that a rollout replaces first relays between the two others."""
    with release.step("install", 3):
        release.apply(auth=PLAIN)
    release.lead(0)
    release.write()
    one, other, hub = map(release.pod, range(3))
    with release.step("drain and upgrade while pod 2 relays", 3), network.cut(one.sandbox, other.sandbox):
        release.kubectl("wait", "pdb/lockstep", "--for=condition=DisruptionAllowed=false", "--timeout=60s")
        refused("disruption budget", lambda: release.evict(2))
        release.apply(autoCompactionRetention="2h")
        eventually(lambda: release.has_logged(2, HOLDS))
        time.sleep(20)
        assert hub.is_running


def rendered(release: Release) -> None:
    """`helm template | kubectl apply`, which starts the job and ends the pods at the same moment."""
    for size, replicas in [(5, 2), (3, 1), (1, 0), (3, 0)]:
        with release.step(f"replicaCount={size}, {replicas} replicas", size, replicas=replicas):
            release.apply_rendering(replicaCount=size, readReplicas={"replicaCount": replicas}, auth=PLAIN)
        if not release.writer:
            release.write()
    release.has_claims(7)
