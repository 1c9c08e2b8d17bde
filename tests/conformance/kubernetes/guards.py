"""The undos that would harm Kubernetes, and those that need more than the store's history."""

import subprocess
import time
from collections.abc import Callable

from api import ApiError
from cluster import Cluster, report, settled
from shop import Shop, Survey, faults
from undo import BACKGROUND, COLLECTOR_SECONDS, DEFINITION, NAMESPACE, delete, must_work, open_shops, undo

Checks = Callable[..., None]


def undo_does_no_harm(checks: Checks, new_cluster: Callable[..., Cluster], _options) -> None:
    with new_cluster("guards") as cluster:
        the_last_secret_returns(checks, cluster)
        kind_of = open_shops(cluster, [NAMESPACE, BACKGROUND, DEFINITION])
        owners_wait_for_a_restart(checks, cluster, kind_of)
        shop = next(iter(kind_of))
        a_node_port_has_one_service(checks, cluster, Shop(cluster.api, "ports"))
        a_newer_claim_stays(checks, cluster, shop)
        the_archive_outlasts_a_compaction(checks, cluster, kind_of)
        a_secret_under_a_retired_key_stays_away(checks, cluster, shop)


def the_last_secret_returns(checks: Checks, cluster: Cluster) -> None:
    """Without a present Secret, the store does not show which key is in use. Nor does it show the restart that a new
    key needs: kube-apiserver renews its old Lease."""
    shop = Shop(cluster.api, "first")
    shop.add_secret("token")
    must_work([shop])
    before = Survey([shop])
    delete(cluster, {shop: NAMESPACE})
    cluster.stop_controllers()
    cluster.restart_apiserver()
    done = undo(cluster, shop, NAMESPACE)
    checks("the cluster's only Secret stays away", is_left_alone(done, "/registry/secrets/first/token"), report(done))
    cluster.must_kubectl("create", "secret", "generic", "probe")
    done = undo(cluster, shop, NAMESPACE, "--only-missing")
    found = faults([shop], before)
    checks("beside a new Secret, it returns", done.returncode == 0 and not found, f"{found} {report(done)}")
    cluster.start_controllers()


def owners_wait_for_a_restart(checks: Checks, cluster: Cluster, kind_of: dict) -> None:
    shops = list(kind_of)
    before = Survey(shops)
    delete(cluster, kind_of)
    deleted = Survey(shops)
    for shop, kind in kind_of.items():
        done = undo(cluster, shop, kind)
        written = Survey(shops).differences(deleted, shop.name)
        checks(f"{kind.name}: undo refuses while the same controller manager runs, and writes nothing",
               done.returncode == 1 and "kube-controller-manager" in done.stderr and not written,
               f"{written} {report(done)}")

    cluster.restart_controllers()
    for shop, kind in kind_of.items():
        done = undo(cluster, shop, kind)
        checks(f"{kind.name}: after a restart, undo exits with 0", done.returncode == 0, report(done))
    found = settled(lambda: faults(shops, before), 60)
    checks("the objects are as before, and work", not found, "\n".join(found))

    # A second undo must not take back what was done after the first.
    for shop, kind in kind_of.items():
        shop.create("ConfigMap", "newer", data={"kind": kind.name})
    shops[0].roll_out("app:3", replicas=3)
    shops[1].roll_out("app:3", replicas=3)
    must_work(shops)
    before = Survey(shops)
    said = [report(undo(cluster, shop, kind)) for shop, kind in kind_of.items()]
    time.sleep(COLLECTOR_SECONDS)
    found = faults(shops, before)
    checks("the same commands a second time change nothing", not found, "\n".join([*found, *said]))


