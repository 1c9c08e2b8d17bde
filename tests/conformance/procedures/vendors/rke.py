"""RKE: all hosts are cleaned, each restores the snapshot beside its data directory, and all start as a new cluster.

Source: github.com/rancher/rke, cmd/etcd.go, services/etcd.go and cluster/plan.go.
"""

from cluster import Cluster
from machine import Machine, peer_list


def start(machine: Machine, members: list[Machine], state: str) -> None:
    machine.start({
        **machine.usual_flags(), "initial-cluster": peer_list(members), "initial-cluster-state": state,
        "initial-cluster-token": "etcd-cluster-1"})


def restore(cluster: Cluster) -> None:
    for host in cluster.members:
        host.kill()
        host.wipe()
    cluster.return_to(cluster.backup)
    for host in cluster.members:
        # The restore needs neither the endpoint, which is in brackets, nor the certificates.
        host.run(f"etcdctl --endpoints=[127.0.0.1:{host.client_port}] --cacert ../pki/ca.crt --cert ../pki/node.crt"
                 f" --key ../pki/node.key snapshot restore ../backup.db --data-dir=restored/ --name={host.name}"
                 f" --initial-cluster={peer_list(cluster.members)} --initial-cluster-token=etcd-cluster-1"
                 f" --initial-advertise-peer-urls={host.peer_url}", {"ETCDCTL_API": "3"})
        host.run("mv restored/* data/; rm -r restored/")
    for host in cluster.members:
        start(host, cluster.members, "new")
