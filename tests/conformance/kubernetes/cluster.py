"""A whole control plane: three members of the store, kube-apiserver with encrypted Secrets, kube-controller-manager,
kube-scheduler, and imitated nodes. All have kubeadm's certificates and command lines."""

import base64
import json
import os
import pathlib
import signal
import subprocess
import threading
from collections.abc import Sequence
from typing import Self

from api import Api, ApiError
from control_plane import Broken, Kubeadm, Pod, attempt, run, until
from move import ADDRESSES, Member, start_control_plane
from nodes import Nodes

CONTROLLER_LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"


class Cluster:
    """Runs in a `with` block. `flags` are added to the command line of kube-apiserver."""

    def __init__(self, folder: pathlib.Path, logs: pathlib.Path, server: pathlib.Path, client: pathlib.Path,
                 kubernetes: pathlib.Path, flags: Sequence[str] = ()) -> None:
        self.folder, self.logs, self.client, self.kubernetes = folder, logs, client, kubernetes
        self.files = Kubeadm(kubernetes / "kubeadm", folder, ADDRESSES)
        self.api = Api(self.files)
        self.archive = f"file://{folder}/archive"
        own = folder / "pki/etcd/healthcheck-client"
        self.env = {**os.environ, "KUBECONFIG": str(self.files.kubeconfig), "KUBECACHEDIR": f"{folder}/cache",
                    "ETCDCTL_ENDPOINTS": ",".join(f"https://{address}:2379" for address in ADDRESSES),
                    "ETCDCTL_CACERT": f"{folder}/pki/etcd/ca.crt", "ETCDCTL_CERT": f"{own}.crt",
                    "ETCDCTL_KEY": f"{own}.key"}
        self.members = [Member(self.files, number, kubernetes, server, logs) for number in range(len(ADDRESSES))]
        if server.name.startswith("lockstepd"):
            for member in self.members:
                member.pod.set("archive-url", self.archive)
        self.keys: dict[str, str] = {}
        self.write_keys(["key1"])
        self.flags = [f"--encryption-provider-config={folder}/encryption.json", *flags]
        self.controllers, self.scheduler = map(self.component, ["controller-manager", "scheduler"])
        self.static_pods = StaticPods(folder / "manifests")

    def __enter__(self) -> Self:
        self.apiserver, _ = start_control_plane(self.members, self.files, self.kubernetes, self.logs, self.flags)
        self.nodes = Nodes(self.api)
        self.static_pods.add("kube-scheduler", self.scheduler)
        self.start_controllers()
        return self

    def __exit__(self, *_: object) -> None:
        self.nodes.ended.set()
        self.static_pods.end()
        for pod in [self.controllers, self.scheduler, self.apiserver, *(member.pod for member in self.members)]:
            pod.end(signal.SIGKILL)

    def component(self, name: str) -> Pod:
        log = self.logs / f"{self.folder.name}-{name}.log"
        pod = Pod(self.files, f"kube-{name}", self.kubernetes, self.kubernetes / f"kube-{name}", log)
        for flag in ["kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig"]:
            pod.set(flag, self.folder / f"{name}.conf")
        return pod

    def ctl(self, *words: object) -> subprocess.CompletedProcess:
        return attempt([self.client, *words], env=self.env)

    def must_ctl(self, *words: object) -> str:
        return run([self.client, *words], env=self.env)

    def kubectl(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess:
        return attempt([self.kubernetes / "kubectl", *words], env=self.env, input=stdin)

    def must_kubectl(self, *words: object, stdin: str = "") -> str:
        return run([self.kubernetes / "kubectl", *words], env=self.env, input=stdin)

    def revision(self) -> int:
        return json.loads(self.must_ctl("get", "none", "-w", "json"))["header"]["revision"]

    def save_snapshot(self, file: pathlib.Path) -> None:
        run([self.client, "snapshot", "save", file],
            env={**self.env, "ETCDCTL_ENDPOINTS": f"https://{ADDRESSES[0]}:2379"})

    def stop_controllers(self) -> None:
        self.static_pods.remove("kube-controller-manager")

    def start_controllers(self) -> None:
        """Returns when the new controller manager leads, which it does only after the old Lease has expired."""
        def holder() -> str | None:
            return (self.api.find(CONTROLLER_LEASE) or {}).get("spec", {}).get("holderIdentity")

        old = holder()
        self.static_pods.add("kube-controller-manager", self.controllers)
        wait_for("kube-controller-manager leads", lambda: holder() != old)

    def restart_controllers(self) -> None:
        self.stop_controllers()
        self.start_controllers()

    def write_keys(self, names: list[str]) -> None:
        """kube-apiserver reads the keys at its start, and encrypts with the first."""
        keys = [{"name": name, "secret": self.keys.setdefault(name, base64.b64encode(os.urandom(32)).decode())}
                for name in names]
        (self.folder / "encryption.json").write_text(json.dumps({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": keys}}, {"identity": {}}]}]}))

    def restart_apiserver(self) -> None:
        # After SIGTERM, it would wait a minute for its watches.
        self.apiserver.end(signal.SIGKILL)
        self.apiserver.start()
        self.apiserver.wait(lambda: self.kubectl("get", "--raw", "/readyz").returncode == 0)
        # The first request on the old connection fails.
        wait_for("kube-apiserver answers", lambda: self.api.answers("/version"))


class StaticPods:
    """Does what a kubelet does for static pods: a process runs while its file is in the folder, and is started again if
    it exits, as a controller manager does when it loses its Lease. The file has the command line, one word a line."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.pods: dict[str, Pod] = {}
        self.lock = threading.Lock()
        self.ended = threading.Event()
        folder.mkdir()
        threading.Thread(target=self.supervise, daemon=True).start()

    def add(self, name: str, pod: Pod) -> None:
        with self.lock:
            (self.folder / name).write_text("".join(f"{word}\n" for word in pod.command))
            self.pods[name] = pod
        self.reconcile()

    def remove(self, name: str) -> None:
        with self.lock:
            (self.folder / name).unlink()
        self.reconcile()

    def end(self) -> None:
        with self.lock:
            self.pods.clear()
            self.ended.set()

    def supervise(self) -> None:
        while not self.ended.wait(1):
            self.reconcile()

    def reconcile(self) -> None:
        with self.lock:
            for name, pod in self.pods.items():
                runs = pod.process is not None and pod.process.poll() is None
                try:
                    pod.container["command"] = (self.folder / name).read_text().splitlines()
                    if not runs:
                        pod.start()
                except FileNotFoundError:
                    if runs:
                        pod.end(signal.SIGKILL if name == "kube-apiserver" else signal.SIGTERM)


def keep_running(cluster: Cluster, command: list[str]) -> int:
    """Runs a command beside the control plane, and returns its exit code. `environment` in the logs' folder has the
    variables for other shells."""
    cluster.static_pods.add("kube-apiserver", cluster.apiserver)
    for number, member in enumerate(cluster.members):
        cluster.static_pods.add(f"etcd-{number}", member.pod)
    env = {**cluster.env, "PATH": f"{cluster.client.parent}:{cluster.kubernetes}:{os.environ['PATH']}",
           "MANIFESTS": str(cluster.static_pods.folder), "ARCHIVE": cluster.archive}
    added = [f"export {name}='{value}'\n" for name, value in env.items() if os.environ.get(name) != value]
    (cluster.logs / "environment").write_text("".join(added))
    print(f"The control plane runs. To stop a program, move its file out of $MANIFESTS. Logs: {cluster.logs}",
          flush=True)
    return subprocess.run(command or [os.environ.get("SHELL", "sh")], env=env, check=False).returncode


def settled(find_faults, seconds: float = 180) -> list:
    """Waits until the function finds no fault. Returns those that it has found last."""
    faults = []

    def is_settled() -> bool:
        try:
            faults[:] = find_faults()
        except ApiError as error:
            faults[:] = [str(error)]
        return not faults

    until(is_settled, seconds, pause_seconds=1)
    return faults


def wait_for(what: str, condition) -> None:
    if faults := settled(lambda: [] if condition() else ["the time is over"]):
        raise Broken(f"waiting until {what}: {faults[0]}")


def report(done: subprocess.CompletedProcess) -> str:
    return f"{' '.join(done.args[1:])} ended with exit code {done.returncode}:\n{done.stdout}{done.stderr}"