def a_node_port_has_one_service(checks: Checks, cluster: Cluster, shop: Shop) -> None:
    def create(name: str, port: int, **spec: str) -> dict:
        ports = [{"port": 80, "nodePort": port}]
        return shop.create("Service", name, spec={"type": "NodePort", "ports": ports, **spec})

    def refusal(name: str, port: int, **spec: str) -> str:
        try:
            return f"created {create(name, port, **spec)['spec']}"
        except ApiError as error:
            return str(error)

    # kube-apiserver chooses ports and addresses of these low ranges last, so no other Service has them.
    key = f"/registry/services/specs/{shop.name}/old"
    old = create("old", 30080, clusterIP="10.96.0.80")
    for what, port, address in [("node port", 30080, "10.96.0.81"), ("address", 30081, "10.96.0.80")]:
        cluster.api("DELETE", shop.path("Service", "old"))
        create("rival", port, clusterIP=address)
        done = cluster.ctl("undo", key, "--yes")
        checks(f"a Service whose {what} is taken stays away",
               is_left_alone(done, key) and not cluster.api.find(shop.path("Service", "old")), report(done))
        cluster.api("DELETE", shop.path("Service", "rival"))
        done = cluster.ctl("undo", key, "--yes")
        returned = cluster.api.find(shop.path("Service", "old")) or {}
        checks("it returns when that is free", done.returncode == 0 and returned.get("spec") == old["spec"],
               report(done))
        said = refusal("rival", port, clusterIP=address)
        checks(f"kube-apiserver gives its {what} to no other Service", "already allocated" in said, said)


def a_newer_claim_stays(checks: Checks, cluster: Cluster, shop: Shop) -> None:
    revision = cluster.revision()
    shop.add_claim("newer")
    must_work([shop])
    before = Survey([shop])
    cluster.api("DELETE", shop.path("ConfigMap", "settings"))
    done = undo(cluster, shop, NAMESPACE, f"--to-revision={revision}")
    checks("an undo to an earlier revision leaves a newer claim alone",
           is_left_alone(done, f"/registry/persistentvolumeclaims/{shop.name}/newer"), report(done))
    found = settled(lambda: faults([shop], before), 30)
    checks("the claim is still bound, and the deleted ConfigMap is back", not found, found)


def the_archive_outlasts_a_compaction(checks: Checks, cluster: Cluster, kind_of: dict) -> None:
    shops = list(kind_of)
    before = Survey(shops)
    delete(cluster, kind_of)
    cluster.stop_controllers()
    cluster.must_ctl("compact", cluster.revision())
    for shop, kind in kind_of.items():
        done = undo(cluster, shop, kind)
        checks(f"{kind.name}: after a compaction, undo fails and names the archive",
               done.returncode != 0 and "archive" in done.stderr, report(done))
        done = undo(cluster, shop, kind, f"--archive-url={cluster.archive}")
        checks("with the archive, it exits with 0", done.returncode == 0, report(done))
    cluster.start_controllers()
    time.sleep(COLLECTOR_SECONDS)
    found = settled(lambda: faults(shops, before), 60)
    checks("the objects are as before, and work", not found, "\n".join(found))


def a_secret_under_a_retired_key_stays_away(checks: Checks, cluster: Cluster, shop: Shop) -> None:
    key, snapshot = f"/registry/secrets/{shop.name}/retired", cluster.folder / "night.db"
    shop.add_secret("retired")
    done = cluster.ctl("get", "--decode", key)
    checks("get --decode says that a Secret is encrypted", done.returncode == 1 and "encrypted" in done.stderr,
           report(done))
    cluster.save_snapshot(snapshot)
    cluster.api("DELETE", shop.path("Secret", "retired"))

    # Kubernetes' procedure. Its first step, a restart with the new key in second place, is for further API servers.
    cluster.write_keys(["key2", "key1"])
    cluster.restart_apiserver()
    secrets = cluster.must_kubectl("get", "secrets", "--all-namespaces", "-o", "json")
    cluster.must_kubectl("replace", "-f", "-", stdin=secrets)
    cluster.write_keys(["key2"])
    cluster.restart_apiserver()

    sources = {"archive": [f"--archive-url={cluster.archive}"], "snapshot": [f"--source={snapshot}", "--only-missing"]}
    for source, flags in sources.items():
        done = cluster.ctl("undo", key, "--yes", *flags)
        checks(f"a Secret under a retired key stays in the {source}",
               is_left_alone(done, key) and "key1" in done.stdout + done.stderr and not cluster.must_ctl("get", key),
               report(done))
    cluster.restart_apiserver()
    done = cluster.kubectl("get", "secrets", "--all-namespaces")
    checks("a restarted kube-apiserver is ready, and lists the Secrets", "token" in done.stdout, report(done))


def is_left_alone(done: subprocess.CompletedProcess, key: str) -> bool:
    return done.returncode == 1 and f"! {key}: " in done.stdout + done.stderr
