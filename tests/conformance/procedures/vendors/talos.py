"""Talos: all control-plane nodes are wiped, one is bootstrapped from a snapshot, and the others join as learners.

Source: github.com/siderolabs/talos, in internal/pkg/etcd/: args.go, snapshot.go and membership.go. Talos has etcd's
restore linked in, so the real etcdutl restores for both products.
"""

import shlex

from cluster import Cluster
from machine import ETCD, Machine, peer_list


def start(machine: Machine, members: list[Machine], state: str) -> None:
    machine.start({
        **machine.usual_flags(), "initial-cluster": peer_list(members), "initial-cluster-state": state,
        "auto-tls": "false", "peer-auto-tls": "false", "listen-client-http-urls": machine.http_url,
        "feature-gates": "InitialCorruptCheck=true,CompactHashCheck=true", "watch-progress-notify-interval": "5s",
        "tls-min-version": "TLS1.3"})


def recover(cluster: Cluster) -> None:
    first = cluster.lose_majority()
    first.stop()
    cluster.return_to(cluster.backup)
    for machine in cluster.machines:
        machine.wipe()
    etcdutl = shlex.quote(str(ETCD.programs / "etcdutl"))
    first.run(f"{etcdutl} snapshot status ../backup.db")
    first.run(f"{etcdutl} snapshot restore ../backup.db --name {first.name} --data-dir data --initial-cluster-token="
              f" --initial-cluster {peer_list([first])} --initial-advertise-peer-urls {first.peer_url}")
    start(first, [first], "new")
    cluster.wait_until_served()
    for machine in cluster.machines[1:]:
        cluster.join_as_learner(machine, start)
