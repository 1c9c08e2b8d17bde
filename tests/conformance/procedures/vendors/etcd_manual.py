"""etcd's page on disaster recovery: a snapshot with a bump, a copy of the store's file, and a force.

Source: github.com/etcd-io/website, content/en/docs/v3.7/op-guide/recovery.md.
"""

import time

from cluster import Cluster
from machine import Machine, peer_list

# etcd commits its store every 100 ms, so after this time the file has all writes.
IDLE_SECONDS = 2


def start(machine: Machine, members: list[Machine], state: str, **more: str) -> None:
    machine.start({
        **machine.usual_flags(), "initial-cluster": peer_list(members), "initial-cluster-state": state,
        "initial-cluster-token": "etcd-cluster-1", **more})


def restore_snapshot(cluster: Cluster) -> None:
    for machine in cluster.members:
        machine.kill()
    cluster.return_to(cluster.backup)
    cluster.expect_compaction()
    cluster.members[0].run("etcdutl snapshot status ../backup.db -w table")
    restore_all(cluster, "../backup.db --bump-revision 1000000000 --mark-compacted")


def restore_copied_store(cluster: Cluster) -> None:
    """All members crash while they are idle, so the copy must have every write."""
    with cluster.writer.paused:
        time.sleep(IDLE_SECONDS)
        for machine in cluster.members:
            machine.kill()
    cluster.members[0].run("cp data/member/snap/db ../copy.db")
    restore_all(cluster, "../copy.db --skip-hash-check")


def force(cluster: Cluster) -> None:
    """The page does not mention the final restart without the flag. Lockstep needs it before the next force, because it
    ignores a flag that is left over on one of three voters.
    """
    survivor = cluster.lose_majority()
    survivor.stop()
    start(survivor, cluster.machines, "new", **{"force-new-cluster": "true"})
    cluster.wait_until_served()
    for machine in cluster.machines[1:]:
        machine.wipe()
        cluster.join_as_learner(machine, start)
    survivor.stop()
    start(survivor, cluster.members, "existing")


def restore_all(cluster: Cluster, source: str) -> None:
    for machine in cluster.members:
        machine.run("rm -r data")
        machine.run(f"etcdutl snapshot restore {source} --name {machine.name} --data-dir data"
                    f" --initial-cluster {peer_list(cluster.members)} --initial-cluster-token etcd-cluster-1"
                    f" --initial-advertise-peer-urls {machine.peer_url}")
    for machine in cluster.members:
        # The restored directory has the membership, so the page passes no flag for it.
        machine.start({name: value for name, value in machine.usual_flags().items() if not name.startswith("initial")})
