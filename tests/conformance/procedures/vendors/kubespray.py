"""kubespray: the survivor of a lost quorum is restored from its own snapshot, and the others join as voters.

Source: github.com/kubernetes-sigs/kubespray, roles/recover_control_plane/etcd/tasks/recover_lost_quorum.yml,
roles/etcd/tasks/join_etcd_member.yml and roles/etcd/templates/etcd.env.j2.
"""

from cluster import Cluster
from machine import Machine, peer_list


def start(machine: Machine, members: list[Machine], state: str) -> None:
    machine.start({}, {
        **machine.usual_flags(), "initial-cluster": peer_list(members), "initial-cluster-state": state,
        "initial-cluster-token": "k8s_etcd", "auto-compaction-retention": "8", "metrics": "basic",
        "snapshot-count": "10000", "feature-gates": "InitialCorruptCheck=true"})


def recover_lost_quorum(cluster: Cluster) -> None:
    survivor = cluster.lose_majority()
    survivor.etcdctl("snapshot save snapshot.db")
    survivor.stop()
    survivor.run("rm -r data")
    survivor.run(f"etcdutl snapshot restore snapshot.db --name {survivor.name} --data-dir data"
                 f" --initial-cluster {peer_list([survivor])} --initial-cluster-token k8s_etcd"
                 f" --initial-advertise-peer-urls {survivor.peer_url}")
    survivor.run("rm snapshot.db")
    start(survivor, [survivor], "existing")
    cluster.wait_until_served()
    for machine in cluster.machines[1:]:
        machine.wipe()
        cluster.add(machine)
        start(machine, cluster.members, "existing")
        cluster.wait_until_served()
