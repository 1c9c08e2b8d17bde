"""OpenShift: the restore of a quorum by a force, and the restore of a backup. Both bump the revision.

Source: github.com/openshift/cluster-etcd-operator, in bindata/etcd/: quorum-restore.sh, quorum-restore-pod.yaml,
cluster-restore.sh, restore-pod.yaml and pod.gotpl.yaml; and pkg/etcdenvvar/etcd_env.go.
"""

import json
import uuid

from cluster import Cluster
from machine import Machine, peer_list


def start(machine: Machine, members: list[Machine], state: str, **more: str) -> None:
    flags = {
        **machine.usual_flags(), "logger": "zap", "log-level": "info", "metrics": "extensive",
        "listen-client-http-urls": machine.http_url, "listen-metrics-urls": machine.metrics_url, **more}
    machine.start(flags, {
        "initial-cluster": peer_list(members), "initial-cluster-state": state, "max-learners": "3",
        "enable-pprof": "true", "socket-reuse-address": "true", "watch-progress-notify-interval": "5s"})


def restore_quorum(cluster: Cluster) -> None:
    index = record_raft_index(cluster)
    survivor = cluster.lose_majority()
    survivor.stop()
    cluster.expect_compaction()
    start(survivor, [survivor], "existing",
          **{"force-new-cluster": "true", "force-new-cluster-bump-amount": str(index // 5)})
    grow_and_roll_out(cluster)


def restore_backup(cluster: Cluster) -> None:
    index = record_raft_index(cluster)
    host = cluster.lose_majority()
    host.run("etcdutl snapshot status ../backup.db -w json")
    host.stop()
    cluster.return_to(cluster.backup)
    cluster.expect_compaction()
    host.run("rm -rf aside; mkdir aside; mv data/* aside/")
    token = uuid.uuid4()
    host.run(f"etcdutl snapshot restore ../backup.db --name {host.name} --initial-cluster={peer_list([host])}"
             f" --initial-cluster-token openshift-etcd-{token} --initial-advertise-peer-urls {host.peer_url}"
             f" --data-dir=data/restore-{token} --mark-compacted --bump-revision {index * 6 // 5}")
    host.run(f"mv data/restore-{token}/* data/; cp aside/revision.json data/; rmdir data/restore-{token}")
    start(host, [host], "existing")
    grow_and_roll_out(cluster)


def record_raft_index(cluster: Cluster) -> int:
    """Writes the file from which the bump is computed. A sidecar keeps it in the data directory."""
    index = cluster.raft_index()
    (cluster.members[0].folder / "data/revision.json").write_text(json.dumps({"maxRaftIndex": index}))
    return index


def grow_and_roll_out(cluster: Cluster) -> None:
    """The operator adds the other machines, and replaces the recovery pod with the usual one."""
    first, *others = cluster.machines
    cluster.wait_until_served()
    for machine in others:
        machine.wipe()
        cluster.join_as_learner(machine, start)
    first.stop()
    start(first, cluster.members, "existing")
