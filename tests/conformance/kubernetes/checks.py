"""Starts a control plane of Kubernetes on lockstepd, and checks that it works. `run.py` runs this program in
namespaces of its own. Its one argument is a JSON object with the options of `run.py` and the paths of the programs.
"""

import functools
import json
import pathlib
import re
import signal
import subprocess
import sys
import time
import types
import urllib.request

from clients import SPACE, Kubectl, Store, Watch
from cluster import Cluster, keep_running
from control_plane import ADDRESS, Broken, Kubeadm, Pod, attempt, run, until
from converge import controllers_converge
from decode import objects_are_decoded
from e2e import conformance_tests_pass
from failover import cache_fills, leader, metric, restart, watch_count, watches_survive_failovers
from full_disk import a_full_disk_fails_no_write
from guards import undo_does_no_harm
from move import ADDRESSES, ALL_ADDRESSES, Member, a_live_cluster_moves, start_control_plane
from restore import an_api_server_follows_a_restore
from undo import deleted_objects_stay_back

WITH_CONTROLLERS = {"undo": deleted_objects_stay_back, "guards": undo_does_no_harm, "converge": controllers_converge,
                    "decode": objects_are_decoded, "e2e": conformance_tests_pass}
COUNT = 300
PROBES = ["startupProbe", "livenessProbe", "readinessProbe"]


def main():
    given = json.loads(sys.argv[1])
    paths = {name: pathlib.Path(path) for name, path in given.pop("paths").items()}
    options = types.SimpleNamespace(**given, **paths)
    checks = Checks()
    try:
        # This file system exists only in the namespace, so nothing remains of it, however the script ends.
        run(["mount", "-t", "tmpfs", "tmpfs", options.folder])
        run(["ip", "link", "set", "lo", "up"])
        for address in ALL_ADDRESSES:
            run(["ip", "address", "add", f"{address}/32", "dev", "lo"])
        if options.part == "shell":
            with new_cluster(options, "shell") as cluster:
                return keep_running(cluster, options.command)
        if options.part not in WITH_CONTROLLERS:
            run_without_controllers(checks, options)
        for part, run_part in WITH_CONTROLLERS.items():
            if options.part == part or (options.part == "all" and options.server.name.startswith("lockstepd")):
                run_part(checks, functools.partial(new_cluster, options), options)
    except (Broken, subprocess.TimeoutExpired) as e:
        checks("a step on which the other checks depend", False, e)
    print(f"\nkubernetes: {checks.passed} passed, {checks.failed} failed; logs: {options.logs}")
    return int(checks.failed > 0)


def new_cluster(options, name, server=None, **settings):
    return Cluster(options.folder / name, options.logs, server or options.server, options.client, options.packaged,
                   **settings)


def run_without_controllers(checks, options):
    part, folder, logs = options.part, options.folder, options.logs
    server, client, kubernetes = options.server, options.client, options.kubernetes
    # The server may be an etcd, which has no replicas, and uses revisions again after a restore.
    if part == "replica" or (part == "all" and server.name.startswith("lockstepd")):
        files = Kubeadm(kubernetes / "kubeadm", folder / "replica", ALL_ADDRESSES)
        a_replica_is_enough(checks, files, logs, server, client, kubernetes)
    if part == "restore" or (part == "all" and server.name.startswith("lockstepd")):
        files = Kubeadm(kubernetes / "kubeadm", folder / "restore", ADDRESSES)
        an_api_server_follows_a_restore(checks, files, logs, server, client, kubernetes)
    if part in ["all", "failover"]:
        files = Kubeadm(kubernetes / "kubeadm", folder / "failover", ADDRESSES)
        watches_survive_failovers(checks, files, logs, server, kubernetes)
    if part in ["all", "full-disk"]:
        files = Kubeadm(kubernetes / "kubeadm", folder / "full-disk", ADDRESSES)
        a_full_disk_fails_no_write(checks, files, logs, server, kubernetes)
    if part != "all":
        return

    files = Kubeadm(options.next_kubeadm, folder / "next")
    member = Pod(files, "etcd", kubernetes, server, logs / "next-etcd.log")
    starts_in_place_of_etcd(checks, member, files.release)
    member.end()

    files = Kubeadm(kubernetes / "kubeadm", folder / "move", ADDRESSES)
    a_live_cluster_moves(checks, files, logs, server, client, kubernetes, options.old_etcd)

    files = Kubeadm(kubernetes / "kubeadm", folder / "machine")
    member = Pod(files, "etcd", kubernetes, server, logs / "etcd.log")
    starts_in_place_of_etcd(checks, member, files.release)
    apiserver = Pod(files, "kube-apiserver", kubernetes, kubernetes / "kube-apiserver", logs / "kube-apiserver.log")
    apiserver.start()
    kubectl = Kubectl(kubernetes / "kubectl", files.kubeconfig)
    apiserver.wait(lambda: kubectl.is_served("/readyz"))
    kubectl("create", "namespace", SPACE)

    store = Store(client, files.folder / "pki/etcd")
    watch = Watch(kubectl, folder / "watch")
    health_checks_are_green(checks, kubectl)
    objects_are_stored(checks, kubectl, store, watch, folder)
    the_watch_cache_works(checks, kubectl, apiserver)
    nothing_is_lost(checks, kubectl, member, watch, folder)
    health_checks_are_green(checks, kubectl)
    leases_are_kept(checks, store)
    watch.end()
    for pod in [apiserver, member]:
        pod.end(signal.SIGKILL)


