"""Takes the store back to an earlier state, by a restore and by `--force-new-cluster`, as the manual says. The
controllers must leave that state as it is, and go on working.

kube-apiserver and kube-scheduler run on. The controller manager is stopped meanwhile: its garbage collector remembers
deleted owners, and would delete their restored dependents.
"""

import shutil
import signal
import time
from collections.abc import Callable

from cluster import Cluster, settled, wait_for
from shop import Shop, Survey, faults
from undo import COLLECTOR_SECONDS, NAMESPACE, OWNER, delete, must_work, open_shops

Checks = Callable[..., None]


def controllers_converge(checks: Checks, new_cluster: Callable[..., Cluster], _options) -> None:
    with new_cluster("converge") as cluster:
        shops = list(open_shops(cluster, [NAMESPACE] * 6))
        converge_after(checks, cluster, restore, shops[:3])
        converge_after(checks, cluster, force, shops[3:])


def converge_after(checks: Checks, cluster: Cluster, recovery: Callable[..., None], shops: list[Shop]) -> None:
    def last_writes() -> None:
        changed.roll_out("lost", replicas=4)
        changed.add_database("lost")
        delete(cluster, {deleted: NAMESPACE, collected: OWNER})
        must_work([changed])
        cluster.stop_controllers()

    changed, deleted, collected = shops
    before = Survey(shops)
    recovery(cluster, last_writes)
    cluster.start_controllers()
    found = settled(lambda: faults(shops, before), 60)
    checks(f"after a {recovery.__name__}, kube-apiserver has the earlier objects", not found, "\n".join(found))
    time.sleep(COLLECTOR_SECONDS)
    found = settled(lambda: faults(shops, before), 60)
    checks("the controllers leave them as they are", not found, "\n".join(found))

    for shop in shops:
        shop.roll_out("app:3", replicas=3)
    found = settled(lambda: faults(shops))
    checks("a rollout completes in each namespace", not found, "\n".join(found))
    delete(cluster, {changed: NAMESPACE, deleted: OWNER})
    checks("a namespace and an owner are deleted with their dependents, and kube-apiserver was never restarted",
           cluster.apiserver.process.poll() is None, cluster.apiserver.log_tail())


def restore(cluster: Cluster, last_writes: Callable[[], None]) -> None:
    snapshot, restored = cluster.folder / "night.db", cluster.folder / "restored"
    cluster.save_snapshot(snapshot)
    last_writes()
    cluster.must_ctl("cluster", "restore", snapshot, f"--initial-cluster={peers(cluster, 3)}", f"--output={restored}")
    for member in cluster.members:
        member.pod.end()
    for number, member in enumerate(cluster.members):
        shutil.rmtree(member.data)
        (restored / f"m{number}").rename(member.data)
        member.pod.start()
    for member in cluster.members:
        member.pod.wait(member.is_ready)


def force(cluster: Cluster, last_writes: Callable[[], None]) -> None:
    """The only survivor was down during the writes."""
    survivor, *others = cluster.members
    survivor.pod.end()
    wait_for("the others have a leader", lambda: all(member.is_ready() for member in others))
    last_writes()
    for member in others:
        member.pod.end(signal.SIGKILL)
        shutil.rmtree(member.data)

    survivor.pod.command.append("--force-new-cluster")
    survivor.pod.start()
    survivor.pod.wait(survivor.is_ready)
    survivor.pod.end()
    survivor.pod.command.remove("--force-new-cluster")
    survivor.pod.start()
    survivor.pod.wait(survivor.is_ready)
    for number, member in enumerate(others, start=1):
        added = when_accepted(cluster, "member", "add", f"m{number}", "--learner",
                              f"--peer-urls=https://{member.address}:2380")
        member.pod.set("initial-cluster", peers(cluster, number + 1))
        member.pod.set("initial-cluster-state", "existing")
        member.pod.start()
        when_accepted(cluster, "member", "promote", added.split()[1])
        member.pod.wait(member.is_ready)


def when_accepted(cluster: Cluster, *words: str) -> str:
    """A change of members is refused for 5 s after a voter has connected, and until a learner has caught up."""
    for _ in range(30):
        if (done := cluster.ctl(*words)).returncode == 0:
            return done.stdout
        time.sleep(1)
    return cluster.must_ctl(*words)


def peers(cluster: Cluster, count: int) -> str:
    return ",".join(f"m{n}=https://{member.address}:2380" for n, member in enumerate(cluster.members[:count]))
