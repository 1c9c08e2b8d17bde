"""Imitates the kubelets of three nodes. No container runs: a bound pod is reported as ready at once, or as succeeded
if its command is `true`, and a deleted pod is removed at once."""

import contextlib
import datetime
import ipaddress
import itertools
import threading

from api import Api, ApiError, collection

NAMES = ["node-0", "node-1", "node-2"]
LEASES = collection("coordination.k8s.io/v1", "leases", "kube-node-lease")
CAPACITY = {"cpu": "64", "memory": "256Gi", "ephemeral-storage": "1Ti", "pods": "1000"}
RENEW_SECONDS = 10


class Nodes:
    def __init__(self, api: Api) -> None:
        self.api = api
        self.ended = threading.Event()
        self.pod_addresses = itertools.cycle(map(str, ipaddress.ip_network("10.244.0.0/18").hosts()))
        for name in NAMES:
            labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}
            api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}})
            api("POST", LEASES, {"metadata": {"name": name}, "spec": {"holderIdentity": name}})
        for step, pause_seconds in [(self.renew, RENEW_SECONDS), (self.follow_pods, 0.5)]:
            threading.Thread(target=self.repeat, args=[step, pause_seconds], daemon=True).start()

    def repeat(self, step, pause_seconds: float) -> None:
        while not self.ended.is_set():
            # Like a kubelet, this outlasts a failure of the control plane.
            with contextlib.suppress(ApiError):
                step()
            self.ended.wait(pause_seconds)

    def renew(self) -> None:
        for name in NAMES:
            self.api("PATCH", f"{LEASES}/{name}", {"spec": {"renewTime": now("microseconds")}})
            if not is_ready(self.api("GET", f"/api/v1/nodes/{name}")):
                status = {"capacity": CAPACITY, "allocatable": CAPACITY, "conditions": conditions(Ready=True)}
                self.api("PATCH", f"/api/v1/nodes/{name}/status", {"status": status})

    def follow_pods(self) -> None:
        for event in self.api.watch("/api/v1/pods"):
            if self.ended.is_set():
                return
            if event["type"] in ["ADDED", "MODIFIED"] and event["object"]["spec"].get("nodeName") in NAMES:
                try:
                    self.advance(event["object"])
                except ApiError as error:
                    # A pod that has changed or gone has a later event. Other failures need a new watch.
                    if error.status not in [404, 409]:
                        raise

    def advance(self, pod: dict) -> None:
        metadata = pod["metadata"]
        path = f"{collection('v1', 'pods', metadata['namespace'])}/{metadata['name']}"
        if metadata.get("deletionGracePeriodSeconds"):
            self.api("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}})
        elif pod["status"]["phase"] in ["Pending", "Running"] and not is_ready(pod):
            self.api("PATCH", f"{path}/status",
                     {"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": self.started(pod)})

    def started(self, pod: dict) -> dict:
        runs = pod["spec"]["containers"][0].get("command") != ["true"]
        state = {"running": {"startedAt": now()}} if runs else {"terminated": {"exitCode": 0, "finishedAt": now()}}
        address = pod["status"].get("podIP") or next(self.pod_addresses)
        return {"phase": "Running" if runs else "Succeeded", "startTime": now(), "podIP": address,
                "podIPs": [{"ip": address}],
                "conditions": conditions(PodScheduled=True, Initialized=True, ContainersReady=runs, Ready=runs),
                "containerStatuses": [{"name": container["name"], "image": container["image"], "state": state,
                                       "ready": runs, "started": runs} for container in pod["spec"]["containers"]]}


def is_ready(node_or_pod: dict) -> bool:
    return any((it["type"], it["status"]) == ("Ready", "True") for it in node_or_pod["status"].get("conditions", []))


def conditions(**states: bool) -> list[dict]:
    return [{"type": name, "status": str(state), "lastTransitionTime": now()} for name, state in states.items()]


def now(precision: str = "seconds") -> str:
    return datetime.datetime.now(datetime.UTC).isoformat(timespec=precision).replace("+00:00", "Z")
