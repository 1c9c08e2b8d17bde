"""A cluster called lockstep in a namespace of its own: what an operator does with it, and what must hold meanwhile."""

import contextlib
import json
import os
import pathlib
import threading
import time
from collections.abc import Iterator

from client import Client, Writer
from commands import eventually, run
from control_plane import ControlPlane
from kubelet import Kubelet
from network import DOMAIN
from pod import Pod

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
CHART = ROOT / "dist/helm/lockstep"
ORACLES = pathlib.Path(os.environ.get("LOCKSTEP_ORACLES") or pathlib.Path.home() / ".cache/lockstep-oracles")
# Each pod of a rollout may wait twice for the DNS cache.
HEALTHY_SECONDS = 400
# An election, and a request that was sent to a member as it ended.
PAUSE_SECONDS = 5
# For scenarios that are not about certificates: handshakes take most of the CPU time of debug programs.
PLAIN = {"peer": {"secureTransport": False}}


def as_open(values: dict) -> str:
    """Most scenarios need no users, and have none unless their values say so."""
    return json.dumps({**values, "auth": {"rbac": {"create": False}, **values.get("auth", {})}})


class Release:
    def __init__(self, plane: ControlPlane, kubelet: Kubelet, namespace: str) -> None:
        self.plane, self.kubelet, self.namespace = plane, kubelet, namespace
        self.client = Client()
        self.values: dict = {}
        self.writer: Writer | None = None
        self.written: set[str] = set()
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})

    def kubectl(self, *words: object, stdin: str = "") -> str:
        return run("kubectl", "--namespace", self.namespace, *words, stdin=stdin)

    def helm(self, *words: object, stdin: str = "") -> str:
        return run("helm", "--namespace", self.namespace, *words, stdin=stdin)

    def apply(self, *flags: str, **values: object) -> None:
        """Installs or upgrades the chart, with these values and the earlier ones."""
        values = {**self.values, **values}
        self.helm("upgrade", "--install", "lockstep", CHART, "--values=-", *flags, stdin=as_open(values))
        self.values = values

    def apply_rendering(self, *flags: str, **values: object) -> None:
        objects = self.helm("template", "lockstep", CHART, "-f-", stdin=as_open(values))
        self.kubectl("apply", "-f-", *flags, stdin=objects)

    def root_password(self) -> str:
        template = '-o=go-template={{index .data "etcd-root-password" | base64decode}}'
        return self.kubectl("get", "secret", "lockstep", template)

    def pod(self, ordinal: int | str) -> Pod:
        return self.kubelet.pods_of(self.namespace)[f"lockstep-{ordinal}"]

    def servers(self, size: int, replicas: int) -> list[Pod]:
        ordinals = [*range(size), *(f"read-{it}" for it in range(replicas))]
        assert {f"lockstep-{it}" for it in ordinals} <= self.kubelet.pods_of(self.namespace).keys(), "pods are missing"
        return list(map(self.pod, ordinals))

    def addresses(self, service: str = "lockstep") -> list[str]:
        return self.kubelet.dns.names.get(f"{service}.{self.namespace}.svc.{DOMAIN}", [])

    def lose_volume(self, ordinal: int | str) -> None:
        self.kubectl("delete", "pvc", f"data-lockstep-{ordinal}", "--wait=false", "--ignore-not-found")
        self.kubectl("delete", "pod", f"lockstep-{ordinal}")

    def lose_everything(self) -> None:
        self.helm("uninstall", "lockstep", "--cascade=foreground", "--wait")
        self.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=lockstep")

    def evict(self, ordinal: int) -> None:
        """What `kubectl drain` does with a pod. The nodes themselves are shared with other scenarios."""
        pod = self.pod(ordinal)
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
        self.plane.call("POST", f"{pod.api}/pods/{pod.name}/eviction", eviction)
        assert pod.deleted.wait(30)

    def lead(self, ordinal: int) -> None:
        members = self.client.members(self.pod(0).sandbox.address)
        [target] = [int(member["ID"]) for member in members if member["name"] == f"lockstep-{ordinal}"]
        endpoints = ",".join(member["clientURLs"][0] for member in members)
        self.pod(0).execute("lockstepctl", f"--endpoints={endpoints}", "move-leader", f"{target:x}")

    def has_claims(self, count: int) -> None:
        claims = self.kubectl("get", "pvc", "-o=name").split()
        assert len(claims) == count, claims

    def has_logged(self, ordinal: int, text: str) -> None:
        log = self.kubelet.logs / f"{self.namespace}.lockstep-{ordinal}.log"
        assert text in log.read_text(), f"pod {ordinal} has not logged {text!r}"

    def write(self) -> None:
        self.writer = Writer(self.client, self.addresses)

    def stop_writing(self) -> None:
        if self.writer:
            self.writer.stop()
            self.written.update(self.writer.acknowledged)
            self.writer = None

    def remove(self) -> None:
        self.stop_writing()
        self.kubectl("delete", "statefulsets,cronjobs,jobs", "--all", "--wait=false")

    @contextlib.contextmanager
    def step(self, what: str, size: int, is_outage: bool = False, replicas: int = 0) -> Iterator[None]:
        """After the block, the cluster must become healthy with `size` members, and have every acknowledged write.
        Under a writer, it must keep its quorum all the time, unless the step is an outage."""
        began, ended, minorities = time.monotonic(), threading.Event(), []
        if self.writer:
            self.writer.take_longest_pause()
            threading.Thread(target=self.watch_quorum, args=(ended, minorities), daemon=True).start()
        try:
            yield
            eventually(lambda: self.check_health(size, replicas), HEALTHY_SECONDS)
            if is_outage and self.writer:
                time.sleep(PAUSE_SECONDS)  # the pause must not count for the next step
        finally:
            ended.set()
        took = time.monotonic() - began
        pause = self.writer.take_longest_pause() if self.writer else 0
        self.written.update(self.writer.acknowledged if self.writer else [])
        print(f"{self.namespace}: {what}: healthy after {took:.0f} s; longest pause {pause:.1f} s; "
              f"{len(self.written)} writes so far")
        for pod in self.servers(size, replicas):
            lost = self.written - self.client.keys(pod.sandbox.address)
            assert not lost, f"{pod.name} lacks {len(lost)} acknowledged writes"
        assert is_outage or not minorities, f"only a minority of the voters was running: {minorities[0]}"
        assert is_outage or pause <= PAUSE_SECONDS

    def check_health(self, size: int, replicas: int = 0) -> None:
        found = self.plane.call("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/lockstep")
        status = found["status"]
        assert status.get("observedGeneration") == found["metadata"]["generation"], status
        assert [status.get(key) for key in ["replicas", "readyReplicas", "updatedReplicas"]] == [size] * 3, status
        for pod in self.servers(size, replicas):
            assert pod.is_ready and not pod.deleted.is_set(), f"{pod.name} is not ready"
            members = self.client.members(pod.sandbox.address)
            voters = {member.get("name") for member in members if not member.get("isLearner")}
            assert len(members) == size + replicas and voters == {f"lockstep-{it}" for it in range(size)}, members

    def watch_quorum(self, ended: threading.Event, minorities: list[dict[str, bool]]) -> None:
        """Notes the moments at which no member that runs knows of a running majority of its voters."""
        while not ended.wait(0.5):
            pods, views = self.kubelet.pods_of(self.namespace), []
            for pod in [pod for pod in pods.values() if pod.is_ready]:
                with contextlib.suppress(AssertionError, OSError):
                    members = self.client.call(pod.sandbox.address, "cluster/member/list", {}, 1)["members"]
                    names = [it["peerURLs"][0].split("/")[2].split(".")[0] for it in members if not it.get("isLearner")]
                    views.append({name: name in pods and pods[name].is_running for name in names})
                    if 2 * sum(views[-1].values()) > len(names):
                        break
            else:
                minorities.extend(views)
