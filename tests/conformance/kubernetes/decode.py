"""Compares `get --decode` with the JSON of a real API server, and gives its output to `kubectl apply`."""

import collections
import json
import pathlib
import subprocess
from collections.abc import Callable, Iterator

from api import collection
from cluster import Cluster, report, wait_for
from kinds import EVERYTHING, create_every_kind, resources
from shop import Shop

Checks = Callable[..., None]
ABSENT = "(absent)"
# The one difference apart from resourceVersion. Go prints `null` for these times and lists if they are not set, where
# `get --decode` omits them. Kubernetes reads both alike.
NULL_IF_UNSET = {"eventTime", "firstTimestamp", "lastTimestamp", "lastHeartbeatTime", "lastProbeTime", "startedAt",
                 "currentMetrics", "topologyKeys"}


def objects_are_decoded(checks: Checks, new_cluster: Callable[..., Cluster], options) -> None:
    with new_cluster("decode", flags=EVERYTHING) as cluster:
        shop = create_every_kind(cluster)
        kinds = every_kind_is_as_served(checks, cluster)
        every_field_is_known(checks, cluster, kinds, options.fixtures)
        kubectl_applies_the_output(checks, cluster, shop)
        a_hidden_secret_cannot_be_applied(checks, cluster, shop)


def every_kind_is_as_served(checks: Checks, cluster: Cluster) -> set[tuple[str, str]]:
    """Returns the API version and the kind of all stored objects."""
    revision = cluster.revision()
    done = cluster.ctl("get", "--decode", "--prefix", "/registry/", f"--rev={revision}")
    items = json.loads(done.stdout or "{}").get("items", [])
    count = len(cluster.must_ctl("get", "--prefix", "/registry/", "--keys-only", f"--rev={revision}").split())
    checks(f"get --decode prints an object for each of {count} keys", (done.returncode, len(items)) == (0, count),
           f"{len(items)} objects, exit code {done.returncode}: {done.stderr}")
    decoded = {(item["apiVersion"], item["metadata"].get("uid")): item for item in items}

    # Resources with the same hash are views of the same keys, such as two versions of a kind.
    kind_of, served, compared = {}, collections.defaultdict(set), collections.defaultdict(set)
    found = collections.defaultdict(list)
    for version, resource in resources(cluster):
        # These CRDs of `kinds.yaml` have no objects.
        if resource["kind"] in ["Same", "Other"]:
            continue
        stored_as = resource["storageVersionHash"]
        kind_of[stored_as] = resource["kind"]
        path = f"{collection(version, resource['name'])}?resourceVersion={revision}&resourceVersionMatch=Exact"
        for item in cluster.api.items(path):
            name, uid = item["metadata"]["name"], item["metadata"]["uid"]
            served[stored_as].add(uid)
            if ours := decoded.get((version, uid)):
                if resource["kind"] == "Secret":
                    key = f"/registry/secrets/{item['metadata']['namespace']}/{name}"
                    ours = json.loads(cluster.must_ctl("get", "--decode", key))
                del item["metadata"]["resourceVersion"]
                compared[stored_as].add(uid)
                found[resource["kind"]] += differences(ours, {"apiVersion": version, "kind": resource["kind"], **item},
                                                       name)
    lacking = sorted(kind for stored_as, kind in kind_of.items() if not served[stored_as])
    checks(f"each of the {len(kind_of)} kinds that kube-apiserver stores has an object", not lacking, lacking)
    lacking = sorted(kind for stored_as, kind in kind_of.items() if served[stored_as] != compared[stored_as])
    checks("each object is decoded, in a version that kube-apiserver serves", not lacking, lacking)
    checks(f"all {sum(map(len, compared.values()))} equal its JSON, apart from resourceVersion and nulls",
           not any(found.values()), summary(found))
    return {(item["apiVersion"], item["kind"]) for item in items}


