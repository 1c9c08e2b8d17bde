"""Stands in for the kubelets of all nodes, a provisioner of volumes, and the cluster's DNS."""

import pathlib
import threading
import time
import traceback
from collections.abc import Callable

from control_plane import ControlPlane
from network import Dns
from pod import Pod
from runtime import Image

POLL_SECONDS = 0.4


class Kubelet:
    def __init__(self, plane: ControlPlane, images: dict[str, Image], folder: pathlib.Path, logs: pathlib.Path) -> None:
        folder.mkdir()
        self.plane, self.images, self.folder, self.logs = plane, images, folder, logs
        self.dns = Dns()
        # By UID, also those that are gone.
        self.pods: dict[str, Pod] = {}
        # Failures of the stand-ins themselves.
        self.errors: list[str] = []
        self.spawn(self.watch)

    def pods_of(self, namespace: str) -> dict[str, Pod]:
        """The newest pod of each name."""
        return {pod.name: pod for pod in list(self.pods.values()) if pod.namespace == namespace}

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
            for claim in self.plane.call("GET", "/api/v1/persistentvolumeclaims")["items"]:
                self.provision(claim)
            self.follow(self.plane.call("GET", "/api/v1/pods")["items"])
            self.dns.update(self.plane.call("GET", "/apis/discovery.k8s.io/v1/endpointslices")["items"])
            time.sleep(POLL_SECONDS)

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
            if uid not in self.pods and "nodeName" in pod["spec"]:
                self.pods[uid] = Pod(self.plane, pod, self.images, self.folder / uid, self.logs)
                self.spawn(self.pods[uid].run)
        wanted = {pod["metadata"]["uid"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}
        for uid in self.pods.keys() - wanted:
            self.pods[uid].deleted.set()
