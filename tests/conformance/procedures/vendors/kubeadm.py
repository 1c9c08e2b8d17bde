"""kubeadm: a control-plane node is reset, gets a cluster of its own with `init`, is reset again, and joins again.

A reset deletes the certificates, so `init` makes a new CA. With the old one, Lockstep refuses that start while the old
members call the node, because it looks like a first member that has lost its disk. etcd starts.

Source: github.com/kubernetes/kubernetes, in cmd/kubeadm/app/: phases/etcd/local.go, cmd/phases/reset/cleanupnode.go and
cmd/phases/reset/removeetcdmember.go. kubeadm calls the API where this script calls etcdctl.
"""

from clients import State
from cluster import Cluster, members_at
from machine import Machine, make_certificates, peer_list
from members import Broken

# The old members dial ten times a second. These writes take at least a second.
WRITES_BESIDE_INIT = 5


def start(machine: Machine, members: list[Machine], state: str) -> None:
    machine.start({
        **machine.usual_flags(), "initial-cluster": peer_list(members), "feature-gates": "InitialCorruptCheck=true",
        "listen-metrics-urls": machine.metrics_url.replace("https", "http"), "snapshot-count": "10000",
        "watch-progress-notify-interval": "5s", **({"initial-cluster-state": state} if state == "existing" else {})})


def reset(cluster: Cluster) -> None:
    node = cluster.members[-1]
    cluster.remove(node)
    node.stop()
    node.wipe()
    init_and_reset(cluster, node)
    cluster.join_as_learner(node, start)


def reset_without_removal(cluster: Cluster) -> None:
    """The removal fails. kubeadm only warns of that, and leaves it to the operator."""
    node = cluster.members.pop()
    node.stop()
    node.wipe()
    init_and_reset(cluster, node)
    cluster.remove(node)
    cluster.join_as_learner(node, start)


def init_and_reset(cluster: Cluster, node: Machine) -> None:
    make_certificates(node.folder / "../new-pki")
    node.trust("new-pki")
    start(node, [node], "new")
    cluster.until(f"{node.name} serves or exits", lambda: node.process.poll() is not None or State.of(node))
    cluster.wait_for_writes(WRITES_BESIDE_INIT)
    node.check_running()
    if State.of(node).keys or members_at(node) != [(node.name, [node.peer_url], False)]:
        raise Broken(f"the new cluster on {node.name} has keys or members of the old one")
    node.stop()
    node.wipe()
    node.run("rm -r ../new-pki")
    node.trust("pki")
