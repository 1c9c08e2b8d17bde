"""Runs two Patroni nodes that use the faulty member, crashes the primary during the fault, and waits for a failover.

    main.py POSTGRESQL_PROGRAMS FAULT_SECONDS TARGET FAULT_AT_SECONDS UNTIL_SECONDS RESULT_FILE

The figures:

* demotions: how often Patroni has demoted a primary before the crash;
* no_failover: 1 if the standby was not promoted while the fault lasted;
* failover_seconds: the time from the crash to the promotion, or to the end of the run if there was none.

Two primaries at the same time are a safety violation. Patroni's warnings are printed, for the timeline of the run.
"""

import contextlib
import ctypes
import json
import os
import pathlib
import pwd
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any

import psutil
import psycopg2

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "clients"))
from members import reserved

# The shortest TTL that Patroni accepts. It requires LOOP_WAIT + 2 * RETRY_TIMEOUT <= TTL, and gives each member a third
# of RETRY_TIMEOUT for an answer.
TTL_SECONDS = 20
LOOP_WAIT_SECONDS = 2
RETRY_TIMEOUT_SECONDS = 9
# A primary that cannot renew its lease from the start of the fault on has given up by then.
CRASH_AFTER_SECONDS = LOOP_WAIT_SECONDS + RETRY_TIMEOUT_SECONDS
SET_UP_SECONDS = 60
POLL_SECONDS = 0.2
# A run needs about 100 MB, and several may run at once.
MEMORY_FOLDER_BYTES = 1 << 30
# PostgreSQL refuses to run as root.
UNPRIVILEGED_USER = "nobody"
# The lines of Patroni's log that are printed.
NOTABLE = re.compile(r"^(WARNING|ERROR|CRITICAL) \S|Selected new etcd server|[Dd]emot|promoted self")
STREAMING_STANDBYS = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
PR_SET_CHILD_SUBREAPER = 36
IPC_RMID = 0
LIBC = ctypes.CDLL(None)


class Node:
    """A Patroni process with its PostgreSQL server."""

    def __init__(self, name: str, folder: pathlib.Path, programs: str, etcd: dict[str, Any], ports: list[int]) -> None:
        self.name, self.folder = name, folder
        self.api_port, self.port = ports
        self.data = folder / name
        self.log = folder / f"{name}.log"
        self.printed = 0
        self.connection: Any = None
        config = folder / f"{name}.yml"
        config.write_text(json.dumps(self.configuration(programs, etcd)))
        config.chmod(0o644)
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [str(folder / "venv/bin/python"), "-m", "patroni", str(config)], cwd=folder, stdin=subprocess.DEVNULL,
                stdout=log, stderr=log, env={"PATH": os.defpath, "HOME": str(folder), "LC_ALL": "C"}, **account())

    def configuration(self, programs: str, etcd: dict[str, Any]) -> dict[str, Any]:
        api, address = f"127.0.0.1:{self.api_port}", f"127.0.0.1:{self.port}"
        return {
            "scope": "cluster",
            "name": self.name,
            "etcd3": etcd,
            # urllib3 logs each request with its member.
            "log": {"format": "%(levelname)s %(message)s", "loggers": {"urllib3.connectionpool": "DEBUG"}},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": TTL_SECONDS, "loop_wait": LOOP_WAIT_SECONDS, "retry_timeout": RETRY_TIMEOUT_SECONDS},
                "initdb": ["no-sync", {"wal-segsize": "1"}, {"auth": "trust"}],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": programs,
                "data_dir": str(self.data),
                "pgpass": str(self.folder / f"{self.name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {
                    "fsync": "off", "shared_buffers": "4MB", "autovacuum": "off", "unix_socket_directories": "",
                    # The default leaves files in /dev/shm after a crash.
                    "dynamic_shared_memory_type": "mmap",
                },
            },
        }

    def ask(self, query: str) -> Any:
        """Returns the first value of the query's result, or None if PostgreSQL does not answer."""
        try:
            if not self.connection:
                self.connection = psycopg2.connect(host="127.0.0.1", port=self.port, user="postgres", connect_timeout=2)
                self.connection.autocommit = True
            with self.connection.cursor() as cursor:
                cursor.execute(query)
                return cursor.fetchone()[0]
        except psycopg2.Error:
            self.connection = None
            return None

    def is_primary(self) -> bool:
        return bool(self.ask("SELECT NOT pg_is_in_recovery()"))

    def logged(self) -> str:
        return self.log.read_text(errors="replace")

    def uses(self, member: str) -> bool:
        """Whether the node's last watch and its last request for a lease went to this member."""
        found = [re.findall(rf'(\S+) "POST /v3/{path}', self.logged()) for path in ["watch", "lease/"]]
        return all(members[-1:] == [member] for members in found)

    def print_news(self) -> None:
        lines = self.logged().split("\n")[:-1]
        for line in lines[self.printed:]:
            if NOTABLE.search(line):
                print(f"{self.name}: {line[:240]}", flush=True)
        self.printed = len(lines)

    def crash(self) -> None:
        """Kills Patroni first, so that it cannot release its lock, and then PostgreSQL."""
        self.process.kill()
        self.process.wait()
        pid_file = self.data / "postmaster.pid"
        with contextlib.suppress(FileNotFoundError, IndexError, psutil.NoSuchProcess):
            lines = pid_file.read_text().splitlines()
            pid_file.unlink()
            # The seventh line has the server's segment of shared memory, which would outlast it.
            LIBC.shmctl(int(lines[6].split()[1]), IPC_RMID, None)
            server = psutil.Process(int(lines[0]))
            kill([server, *server.children()])


