"""Deletes namespaces, workloads and CRDs, and brings each back with the manual's command. Nothing may be lost again.

Each deletion has a namespace of its own, so one stop of the controller manager serves many. In the first round, the
controller manager is stopped during the undos. In the second, it is restarted before them, and the same objects are
deleted again.
"""

import concurrent.futures
import dataclasses
import time
from collections.abc import Callable

from cluster import Cluster, report, settled, wait_for
from control_plane import Broken
from shop import DEFINITIONS, Shop, Survey, faults

# The garbage collector looks for new resources every 30 s. Only then does it judge the dependents of a custom resource.
COLLECTOR_SECONDS = 45
UNDOS_AT_ONCE = 10


@dataclasses.dataclass(frozen=True)
class Kind:
    """A kind of deletion. `{shop}` and `{definition}` in its texts stand for the names of a namespace and its CRD."""

    name: str
    fill: Callable[[Shop], None]
    path: str
    selection: str
    # The names of the objects that the deletion removes begin like one of these.
    removes: tuple[str, ...]
    policy: str = "Background"


def add_databases(shop: Shop) -> None:
    shop.add_database("orders")
    shop.add_database("users")


WEB = "/apis/apps/v1/namespaces/{shop}/deployments/web"
NAMESPACE = Kind("namespace", Shop.add_everything, "/api/v1/namespaces/{shop}", "--kubernetes-namespace={shop}", ("",))
BACKGROUND = Kind("background", Shop.add_web, WEB, "/registry/deployments/{shop}/web", ("web",))
FOREGROUND = dataclasses.replace(BACKGROUND, name="foreground", policy="Foreground")
OWNER = Kind("custom-owner", add_databases, "/apis/example.com/v1/namespaces/{shop}/databases/orders",
             "/registry/example.com/databases/{shop}/orders", ("orders",))
DEFINITION = Kind("crd", add_databases, DEFINITIONS + "/{definition}", "--kubernetes-resource={definition}",
                  ("orders", "users", "databases"))
KINDS = [NAMESPACE, BACKGROUND, FOREGROUND, OWNER, DEFINITION]


def deleted_objects_stay_back(checks: Callable[..., None], new_cluster: Callable[..., Cluster], options) -> None:
    with new_cluster("undo") as cluster:
        for_each_kind = range((options.undos + 1) // 2)
        kind_of = open_shops(cluster, [kind for _ in for_each_kind for kind in KINDS])
        undo_all(checks, cluster, kind_of, "stopped")
        undo_all(checks, cluster, dict(list(kind_of.items())[:options.undos // 2 * len(KINDS)]), "restarted")


def undo_all(checks: Callable[..., None], cluster: Cluster, kind_of: dict[Shop, Kind], way: str) -> None:
    shops = list(kind_of)
    before = Survey(shops)
    delete(cluster, kind_of)
    cluster.stop_controllers()
    if way == "restarted":
        cluster.start_controllers()
    with concurrent.futures.ThreadPoolExecutor(UNDOS_AT_ONCE) as pool:
        results = dict(zip(shops, pool.map(lambda shop: undo(cluster, shop, kind_of[shop]), shops), strict=True))
    (cluster.logs / f"undo-{way}.log").write_text("\n".join(map(report, results.values())))
    if way == "stopped":
        cluster.start_controllers()
    time.sleep(COLLECTOR_SECONDS)
    found = settled(lambda: faults(shops, before), 60)

    for kind in KINDS:
        own = [shop for shop in shops if kind_of[shop] is kind]
        failed = [report(results[shop]) for shop in own if results[shop].returncode]
        checks(f"{kind.name}, controller manager {way}: {len(own) - len(failed)} of {len(own)} undos exit with 0",
               not failed, failed and failed[0])
        its_faults = [fault for fault in found if any(fault.startswith(f"{shop.name}: ") for shop in own)]
        count = sum(len(before.objects[shop.name]) for shop in own)
        checks(f"their {count} objects are as before, and work", not its_faults, "\n".join(its_faults))
    checks("kube-apiserver lists all objects, with the Secrets", cluster.api.answers("/api/v1/secrets"), found[:1])


def open_shops(cluster: Cluster, kinds: list[Kind]) -> dict[Shop, Kind]:
    """Returns a working shop for each deletion. Its web server has had a rollout, so it has two ReplicaSets."""
    kind_of = {}
    for number, kind in enumerate(kinds):
        name = f"{kind.name}-{number}"
        kind_of[Shop(cluster.api, name, f"{name}.example.com" if kind is DEFINITION else "example.com")] = kind
    is_known_at = time.monotonic() + COLLECTOR_SECONDS
    for shop, kind in kind_of.items():
        wait_for(f"{shop.definition} is served", lambda shop=shop: cluster.api.find(shop.path("Database")))
        kind.fill(shop)
    must_work(list(kind_of))
    for shop in kind_of:
        if cluster.api.find(shop.path("Deployment", "web")):
            shop.roll_out("app:2")
    must_work(list(kind_of))
    time.sleep(max(0, is_known_at - time.monotonic()))
    return kind_of


def must_work(shops: list[Shop]) -> None:
    if found := settled(lambda: faults(shops), 300):
        raise Broken("\n".join(found))


def delete(cluster: Cluster, kind_of: dict[Shop, Kind]) -> None:
    """Returns when the controllers have removed everything that depends on the deleted objects."""
    def remains() -> list[str]:
        now = Survey(list(kind_of))
        return [f"{shop.name}: {its_kind} {name} is not deleted" for shop, kind in kind_of.items()
                for its_kind, name in now.objects[shop.name] if name.startswith(kind.removes)
                and (kind is DEFINITION or its_kind != "CRD")
                and (kind is NAMESPACE or its_kind not in ["Service", "EndpointSlice"])]

    for shop, kind in kind_of.items():
        cluster.api("DELETE", spell(kind.path, shop), {"propagationPolicy": kind.policy})
    if found := settled(remains):
        raise Broken("\n".join(found))


def undo(cluster: Cluster, shop: Shop, kind: Kind, *flags: str):
    return cluster.ctl("undo", spell(kind.selection, shop), "--yes", *flags)


def spell(text: str, shop: Shop) -> str:
    return text.format(shop=shop.name, definition=shop.definition)
