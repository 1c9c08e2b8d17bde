"""Stands in for the kubelets of all nodes, a provisioner of volumes, and the cluster's DNS."""

import pathlib
import tempfile
import threading
import time
import traceback
from collections.abc import Callable

from commands import eventually
from control_plane import ControlPlane
from network import Dns
from pod import Pod
from runtime import Image

POLL_SECONDS = 1


class Kubelet:
    def __init__(self, plane: ControlPlane, images: dict[str, Image], folder: pathlib.Path, logs: pathlib.Path) -> None:
        folder.mkdir()
        self.plane, self.images, self.folder, self.logs = plane, images, folder, logs
        self.dns = Dns()
        # By UID, also those that are gone.
        self.pods: dict[str, Pod] = {}
        # By namespace and name: such a pod does not start before its gate is set.
        self.gates: dict[tuple[str, str], threading.Event] = {}
        # Failures of the stand-ins themselves.
        self.errors: list[str] = []
        self.spawn(self.watch)

    def pods_of(self, namespace: str) -> dict[str, Pod]:
        """The newest pod of each name."""
        return {pod.name: pod for pod in list(self.pods.values()) if pod.namespace == namespace}

    def add_image(self, name: str, *programs: pathlib.Path) -> str:
        """An image with these programs in the place of today's. Returns its tag."""
        tag = f"localhost/{name}"
        root = pathlib.Path(tempfile.mkdtemp(dir=self.folder)) / "root"  # scenarios may add the same image
        self.images[tag] = next(iter(self.images.values())).with_programs(programs, root)
        return tag

    def spawn(self, work: Callable[[], None]) -> None:
        def guarded() -> None:
            try:
                work()
            except Exception:
                self.errors.append(traceback.format_exc())
                raise

        threading.Thread(target=guarded, daemon=True).start()

    def watch(self) -> None:
        while True:
            for claim in self.items("/api/v1/persistentvolumeclaims"):
                self.provision(claim)
            self.follow(self.items("/api/v1/pods"))
            self.dns.update(self.items("/apis/discovery.k8s.io/v1/endpointslices"))
            time.sleep(POLL_SECONDS)

    def items(self, path: str) -> list[dict]:
        """All scenarios depend on the watch, so it outlasts an API server that is busy."""
        return eventually(lambda: self.plane.call("GET", path))["items"]

    def provision(self, claim: dict) -> None:
        metadata, spec = claim["metadata"], claim["spec"]
        path = self.folder / f"pvc-{metadata['uid']}"
        if path.exists() or spec.get("storageClassName"):
            return
        path.mkdir()
        self.plane.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": path.name}, "spec": {
            "capacity": spec["resources"]["requests"], "accessModes": spec["accessModes"],
            "hostPath": {"path": str(path)}, "claimRef": {key: metadata[key] for key in ["namespace", "name", "uid"]},
        }})

    def follow(self, pods: list[dict]) -> None:
        for pod in pods:
            uid = pod["metadata"]["uid"]
            gate = self.gates.get((pod["metadata"]["namespace"], pod["metadata"]["name"]))
            may_start = not gate or gate.is_set() or "deletionTimestamp" in pod["metadata"]
            if uid not in self.pods and "nodeName" in pod["spec"] and may_start:
                self.pods[uid] = Pod(self.plane, pod, self.images, self.folder / uid, self.logs)
                self.spawn(self.pods[uid].run)
            if uid in self.pods:
                self.pods[uid].metadata = pod["metadata"]
        wanted = {pod["metadata"]["uid"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}
        for uid in self.pods.keys() - wanted:
            self.pods[uid].deleted.set()
