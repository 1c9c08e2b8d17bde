"""One pod, as a kubelet runs it: volumes, variables, init containers, restarts, probes, and its status.

It supports what the chart and the manifest use. A pod has one container besides its init containers.
"""

import base64
import datetime
import http.client
import os
import pathlib
import re
import subprocess
import threading
import time

import network
import runtime
from control_plane import PORT, ControlPlane

# The kubelet's pauses before the restarts of a container.
BACKOFF_SECONDS = [0, 10, 20, 40, 80, 160, 300]


class Pod:
    def __init__(self, plane: ControlPlane, pod: dict, images: dict[str, runtime.Image], folder: pathlib.Path,
                 logs: pathlib.Path) -> None:
        self.plane, self.images, self.folder = plane, images, folder
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        self.api = f"/api/v1/namespaces/{self.namespace}"
        self.log = logs / f"{self.namespace}.{self.name}.log"
        self.user = self.spec["securityContext"]["runAsUser"]
        self.sandbox = network.Sandbox()
        self.volumes: dict[str, str] = {}
        self.process: subprocess.Popen | None = None
        self.deleted = threading.Event()
        self.is_ready, self.restarts = False, 0

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def run(self) -> None:
        self.folder.mkdir()
        (self.folder / "resolv.conf").write_text(network.resolv_conf(self.namespace))
        subdomain = self.spec.get("subdomain")
        own = f"{self.name}.{subdomain}.{self.namespace}.svc.{network.DOMAIN} " if subdomain else ""
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{self.sandbox.address} {own}{self.name}\n")
        for volume in self.spec.get("volumes", []):
            while volume["name"] not in self.volumes and not self.deleted.is_set():
                try:
                    self.volumes[volume["name"]] = self.make_volume(volume)
                except (AssertionError, OSError):
                    self.deleted.wait(1)
        self.report("Pending")
        [main] = self.spec["containers"]
        has_succeeded = all(self.keep_running(it, is_init=True) for it in self.spec.get("initContainers", []))
        has_succeeded = has_succeeded and self.keep_running(main, is_init=False)
        self.sandbox.remove()
        self.report("Succeeded" if has_succeeded else "Failed")
        self.deleted.wait()
        gone = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.plane.call("DELETE", f"{self.api}/pods/{self.name}", gone, allowed=(404, 409))

    def execute(self, *command: str, env: dict[str, str] | None = None) -> str:
        """`kubectl exec`."""
        process = self.start(self.spec["containers"][0], list(command), env or {}, subprocess.PIPE)
        out, error = process.communicate(timeout=120)
        assert process.returncode == 0, f"{' '.join(command)} has failed:\n{out.decode()}{error.decode()}"
        return out.decode()

    def keep_running(self, container: dict, is_init: bool) -> bool:
        """Returns whether the last run has succeeded."""
        code, attempt = 1, 0
        while not self.deleted.is_set():
            try:
                self.variables(container)
            except (AssertionError, KeyError):  # a secret or its key is still missing
                self.deleted.wait(1)
                continue
            with open(self.log, "ab", buffering=0) as log:
                log.write(f"--- {now()} {container['name']} starts at {self.sandbox.address}\n".encode())
                self.process = self.start(container, None, {}, log.fileno())
                self.report("Pending" if is_init else "Running")
                self.probe(container)
                code = self.stop(container)
                log.write(f"--- {now()} {container['name']} has ended with {code}\n".encode())
            if self.deleted.is_set() or self.spec["restartPolicy"] == "Never" or (is_init and code == 0):
                break
            self.restarts += 1
            self.report("Pending" if is_init else "Running")
            self.deleted.wait(BACKOFF_SECONDS[min(attempt, len(BACKOFF_SECONDS) - 1)])
            attempt += 1
        return code == 0

    def start(self, container: dict, command: list[str] | None, more: dict[str, str], output: int) -> subprocess.Popen:
        image, env = self.images[container["image"]], self.variables(container)
        words = container.get("command", []) + container.get("args", [])
        command = command or [expand(word, env) for word in words] or image.config["Cmd"]
        mounts = [(str(self.folder / name), f"/etc/{name}", True) for name in ["hosts", "resolv.conf"]]
        mounts += [(self.volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
                   for mount in container.get("volumeMounts", [])]
        return image.start(command, {**env, **more}, mounts, self.sandbox.path, self.user, output)

    def probe(self, container: dict) -> None:
        """Returns when the container has ended, or must end."""
        probes = {kind: container.get(f"{kind}Probe") for kind in ["startup", "liveness", "readiness"]}
        due, failures = dict.fromkeys(probes, 0.0), dict.fromkeys(probes, 0)
        has_started = not probes["startup"]
        while self.is_running and not self.deleted.wait(0.1):
            for kind in ["liveness", "readiness"] if has_started else ["startup"]:
                probe = probes[kind]
                if not probe or time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + probe["periodSeconds"]
                failures[kind] = 0 if self.answers(container, probe) else failures[kind] + 1
                has_passed, has_failed = failures[kind] == 0, failures[kind] >= probe["failureThreshold"]
                has_started |= has_passed
                if kind != "readiness" and has_failed:
                    return
                if kind == "readiness" and (has_failed if self.is_ready else has_passed):
                    self.is_ready = has_passed
                    self.report("Running")

    def answers(self, container: dict, probe: dict) -> bool:
        [port] = [port["containerPort"] for port in container["ports"] if port["name"] == probe["httpGet"]["port"]]
        connection = http.client.HTTPConnection(self.sandbox.address, port, timeout=probe["timeoutSeconds"])
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def stop(self, container: dict) -> int:
        grace = self.metadata.get("deletionGracePeriodSeconds", self.spec["terminationGracePeriodSeconds"])
        deadline = time.monotonic() + grace
        self.is_ready = False
        self.process.terminate()
        try:
            return self.process.wait(max(2, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            runtime.kill(self.process)
            return self.process.wait()

    def report(self, phase: str) -> None:
        [main] = self.spec["containers"]
        state = {"Pending": {"waiting": {}}, "Running": {"running": {}}}.get(phase)
        status = {
            "phase": phase, "podIP": self.sandbox.address, "podIPs": [{"ip": self.sandbox.address}],
            "conditions": [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now()}],
            "containerStatuses": [{"name": main["name"], "image": main["image"], "imageID": "", "ready": self.is_ready,
                                   "restartCount": self.restarts,
                                   "state": state or {"terminated": {"exitCode": int(phase == "Failed"),
                                                                     "finishedAt": now()}}}],
        }
        patch = {"metadata": {"uid": self.metadata["uid"]}, "status": status}
        self.plane.call("PATCH", f"{self.api}/pods/{self.name}/status", patch, allowed=(404, 409))

    def variables(self, container: dict) -> dict[str, str]:
        env = {"KUBERNETES_SERVICE_HOST": network.GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for source in container.get("envFrom", []):
            env.update(self.secret(source["secretRef"]["name"]))
        for variable in container.get("env", []):
            match variable.get("valueFrom"):
                case None:
                    value = expand(variable.get("value", ""), env)
                case {"fieldRef": {"fieldPath": path}}:
                    value = self.metadata[path.removeprefix("metadata.")]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self.secret(name)[key]
                case {"configMapKeyRef": {"name": name, "key": key}}:
                    data = self.plane.call("GET", f"{self.api}/configmaps/{name}")["data"]
                    if key not in data and variable["valueFrom"]["configMapKeyRef"].get("optional"):
                        continue
                    value = data[key]
                case other:
                    raise NotImplementedError(other)
            env[variable["name"]] = value
        return env

    def make_volume(self, volume: dict) -> str:
        path = self.folder / volume["name"]
        match volume:
            case {"persistentVolumeClaim": {"claimName": name}}:
                bound = self.plane.call("GET", f"{self.api}/persistentvolumeclaims/{name}")["spec"]["volumeName"]
                path = self.plane.call("GET", f"/api/v1/persistentvolumes/{bound}")["spec"]["hostPath"]["path"]
            case {"secret": secret}:
                data = self.secret(secret["secretName"])
                assert all(item["key"] in data for item in secret.get("items", [])), secret
                path.mkdir()
                for item in secret.get("items") or [{"key": key, "path": key} for key in data]:
                    (path / item["path"]).write_text(data[item["key"]])
            case {"configMap": {"name": name, "items": [item]}}:
                data = self.plane.call("GET", f"{self.api}/configmaps/{name}")["data"]
                assert item["key"] in data, data
                path.mkdir()
                (path / item["path"]).write_text(data[item["key"]])
            case {"projected": {"sources": [{"serviceAccountToken": _}, *_]}}:
                account = f"{self.api}/serviceaccounts/{self.spec['serviceAccountName']}"
                token = self.plane.call("POST", f"{account}/token", {"spec": {}})["status"]["token"]
                path.mkdir()
                for name, text in {"token": token, "ca.crt": self.plane.ca, "namespace": self.namespace}.items():
                    (path / name).write_text(text)
            case {"emptyDir": _}:
                path.mkdir()
            case other:
                raise NotImplementedError(other)
        # What `fsGroup` does.
        os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
        os.chmod(path, 0o2775)
        return str(path)

    def secret(self, name: str) -> dict[str, str]:
        data = self.plane.call("GET", f"{self.api}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}


def expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: env.get(found[1], found[0]), text)


def now() -> str:
    return datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
