"""Starts a control plane of Kubernetes on lockstepd, and checks that it works. `run.py` runs this program in
namespaces of its own.

    checks.py all|failover|replica FOLDER LOGS LOCKSTEPD LOCKSTEPCTL KUBERNETES [NEXT_KUBEADM ETCD]

KUBERNETES is the directory with the programs of one release. NEXT_KUBEADM is the kubeadm of another release, and ETCD is
a real etcd. Only `all` needs these two.
"""

import json
import pathlib
import re
import signal
import subprocess
import sys
import time
import urllib.request

from clients import SPACE, Kubectl, Store, Watch
from control_plane import ADDRESS, Broken, Kubeadm, Pod, attempt, run, until
from failover import cache_fills, leader, metric, restart, watch_count, watches_survive_failovers
from full_disk import a_full_disk_fails_no_write
from move import ADDRESSES, ALL_ADDRESSES, Member, a_live_cluster_moves, start_control_plane
from restore import an_api_server_follows_a_restore

COUNT = 300
PROBES = ["startupProbe", "livenessProbe", "readinessProbe"]


def main():
    checks = Checks()
    try:
        run_all(checks, sys.argv[1], *map(pathlib.Path, sys.argv[2:]))
    except (Broken, subprocess.TimeoutExpired) as e:
        checks("a step on which the other checks depend", False, e)
    print(f"\nkubernetes: {checks.passed} passed, {checks.failed} failed; logs: {sys.argv[3]}")
    return int(checks.failed > 0)


def run_all(checks, part, folder, logs, server, client, kubernetes, next_kubeadm=None, etcd=None):
    # This file system exists only in the namespace, so nothing remains of it, however the script ends.
    run(["mount", "-t", "tmpfs", "tmpfs", folder])
    run(["ip", "link", "set", "lo", "up"])
    for address in ALL_ADDRESSES:
        run(["ip", "address", "add", f"{address}/32", "dev", "lo"])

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

    files = Kubeadm(next_kubeadm, folder / "next")
    member = Pod(files, "etcd", kubernetes, server, logs / "next-etcd.log")
    starts_in_place_of_etcd(checks, member, files.release)
    member.end()

    files = Kubeadm(kubernetes / "kubeadm", folder / "move", ADDRESSES)
    a_live_cluster_moves(checks, files, logs, server, client, kubernetes, etcd)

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
    a_deleted_namespace_is_undone(checks, kubectl, store, folder)
    leases_are_kept(checks, store)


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
    replica.set("replica", "true")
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


def a_deleted_namespace_is_undone(checks, kubectl, store, folder):
    """No controllers run here, so kubectl sends the requests of the one that empties a namespace."""
    def identities():
        return {name: (item["metadata"]["uid"], item.get("data")) for name, item in kubectl.config_maps().items()}

    kubectl("create", "secret", "generic", "password", "--from-literal=text=open")
    before, secret = identities(), kubectl("get", "secret", "password", "-o", "jsonpath={.metadata.uid} {.data}")
    revision = json.loads(store("get", "none", "-w", "json"))["header"]["revision"]
    kubectl("delete", "namespace", SPACE, "--wait=false")
    for kind in ["configmaps", "secrets"]:
        kubectl("delete", "--raw", f"/api/v1/namespaces/{SPACE}/{kind}")
    emptied = folder / "emptied.json"
    emptied.write_text(json.dumps({**json.loads(kubectl("get", "namespace", SPACE, "-o", "json")), "spec": {}}))
    kubectl("replace", "--raw", f"/api/v1/namespaces/{SPACE}/finalize", "-f", emptied)
    checks("the namespace is deleted", not kubectl.is_served(f"/api/v1/namespaces/{SPACE}") and not identities())

    said = store("undo", f"--kubernetes-namespace={SPACE}", f"--to-revision={revision}", "--yes")
    checks(f"undo: {said.splitlines()[-1]}", identities() == before, said)
    checks("its secret is back", kubectl("get", "secret", "password", "-o", "jsonpath={.metadata.uid} {.data}") == secret)
    phase = kubectl("get", "namespace", SPACE, "-o", "jsonpath={.status.phase}")
    said, _ = kubectl.create(folder / "d.json", ["d000"]).communicate()
    checks("the namespace is active, and takes new objects", (phase, said) == ("Active", "configmap/d000\n"), said)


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
