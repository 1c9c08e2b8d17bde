"""Pacemaker with two nodes: the peer is fenced, the survivor is forced, and the peer returns as a learner.

The agent never restarts the survivor without the force.

Source: github.com/ClusterLabs/resource-agents, heartbeat/podman-etcd.
"""

import json
import time

from cluster import Cluster
from machine import Machine, peer_list

# The agent acts only once the peer is fenced, which takes much longer than this.
FENCING_S = 2


def start(machine: Machine, members: list[Machine], state: str, bump: int = 0) -> None:
    tls = {"cert-file": "../pki/node.crt", "key-file": "../pki/node.key", "trusted-ca-file": "../pki/ca.crt",
           "client-cert-auth": True}
    settings = {
        "name": machine.name, "data-dir": "data", "logger": "zap", "log-level": "info", "snapshot-count": 10000,
        "initial-cluster": peer_list(members), "initial-cluster-state": state, "force-new-cluster": bump > 0,
        "listen-client-urls": f"{machine.client_url},unixs://127.0.0.1:0", "advertise-client-urls": machine.client_url,
        "listen-peer-urls": machine.peer_url, "initial-advertise-peer-urls": machine.peer_url,
        "listen-metrics-urls": machine.metrics_url, "metrics": "extensive", "socket-options": {"reuse-address": True},
        "client-transport-security": tls, "peer-transport-security": tls, "experimental-initial-corrupt-check": True,
        "experimental-max-learners": 1, "experimental-watch-progress-notify-interval": 5 * 10**9}
    if bump:
        settings["force-new-cluster-bump-amount"] = bump
    (machine.folder / "config.yaml").write_text(json.dumps(settings))
    machine.start({"config-file": "config.yaml"})


def fail_over(cluster: Cluster) -> None:
    """No acknowledged write may be lost, because one of two voters has them all."""
    index = cluster.raft_index()
    survivor, peer = cluster.members
    peer.kill()
    cluster.members.remove(peer)
    cluster.wait_until_leaderless(survivor)
    time.sleep(FENCING_S)
    survivor.kill()
    cluster.expect_compaction()
    start(survivor, [survivor], "new", bump=index // 5 or 10**9)
    cluster.wait_until_served()
    peer.run("rm -r data/member")
    cluster.join_as_learner(peer, start)