class Checks:
    """Prints the result of each check, and counts them."""

    def __init__(self):
        self.passed, self.failed, self.began = 0, 0, time.monotonic()

    def __call__(self, what, holds, details=""):
        self.passed, self.failed = self.passed + bool(holds), self.failed + (not holds)
        result = f"ok      {what}" if holds else f"FAILED  {what}: {details}"
        print(f"{time.monotonic() - self.began:4.0f} s  {result}", flush=True)


def a_replica_is_enough(checks, files, logs, server, client, kubernetes):
    """kube-apiserver has one endpoint: a replica of three voters."""
    *voters, replica = (Member(files, number, kubernetes, server, logs) for number in range(len(ALL_ADDRESSES)))
    at_voter, store = (Store(client, files.folder / "pki/etcd", member.address) for member in [voters[0], replica])
    for voter in voters:
        voter.pod.start()
    for voter in voters:
        voter.pod.wait(voter.is_ready)
    # A cluster accepts a new member only after its voters have been connected for 5 s.
    add = ["member", "add", f"m{len(voters)}", "--learner", f"--peer-urls=https://{replica.address}:2380"]
    if not until(lambda: attempt([*at_voter.command, *add]).returncode == 0):
        at_voter(*add)
    replica.pod.set("replica", "true")
    apiserver, kubectl = start_control_plane([replica], files, kubernetes, logs)
    checks(f"kube-apiserver {files.release} starts on a replica, which is ready",
           answers(f"http://{replica.address}:2381/readyz"))

    watch = Watch(kubectl, files.folder / "watch")
    health_checks_are_green(checks, kubectl)
    objects_are_stored(checks, kubectl, at_voter, watch, files.folder)
    the_watch_cache_works(checks, kubectl, apiserver)
    served = [watch_count(member) for member in [replica, *voters]]
    checks(f"the replica serves {served[0]} watches, and the voters none", served[0] and not any(served[1:]), served)

    fills = cache_fills(kubectl)
    for what, member in [("leader", leader(voters)), ("replica", replica)]:
        restart(member, signal.SIGKILL, voters)
        until(lambda: kubectl.is_served("/readyz"))
        said, _ = kubectl.create(files.folder / "after.json", [what]).communicate()
        checks(f"after a kill of the {what}, the watch sees a new object", not watch.lacks("ADDED", [what]), said)
        before, fills = fills, cache_fills(kubectl)
        checks("no cache was refilled", fills == before, f"{fills - before} refills")
    leases_are_kept(checks, store)
    checks("the replica still has no vote", metric(replica, "etcd_server_is_learner"), store("member", "list"))
    watch.end()
    for pod in [apiserver, *(member.pod for member in [replica, *voters])]:
        pod.end(signal.SIGKILL)


def starts_in_place_of_etcd(checks, member, release):
    member.start()
    member.wait(lambda: all(answers(member.url(probe)) for probe in PROBES))
    checks(f"the server runs with the command line of kubeadm {release}, and answers its probes", True)


def answers(url):
    try:
        with urllib.request.urlopen(url, timeout=5) as answer:
            return answer.status == 200
    except OSError:
        return False


def health_checks_are_green(checks, kubectl):
    for path in ["/livez", "/readyz"]:
        until(lambda: kubectl.is_served(path))
        report = kubectl("get", "--raw", f"{path}?verbose")
        lines = [line for line in report.splitlines() if "etcd" in line]
        checks(f"kube-apiserver's {path}: {', '.join(lines)}",
               lines and all(line.startswith("[+]") and line.endswith(" ok") for line in lines), report)