def every_field_is_known(checks: Checks, cluster: Cluster, kinds: set[tuple[str, str]], fixtures: pathlib.Path) -> None:
    """No valid object has all fields. Kubernetes' fixtures do, so they are written to the store directly."""
    found = {}
    for file in sorted(fixtures.glob("*.json")):
        expected = json.loads(file.read_text())
        if (expected.get("apiVersion"), expected.get("kind")) in kinds:
            key = f"/registry/fixtures/{file.stem}"
            subprocess.run([cluster.client, "put", key], input=file.with_suffix(".pb").read_bytes(), env=cluster.env,
                           check=True, capture_output=True)
            done = cluster.ctl("get", "--decode", key)
            found[file.stem] = [report(done)] if done.returncode else [*differences(json.loads(done.stdout), expected)]
    checks(f"{len(found)} fixtures with every field set equal their JSON", found and not any(found.values()),
           summary(found))


def kubectl_applies_the_output(checks: Checks, cluster: Cluster, shop: Shop) -> None:
    def contents() -> list:
        items = [cluster.api.find(shop.path(*it)) or {} for it in objects]
        return [[item.get(field) for field in ["spec", "data", "binaryData"]] for item in items]

    objects = [("Deployment", "web"), ("Secret", "rich"), ("Database", "orders"), ("ConfigMap", "rich"),
               ("ConfigMap", "settings")]
    selections = [[f"/registry/deployments/{shop.name}/web"], [f"/registry/secrets/{shop.name}/rich"],
                  [f"/registry/example.com/databases/{shop.name}/orders"],
                  ["--prefix", f"/registry/configmaps/{shop.name}/"]]
    # An object whose UID has changed since cannot be applied, so the controllers' ConfigMap is deleted, too.
    objects.append(("ConfigMap", "kube-root-ca.crt"))
    before, revision, snapshot = contents(), cluster.revision(), cluster.folder / "night.db"
    cluster.save_snapshot(snapshot)
    sources = {"cluster": [f"--rev={revision}"], "snapshot": [f"--source={snapshot}"],
               "archive": [f"--source={cluster.archive}", f"--rev={revision}"]}
    wait_for("the archive has the objects", lambda: not cluster.ctl("get", "none", *sources["archive"]).returncode)
    for source, flags in sources.items():
        for it in objects:
            if cluster.api.find(shop.path(*it)):
                cluster.api("DELETE", shop.path(*it))
        results = []
        for selection in selections:
            results.append(cluster.ctl("get", "--decode", *selection, *flags))
            results.append(cluster.kubectl("apply", "-f", "-", stdin=results[-1].stdout))
        failed = [report(done) for done in results if done.returncode]
        checks(f"kubectl apply creates objects and a list from the {source}", not failed and contents() == before,
               "\n".join(failed) or contents())


def a_hidden_secret_cannot_be_applied(checks: Checks, cluster: Cluster, shop: Shop) -> None:
    path = shop.path("Secret", "token")
    before = cluster.api("GET", path)
    listed = cluster.must_ctl("get", "--decode", "--prefix", f"/registry/secrets/{shop.name}/token")
    checks("a list hides a Secret's data", "(hidden)" in listed and before["data"]["text"] not in listed, listed)
    for what, expected in [("overwrite", before), ("create", None)]:
        if not expected:
            cluster.api("DELETE", path)
        for command in ["apply", "apply --server-side --force-conflicts", "replace" if expected else "create"]:
            done = cluster.kubectl(*command.split(), "-f", "-", stdin=listed)
            checks(f"kubectl {command} does not {what} it", done.returncode and cluster.api.find(path) == expected,
                   report(done))


def differences(ours: object, theirs: object, path: str = "") -> Iterator[str]:
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for name in ours | theirs:
            unset = None if name in NULL_IF_UNSET else ABSENT
            yield from differences(ours.get(name, unset), theirs.get(name, ABSENT), f"{path}.{name}")
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for number, pair in enumerate(zip(ours, theirs, strict=True)):
            yield from differences(*pair, f"{path}[{number}]")
    # In Python, 0 equals False.
    elif json.dumps(ours) != json.dumps(theirs):
        yield f"{path} is {json.dumps(ours):.200}, not {json.dumps(theirs):.200}"


def summary(found: dict[str, list[str]]) -> str:
    return "".join(f"\n  {kind}, of {len(lines)}: {line}" for kind, lines in found.items() for line in lines[:8])
