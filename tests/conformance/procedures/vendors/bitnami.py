"""Bitnami's image: the recovery from a disaster, and the check of its membership that a pod makes when it starts.

Source: github.com/bitnami/containers, bitnami/etcd/3.6/debian-12/rootfs/opt/bitnami/scripts/libetcd.sh.
"""

import re

from cluster import Cluster
from machine import Machine, peer_list
from members import Broken

# The lines of the server's log from which the script learns whether a pod is still a member.
IS_MEMBER = "established TCP streaming connection with remote peer"
IS_NO_MEMBER = ('the member has been permanently removed from the cluster|ignored streaming request; ID mismatch|'
                '"error":"cluster ID mismatch"|"level":"fatal"')


def start(machine: Machine, members: list[Machine], state: str) -> None:
    machine.start({}, {
        **machine.usual_flags(), "initial-cluster": peer_list(members), "initial-cluster-state": state,
        "initial-cluster-token": "etcd-cluster-k8s"})


def recover_from_disaster(cluster: Cluster) -> None:
    """A pod that finds no quorum restores the newest backup. The survivor follows when its own pod restarts."""
    survivor = cluster.lose_majority()
    cluster.wait_until_leaderless(survivor)
    cluster.return_to(cluster.backup)
    # The survivor may exit when it meets the restored pods, which only brings its restart forward.
    cluster.members[:] = cluster.machines[1:]
    for pod in cluster.members:
        restore_and_start(cluster, pod)
    cluster.wait_until_served()
    survivor.kill()
    restore_and_start(cluster, survivor)
    cluster.members.insert(0, survivor)


def restore_and_start(cluster: Cluster, pod: Machine) -> None:
    pod.run("rm -r data")
    pod.run(f"etcdctl snapshot restore ../backup.db --name {pod.name} --data-dir data"
            f" --initial-cluster {peer_list(cluster.machines)} --initial-cluster-token etcd-cluster-k8s"
            f" --initial-advertise-peer-urls {pod.peer_url}")
    start(pod, cluster.machines, "new")


def restart_pods(cluster: Cluster) -> None:
    """One pod restarts as a member. Another one has been removed while it was down, and joins again."""
    _, kept, removed = cluster.members
    kept.stop()
    if not is_still_member(cluster, kept):
        raise Broken(f"the log of {kept.name} says that it is no member")
    start(kept, cluster.members, "existing")
    cluster.wait_until_served()

    removed.stop()
    cluster.remove(removed)
    if is_still_member(cluster, removed):
        raise Broken(f"the log of {removed.name} does not say that it was removed")
    removed.run("rm -r data")
    cluster.add(removed)
    start(removed, cluster.members, "existing")


def is_still_member(cluster: Cluster, pod: Machine) -> bool:
    """Runs the server until its log has the answer."""
    start(pod, cluster.machines, "new")
    cluster.until(f"{pod.name} logs whether it is a member",
                  lambda: re.search(f"{IS_MEMBER}|{IS_NO_MEMBER}", pod.output()))
    pod.stop()
    return not re.search(IS_NO_MEMBER, pod.output())
