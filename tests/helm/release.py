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
HEALTHY_SECONDS = 60
# An election, and a request that was sent to a member as it ended.
PAUSE_SECONDS = 5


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
        self.helm("upgrade", "--install", "lockstep", CHART, "--values=-", *flags, stdin=json.dumps(values))
        self.values = values

    def pod(self, ordinal: int) -> Pod:
        return self.kubelet.pods_of(self.namespace)[f"lockstep-{ordinal}"]

    def addresses(self) -> list[str]:
        return self.kubelet.dns.names.get(f"lockstep.{self.namespace}.svc.{DOMAIN}", [])

    def lose_volume(self, ordinal: int) -> None:
        self.kubectl("delete", "pvc", f"data-lockstep-{ordinal}", "--wait=false", "--ignore-not-found")
        self.kubectl("delete", "pod", f"lockstep-{ordinal}")

    def write(self) -> None:
        self.writer = Writer(self.client, self.addresses)

    def stop_writing(self) -> None:
        if self.writer:
            self.writer.stop()
            self.written.update(self.writer.acknowledged)
            self.writer = None

    def remove(self) -> None:
        self.stop_writing()
        self.kubectl("delete", "statefulsets,cronjobs,jobs", "--all", "--cascade=foreground")

    @contextlib.contextmanager
    def step(self, what: str, size: int) -> Iterator[None]:
        """After the block, the cluster must become healthy with `size` members, and have every acknowledged write.
        Under a writer, it must keep its quorum all the time."""
        began, ended, minorities = time.monotonic(), threading.Event(), []
        if self.writer:
            self.writer.take_longest_pause()
            threading.Thread(target=self.watch_quorum, args=(ended, minorities), daemon=True).start()
        try:
            yield
            eventually(lambda: self.check_health(size), 2 * HEALTHY_SECONDS)
        finally:
            ended.set()
        took = time.monotonic() - began
        pause = self.writer.take_longest_pause() if self.writer else 0
        self.written.update(self.writer.acknowledged if self.writer else [])
        print(f"  {what}: healthy after {took:.0f} s; longest pause {pause:.1f} s; {len(self.written)} writes so far")
        for ordinal in range(size):
            lost = self.written - self.client.keys(self.pod(ordinal).sandbox.address)
            assert not lost, f"member {ordinal} lacks {len(lost)} acknowledged writes"
        assert not minorities, f"only a minority of the voters was running: {minorities[0]}"
        assert took <= HEALTHY_SECONDS and pause <= PAUSE_SECONDS

    def check_health(self, size: int) -> None:
        found = self.plane.call("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/lockstep")
        status = found["status"]
        assert status.get("observedGeneration") == found["metadata"]["generation"], status
        assert [status.get(key) for key in ["replicas", "readyReplicas", "updatedReplicas"]] == [size] * 3, status
        for pod in map(self.pod, range(size)):
            assert pod.is_ready and not pod.deleted.is_set(), f"{pod.name} is not ready"
            members = self.client.members(pod.sandbox.address)
            voters = {member.get("name") for member in members if not member.get("isLearner")}
            assert len(members) == size and voters == {f"lockstep-{it}" for it in range(size)}, members

    def watch_quorum(self, ended: threading.Event, minorities: list[dict[str, bool]]) -> None:
        """Notes the moments at which no member that runs knows of a running majority of its voters."""
        while not ended.wait(0.25):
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
