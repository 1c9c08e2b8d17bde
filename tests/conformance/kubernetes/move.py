"""Moves a cluster of real etcds to Lockstep and back, one member at a time, below a running kube-apiserver."""

import collections
import signal
import urllib.request

from clients import SPACE, Kubectl, Watch
from control_plane import ADDRESS, Pod, run, until

# Each member has an address of its own, and the ports of kubeadm.
ADDRESSES = [ADDRESS, "192.0.2.11", "192.0.2.12"]
REPLICA_ADDRESS = "192.0.2.13"
ALL_ADDRESSES = [*ADDRESSES, REPLICA_ADDRESS]
# The number of objects that are created while a member is exchanged.
COUNT = 60


class Member:
    """A member that runs kubeadm's command line, with its own name, addresses and data directory."""

    def __init__(self, files, number, kubernetes, etcd, logs):
        log = logs / f"{files.folder.name}-{number}.log"
        self.address, self.pod = ALL_ADDRESSES[number], Pod(files, "etcd", kubernetes, etcd, log)
        self.data, self.moves = files.folder / f"etcd-{number}", 0
        cluster = ",".join(f"m{n}=https://{address}:2380" for n, address in enumerate(ALL_ADDRESSES)
                           if address in [*ADDRESSES, self.address])
        self.pod.set("name", f"m{number}")
        self.pod.set("initial-cluster", cluster)
        self.pod.set("data-dir", self.data)
        self.pod.set("listen-client-urls", f"https://{self.address}:2379")
        self.pod.set("advertise-client-urls", f"https://{self.address}:2379")
        self.pod.set("listen-peer-urls", f"https://{self.address}:2380")
        self.pod.set("initial-advertise-peer-urls", f"https://{self.address}:2380")
        self.pod.set("listen-metrics-urls", f"http://{self.address}:2381")

    def is_ready(self):
        try:
            with urllib.request.urlopen(f"http://{self.address}:2381/health", timeout=5) as answer:
                return answer.status == 200
        except OSError:
            return False

    def exchange(self, program, client):
        """Continues as the same member with another program, on converted data."""
        self.pod.end()
        self.moves += 1
        old, self.data = self.data, self.data.with_suffix(f".{self.moves}")
        if program.name.startswith("lockstepd"):
            run([client, "import", "--from-etcd", old, "--data-dir", self.data])
        else:
            run([client, "export", "--data-dir", old, "--to-etcd", self.data])
        self.pod.set("data-dir", self.data)
        self.pod.program = program
        self.pod.start()
        self.pod.wait(self.is_ready)


def start_control_plane(members, files, kubernetes, logs, flags=()):
    """Starts the members, and a kube-apiserver with all their endpoints. Returns the latter, and its kubectl."""
    for member in members:
        member.pod.start()
    for member in members:
        member.pod.wait(member.is_ready)
    log = logs / f"{files.folder.name}-apiserver.log"
    apiserver = Pod(files, "kube-apiserver", kubernetes, kubernetes / "kube-apiserver", log)
    apiserver.set("etcd-servers", ",".join(f"https://{member.address}:2379" for member in members))
    apiserver.command.extend(flags)
    apiserver.start()
    kubectl = Kubectl(kubernetes / "kubectl", files.kubeconfig)
    apiserver.wait(lambda: kubectl.is_served("/readyz"))
    kubectl("create", "namespace", SPACE)
    return apiserver, kubectl


def a_live_cluster_moves(checks, files, logs, server, client, kubernetes, etcd):
    members = [Member(files, number, kubernetes, etcd, logs) for number in range(len(ADDRESSES))]
    apiserver, kubectl = start_control_plane(members, files, kubernetes, logs)
    watch = Watch(kubectl, files.folder / "watch")

    created = []
    for kind, program in [("Lockstep", server), ("etcd", etcd)]:
        for number, member in enumerate(members):
            names = [f"{kind.lower()}-{number}-{n:03}" for n in range(COUNT)]
            creating = kubectl.create(files.folder / "objects.json", names)
            member.exchange(program, client)
            said, _ = creating.communicate()
            done = [line.removeprefix("configmap/") for line in said.splitlines() if line.startswith("configmap/")]
            created += done
            lacks = watch.lacks("ADDED", done)
            checks(f"member {number} is exchanged for {kind}; the watch sees {len(done)} new objects", not lacks, lacks)
        checks(f"kube-apiserver is healthy with three members of {kind}", until(lambda: kubectl.is_served("/readyz")))
    checks("kube-apiserver was not restarted", apiserver.process.poll() is None, apiserver.log_tail())
    lost = set(created) - set(kubectl.config_maps())
    checks(f"all {len(created)} objects are there", not lost, lost)
    seen = collections.Counter(watch.events())
    twice = [event for event, times in seen.items() if times > 1]
    checks("the watch has seen each event once", not twice, twice)
    # A kube-apiserver that ends waits a minute for its watches.
    watch.end()
    apiserver.end()
    for member in members:
        member.pod.end(signal.SIGKILL)
