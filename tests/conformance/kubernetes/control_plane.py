"""A control plane of Kubernetes on one machine: kubeadm writes certificates and command lines, lockstepd runs in
place of etcd, and kube-apiserver stores its objects there.

This module needs a network namespace of its own (see `run.py`), because kubeadm's command lines have fixed ports.
"""

import json
import os
import signal
import subprocess
import time

# The address of the machine, from the range for documentation. It exists only in the network namespace.
ADDRESS = "192.0.2.10"
# The time limit of a command. Most take about a second.
COMMAND_SECONDS = 120
START_SECONDS = 120


class Broken(Exception):
    """A required step has failed."""


class Kubeadm:
    """Files that one release of kubeadm wrote for a new cluster with a local etcd. Its certificates are also valid for
    `addresses`."""

    def __init__(self, program, folder, addresses=()):
        self.release = run([program, "version", "-o", "short"]).strip()
        self.folder, self.kubeconfig = folder, folder / "super-admin.conf"
        folder.mkdir()
        api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
        configuration = folder / "kubeadm.yaml"
        configuration.write_text("\n---\n".join(json.dumps({**api, **document}) for document in [
            {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": ADDRESS},
             "nodeRegistration": {"name": "machine", "criSocket": "unix:///run/containerd/containerd.sock"}},
            {"kind": "ClusterConfiguration", "kubernetesVersion": self.release, "certificatesDir": f"{folder}/pki",
             "etcd": {"local": {"dataDir": f"{folder}/etcd", "serverCertSANs": [*addresses],
                                "peerCertSANs": [*addresses]}}},
        ]))
        # Without this variable, a dry run writes the manifests to a directory below /etc/kubernetes.
        env = {**os.environ, "KUBEADM_INIT_DRYRUN_DIR": str(folder)}
        users = ["super-admin", "controller-manager", "scheduler"]
        for phase in ["certs all", *(f"kubeconfig {user} --kubeconfig-dir {folder}" for user in users),
                      "etcd local --dry-run", "control-plane all --dry-run"]:
            run([program, "init", "phase", *phase.split(), "--config", configuration], env=env)


class Pod:
    """A process that runs the command in the manifest of a static pod, with another program if that is wanted."""

    def __init__(self, files, name, kubernetes, program, log):
        # kubectl does not change the manifest here. It only converts the manifest to JSON.
        patch = ["patch", "--local", "-f", files.folder / f"{name}.yaml", "--type", "merge", "-p", "{}", "-o", "json"]
        self.container = json.loads(run([kubernetes / "kubectl", *patch]))["spec"]["containers"][0]
        self.program, self.log, self.process = program, log, None
        # A command that runs the program, such as strace.
        self.wrapper = []
        log.write_bytes(b"")

    @property
    def command(self):
        return self.container["command"]

    def set(self, flag, value):
        command = [word for word in self.command if not word.startswith(f"--{flag}=")]
        self.container["command"] = [*command, f"--{flag}={value}"]

    def start(self):
        command = [*self.wrapper, self.program, *self.command[1:]] if self.wrapper else self.command
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(command, executable=None if self.wrapper else self.program, stdout=log,
                                            stderr=log, stdin=subprocess.DEVNULL, env={"PATH": os.environ["PATH"]})

    def end(self, how=signal.SIGTERM):
        self.process.send_signal(how)
        self.process.wait(START_SECONDS)

    def url(self, probe):
        """The URL of `livenessProbe`, `readinessProbe` or `startupProbe`."""
        get = self.container[probe]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        return f"{get['scheme'].lower()}://{get['host']}:{ports.get(get['port'], get['port'])}{get['path']}"

    def wait(self, is_ready):
        deadline = time.monotonic() + START_SECONDS
        while not is_ready():
            if self.process.poll() is not None:
                raise Broken(f"{self.command[0]} ended with exit code {self.process.returncode}:\n{self.log_tail()}")
            if time.monotonic() > deadline:
                raise Broken(f"{self.command[0]} is not ready after {START_SECONDS} s:\n{self.log_tail()}")
            time.sleep(0.1)

    def read_log(self):
        return self.log.read_text(errors="replace")

    def log_tail(self):
        return "\n".join(self.read_log().splitlines()[-20:])


def run(command, **words):
    """Returns the standard output of a command, which must succeed."""
    done = attempt(command, **words)
    if done.returncode:
        words = " ".join(map(str, command))
        raise Broken(f"{words}\nended with exit code {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def attempt(command, **words):
    return subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
                          timeout=COMMAND_SECONDS, **words)


def until(condition, seconds=60, pause_seconds=0.1):
    """Waits until the condition is true. Returns whether it has become true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(pause_seconds)
    return True
