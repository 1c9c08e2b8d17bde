"""Restores three members from an older snapshot, without further flags, while a kube-apiserver keeps running.

Its cache must end with the restored objects, and a watcher from before the restore must be told to list again.
"""

import json
import pathlib
import shutil
import signal
from collections.abc import Callable

from clients import SPACE, Kubectl, Store, Watch
from control_plane import Kubeadm, run, until
from move import ADDRESSES, Member, start_control_plane

COUNT = 20
OBJECTS = f"/api/v1/namespaces/{SPACE}/configmaps"
MEMBER_FLAGS = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")


def an_api_server_follows_a_restore(checks: Callable[..., None], files: Kubeadm, logs: pathlib.Path,
                                    server: pathlib.Path, client: pathlib.Path, kubernetes: pathlib.Path) -> None:
    members = [Member(files, number, kubernetes, server, logs) for number in range(len(ADDRESSES))]
    apiserver, kubectl = start_control_plane(members, files, kubernetes, logs)

    def create(kind: str) -> set[str]:
        names = [f"{kind}-{n}" for n in range(COUNT)]
        kubectl.create(files.folder / "objects.json", names).communicate()
        return set(names)

    # A second restore of one file must pass the revisions of the first, too.
    saved, snapshot = create("saved"), files.folder / "night.db"
    Store(client, files.folder / "pki/etcd", ADDRESSES[0])("snapshot", "save", snapshot)
    for turn in ["first", "second"]:
        create(f"lost-{turn}")
        kubectl("delete", "configmap", "saved-0")
        seen = json.loads(kubectl("get", "--raw", OBJECTS))["metadata"]["resourceVersion"]
        for member in members:
            member.pod.end(signal.SIGKILL)
        for member in members:
            shutil.rmtree(member.data)
            run([client, "snapshot", "restore", snapshot,
                 *(word for word in member.pod.command if word.startswith(MEMBER_FLAGS))])
            member.pod.start()
        for member in members:
            member.pod.wait(member.is_ready)

        is_restored = until(lambda: cached(kubectl) == saved)
        checks(f"after the {turn} restore, the cache has the restored objects", is_restored, cached(kubectl))
        said = kubectl("get", "--raw", f"{OBJECTS}?watch=1&timeoutSeconds=5&resourceVersion={seen}")
        checks("a watcher from before the restore must list again", '"code":410' in said, said)
        watch = Watch(kubectl, files.folder / "watch")
        lacks = watch.lacks("ADDED", create(f"new-{turn}"))
        checks("a new watcher sees new objects", not lacks, lacks)
        watch.end()
    checks("kube-apiserver was not restarted", apiserver.process.poll() is None, apiserver.log_tail())

    for pod in [apiserver, *(member.pod for member in members)]:
        pod.end(signal.SIGKILL)


def cached(kubectl: Kubectl) -> set[str] | None:
    """The objects in the watch cache; `None` while it is being filled."""
    path = f"{OBJECTS}?resourceVersion=0"
    if not kubectl.is_served(path):
        return None
    return {item["metadata"]["name"] for item in json.loads(kubectl("get", "--raw", path))["items"]}