def objects_are_stored(checks, kubectl, store, watch, folder):
    names = [f"a{n:03}" for n in range(COUNT)]
    said, _ = kubectl.create(folder / "a.json", names).communicate()
    checks(f"create {COUNT} objects", said.split() == [f"configmap/{name}" for name in names], said)
    lacks = watch.lacks("ADDED", names)
    checks("the watch sees each of them", not lacks, lacks)
    listed = kubectl.config_maps()
    checks("list them", sorted(listed) == names, sorted(listed))
    listed = kubectl("get", "configmaps", "--chunk-size=70", "-o", "name")
    checks("list them in pages", listed == said, listed)
    keys = store.keys(f"/registry/configmaps/{SPACE}/")
    checks("lockstepctl finds them with kubeadm's certificate", keys == names, keys)

    kubectl("label", "configmaps", "--all", "step=two")
    lacks = watch.lacks("MODIFIED", names)
    checks("update them; the watch sees that", not lacks, lacks)
    values = {item["metadata"].get("labels", {}).get("step") for item in kubectl.config_maps().values()}
    checks("read the new values", values == {"two"}, values)

    # One request for all, because kubectl itself would delete only five objects a second.
    kubectl("delete", "--raw", f"/api/v1/namespaces/{SPACE}/configmaps?labelSelector=half%3Deven")
    lacks = watch.lacks("DELETED", names[::2])
    checks("delete half of them; the watch sees that", not lacks, lacks)
    listed = sorted(kubectl.config_maps())
    checks("the others are still there", listed == names[1::2], listed)


def the_watch_cache_works(checks, kubectl, apiserver):
    # A list of this kind ends with a bookmark, for which the cache requests the watch's progress from the store.
    query = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true&timeoutSeconds=3"
    events = kubectl("get", "--raw", f"/api/v1/namespaces/{SPACE}/configmaps?{query}")
    is_whole = events.count('"ADDED"') == COUNT // 2 and "initial-events-end" in events
    checks("a watch begins with a list", is_whole, events)
    metrics = kubectl("get", "--raw", "/metrics")
    reads = re.findall(r'^apiserver_watch_cache_consistent_read_total\{(.*)\} (\d+)$', metrics, re.M)
    good = sum(int(count) for labels, count in reads if 'fallback="false"' in labels and 'success="true"' in labels)
    checks(f"consistent reads from the watch cache: {good}", good > 0, reads)
    complaints = [line for line in apiserver.read_log().splitlines() if "storage feature" in line]
    checks("no storage feature is missing", not complaints, complaints[:3])


def nothing_is_lost(checks, kubectl, member, watch, folder):
    """Kills the server while objects are created, and starts it again on its data."""
    before = kubectl.config_maps()
    names = [f"b{n:03}" for n in range(COUNT)]
    creating = kubectl.create(folder / "b.json", names)
    first = [creating.stdout.readline() for _ in range(COUNT // 5)]
    member.end(signal.SIGKILL)
    checks("kube-apiserver notices that the server is gone", until(lambda: not kubectl.is_served("/readyz/etcd")))
    member.start()
    member.wait(lambda: answers(member.url("readinessProbe")))
    rest, _ = creating.communicate()
    lines = [*first, *rest.splitlines()]
    created = [line.strip().removeprefix("configmap/") for line in lines if line.startswith("configmap/")]
    after = kubectl.config_maps()
    lost = [name for name in [*before, *created] if name not in after or before.get(name, after[name]) != after[name]]
    checks(f"after a crash, all {len(before)} older objects and {len(created)} newer ones are there", not lost, lost)
    said, _ = kubectl.create(folder / "c.json", ["c000"]).communicate()
    checks("a further object can be created", said == "configmap/c000\n", said)
    lacks = watch.lacks("ADDED", [*created, "c000"])
    checks("the watch from before the crash sees the new objects", not lacks, lacks)


def leases_are_kept(checks, store):
    # kube-apiserver renews the lease of this key every 10 s. Without that it would expire after 15 s.
    lease = json.loads(store("get", f"/registry/masterleases/{ADDRESS}", "-w", "json"))["kvs"][0]["lease"]
    answer = store("lease", "timetolive", f"{lease:x}")
    checks("the lease of kube-apiserver is alive", "remaining(" in answer, answer)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