def main() -> None:
    programs, *numbers, result = sys.argv[1:]
    fault_seconds, target, fault_at, until = map(int, numbers)
    member = os.environ["ETCDCTL_ENDPOINTS"].split(",")[target - 1]
    with (tempfile.TemporaryDirectory(prefix="lockstep-patroni-", dir=memory_folder()) as name, reserved(4) as ports,
          running() as nodes):
        folder = pathlib.Path(name)
        etcd = prepare(folder, member)
        nodes.append(Node("first", folder, programs, etcd, ports[:2]))
        nodes.append(Node("second", folder, programs, etcd, ports[2:]))
        wait_for("a standby", nodes, lambda: any("and following a leader" in node.logged() for node in nodes))
        wait_for("replication", nodes, lambda: any(node.ask(STREAMING_STANDBYS) for node in nodes))
        wait_for(f"both nodes to use {member}", nodes, lambda: all(node.uses(member) for node in nodes))
        print("ready", flush=True)
        figures = observe(nodes, fault_at + CRASH_AFTER_SECONDS, fault_at + fault_seconds, until)
    pathlib.Path(result).write_text(json.dumps(figures))


@contextlib.contextmanager
def running() -> Iterator[list[Node]]:
    """A list for the nodes. They end with the block, and so do all other child processes."""
    # Patroni detaches PostgreSQL. This keeps it among our descendants.
    LIBC.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    nodes: list[Node] = []
    try:
        yield nodes
    finally:
        for node in nodes:
            node.crash()
        while descendants := psutil.Process().children(recursive=True):
            kill(descendants)
            psutil.wait_procs(descendants, timeout=1)


def memory_folder() -> str | None:
    """A folder in memory, if there is a suitable one. The nodes' thousands of files would delay the members' disk."""
    with contextlib.suppress(FileNotFoundError):
        status = os.statvfs("/dev/shm")
        if status.f_bavail * status.f_frsize >= MEMORY_FOLDER_BYTES and not status.f_flag & os.ST_NOEXEC:
            return "/dev/shm"
    return None


def account() -> dict[str, Any]:
    """The options of Popen that select the user of the nodes."""
    if os.geteuid() != 0:
        return {}
    user = pwd.getpwnam(UNPRIVILEGED_USER)
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


def copy_patroni(folder: pathlib.Path) -> None:
    """Also gives the folder's files to the nodes' user."""
    shutil.copytree(sys.prefix, folder / "venv", symlinks=True, ignore=shutil.ignore_patterns("pip", "setuptools"))
    if user := account():
        for path in [folder, *folder.rglob("*")]:
            os.chown(path, user["user"], user["group"], follow_symlinks=False)


def prepare(folder: pathlib.Path, member: str) -> dict[str, Any]:
    """Copies Patroni and the certificates to where the nodes' user can read them. Returns the section `etcd3`."""
    files = {name: shutil.copy(os.environ[f"ETCDCTL_{name.upper()}"], str(folder / f"{name}.pem"))
             for name in ["cacert", "cert", "key"]}
    copy_patroni(folder)
    # With `hosts` alone, Patroni begins at a random member. `url` selects the first one. Patroni takes the credentials
    # from `url` at its start, and from their own settings after that.
    first = urllib.parse.urlsplit(member)
    name, password = os.environ["ETCDCTL_USER"], os.environ["ETCDCTL_PASSWORD"]
    return {"url": f"{first.scheme}://{name}:{password}@{first.netloc}", "username": name, "password": password,
            "hosts": os.environ["ETCDCTL_ENDPOINTS"].split(","), **files}


def wait_for(what: str, nodes: list[Node], condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + SET_UP_SECONDS
    while not condition():
        if time.monotonic() > deadline or any(node.process.poll() is not None for node in nodes):
            logs = "\n".join(f"{node.name}: {line}" for node in nodes for line in node.logged().splitlines()[-30:])
            # PostgreSQL logs the word that would start the scenario.
            sys.exit(f"{logs.replace('ready', 'READY')}\nthe set-up has failed while it waited for {what}")
        time.sleep(POLL_SECONDS)
    for node in nodes:
        node.printed = node.logged().count("\n")


def observe(nodes: list[Node], crash_at: int, fault_end: int, until: int) -> dict[str, float]:
    """Crashes the primary, and returns the figures. The times are seconds from now."""
    began = time.monotonic()
    first_primary = next(node for node in nodes if node.is_primary())

    def poll_until(end: int, condition: Callable[[], bool] = lambda: False) -> float:
        while time.monotonic() - began < end and not condition():
            # The third query excludes a switch between the first two.
            if nodes[0].is_primary() and nodes[1].is_primary() and nodes[0].is_primary():
                sys.exit("safety violation: both nodes are primaries")
            time.sleep(POLL_SECONDS)
            for node in nodes:
                node.print_news()
        return time.monotonic() - began

    poll_until(crash_at)
    demotions = sum(node.logged().count("Demoting self (") for node in nodes)
    # If the primary has been demoted and has no successor yet, it is still the one to crash.
    primary, standby = sorted(nodes, key=lambda node: (node.is_primary(), node is first_primary), reverse=True)
    primary.crash()
    crashed = time.monotonic() - began
    print(f"{primary.name}: killed", flush=True)
    promoted = poll_until(until, standby.is_primary)
    poll_until(until)
    return {
        "demotions": demotions,
        "no_failover": int(promoted >= min(fault_end, until)),
        "failover_seconds": round(promoted - crashed, 1),
    }


def kill(processes: list[psutil.Process]) -> None:
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()


if __name__ == "__main__":
    main()
