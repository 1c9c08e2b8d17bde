"""Kills the leader of three members again and again, and restarts each member, below a running kube-apiserver. No watch
of a client may end, and no watch cache may be filled again.

A slow fsync makes an election outlast the time in which the API server moves its watches to another member.
"""

import contextlib
import http.client
import json
import pathlib
import re
import signal
import ssl
import threading
import time
import urllib.request
from collections.abc import Callable

from api import admin_context, collection
from clients import Kubectl, Watch
from control_plane import ADDRESS, Broken, Kubeadm, until
from move import ADDRESSES, Member, start_control_plane

KILLS = 20
FSYNC_MS = 40
# Objects that are created during each fault.
COUNT = 12
# After a member's return, the API server has this long to connect to it, and to begin to refill a cache.
SETTLE_SECONDS = 4
# With -D, the child process is the server itself. strace stops a thread at every system call until its first traced
# one, so sigaltstack is traced, too: every thread calls it when it starts.
SLOW_FSYNC = ["strace", "-D", "-f", "--seccomp-bpf", "-qqq", "-o", "/dev/null", "--trace=fsync,fdatasync,sigaltstack",
              f"--inject=fsync,fdatasync:delay_exit={FSYNC_MS * 1000}"]


class Watches:
    """A client's watch of each resource. A fault may hit any resource, since each has its own watch of the store."""

    def __init__(self, kubectl: Kubectl, files: Kubeadm) -> None:
        self.context = admin_context(files)
        self.readers: dict[str, threading.Thread] = {}
        for line in kubectl("api-resources", "--verbs=watch", "--no-headers").splitlines():
            name, *_, version, _, _ = line.split()
            self.open(collection(version, name))

    def reopen_ended(self) -> list[str]:
        """Returns the resources whose watches had ended."""
        ended = [path for path, reader in self.readers.items() if not reader.is_alive()]
        for path in ended:
            self.open(path)
        return [path.rsplit("/", 1)[1] for path in ended]

    def open(self, path: str) -> None:
        def read(answer: http.client.HTTPResponse) -> None:
            with answer, contextlib.suppress(OSError, http.client.HTTPException):
                answer.read()

        def is_accepted() -> bool:
            try:
                answer = urllib.request.urlopen(f"https://{ADDRESS}:6443{path}?watch=1&resourceVersion=0",
                                                context=self.context)
            except OSError:
                # The API server refuses watches while it fills their cache.
                return False
            self.readers[path] = threading.Thread(target=read, args=[answer], daemon=True)
            self.readers[path].start()
            return True

        if not until(is_accepted):
            raise Broken(f"kube-apiserver accepts no watch of {path}")


def watches_survive_failovers(checks: Callable[..., None], files: Kubeadm, logs: pathlib.Path, server: pathlib.Path,
                              kubernetes: pathlib.Path) -> None:
    members = [Member(files, number, kubernetes, server, logs) for number in range(len(ADDRESSES))]
    for member in members:
        member.pod.wrapper = SLOW_FSYNC
    apiserver, kubectl = start_control_plane(members, files, kubernetes, logs)
    watches, watch = Watches(kubectl, files), Watch(kubectl, files.folder / "watch")
    fsync_ms = min(map(mean_fsync_ms, members))
    checks(f"an fsync takes {fsync_ms:.0f} ms", fsync_ms >= FSYNC_MS, "strace does not delay it")
    fills = cache_fills(kubectl)
    checks(f"kube-apiserver {files.release} has filled {fills} caches, and serves {len(watches.readers)} watches",
           fills and watches.readers)

    faults = [(f"kill {nth + 1} of the leader", None, signal.SIGKILL) for nth in range(KILLS)]
    faults += [(f"restart of member {nth}", member, signal.SIGTERM) for nth, member in enumerate(members)]
    created: list[str] = []
    for nth, (what, chosen, how) in enumerate(faults):
        member = chosen or let_the_busiest_lead(members, files)
        served = watch_count(member)
        names = [f"fault-{nth}-{n}" for n in range(COUNT)]
        with kubectl.create(files.folder / "objects.json", names) as creating:
            said = creating.stdout.readline()
            restart(member, how, members)
            created += re.findall(r"^configmap/(\S+)$", said + creating.stdout.read(), re.MULTILINE)
        ended = watches.reopen_ended()
        before, fills = fills, cache_fills(kubectl)
        checks(f"{what}, which served {served} watches: no client's watch ends, and no cache is refilled",
               not ended and fills == before, f"{fills - before} refills; {len(ended)} ended, such as {ended[:3]}")

    lacks = watch.lacks("ADDED", created)
    checks(f"one watch has seen all {len(created)} new objects", created and not lacks, f"not {len(lacks)}")
    watch.end()
    for pod in [apiserver, *(member.pod for member in members)]:
        pod.end(signal.SIGKILL)


def restart(member: Member, how: signal.Signals, members: list[Member]) -> None:
    member.pod.end(how)
    leader([other for other in members if other is not member])
    member.pod.start()
    member.pod.wait(member.is_ready)
    time.sleep(SETTLE_SECONDS)


def let_the_busiest_lead(members: list[Member], files: Kubeadm) -> Member:
    """Otherwise all watches would gather at a member that wins no election, and further kills would move none."""
    def call(member: Member, method: str, **request: str) -> dict:
        url = f"https://{member.address}:2379/v3/maintenance/{method}"
        try:
            with urllib.request.urlopen(url, json.dumps(request).encode(), timeout=30, context=context) as answer:
                return json.load(answer)
        except OSError as error:
            raise Broken(f"{url}: {error}") from error

    pki = files.folder / "pki/etcd"
    context = ssl.create_default_context(cafile=pki / "ca.crt")
    context.load_cert_chain(pki / "healthcheck-client.crt", pki / "healthcheck-client.key")
    busiest = max(members, key=watch_count)
    call(leader(members), "transfer-leadership", targetID=call(busiest, "status")["header"]["member_id"])
    if not until(lambda: leader(members) is busiest and watch_count(busiest)):
        raise Broken("no member with watches becomes the leader")
    return busiest


def leader(members: list[Member]) -> Member:
    leaders: list[Member] = []

    def is_elected() -> bool:
        leaders[:] = [member for member in members if metric(member, "etcd_server_is_leader")]
        return len(leaders) == 1

    if not until(is_elected):
        raise Broken("the members elect no leader")
    return leaders[0]


def watch_count(member: Member) -> int:
    return int(metric(member, "etcd_debugging_mvcc_watcher_total"))


def cache_fills(kubectl: Kubectl) -> int:
    return int(total(kubectl("get", "--raw", "/metrics"), "apiserver_watch_cache_initializations_total"))


def mean_fsync_ms(member: Member) -> float:
    count, seconds = (metric(member, f"etcd_disk_wal_fsync_duration_seconds_{part}") for part in ["count", "sum"])
    return 1000 * seconds / count


def metric(member: Member, name: str) -> float:
    try:
        with urllib.request.urlopen(f"http://{member.address}:2381/metrics", timeout=30) as answer:
            return total(answer.read().decode(), name)
    except OSError as error:
        raise Broken(f"the member at {member.address} has no metrics: {error}\n{member.pod.log_tail()}") from error


def total(page: str, name: str) -> float:
    values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", page, re.MULTILINE)
    if not values:
        raise Broken(f"there is no metric {name}")
    return sum(map(float, values))
