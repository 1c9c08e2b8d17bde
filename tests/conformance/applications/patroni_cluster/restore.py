"""Restores three members from an older snapshot, without further flags, while two Patroni nodes keep running.

    restore.py POSTGRESQL_PROGRAMS SERVER CLIENT

Both nodes must end with the restored configuration, follow later changes, and have one primary.
"""

import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
import urllib.request

from main import STREAMING_STANDBYS, Node, copy_patroni, memory_folder, running, wait_for
from members import Member, reserved, wait_until_healthy

CONFIGURATION = "/service/cluster/config"
MEMBER_FLAGS = ["--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls"]


def main() -> None:
    programs, server, client = sys.argv[1:]
    with (tempfile.TemporaryDirectory(prefix="lockstep-patroni-", dir=memory_folder()) as name, reserved(10) as ports,
          running() as nodes, open(f"{name}/members.log", "wb") as log):
        copy_patroni(pathlib.Path(name))
        members = [Member(server, name, list(zip(ports[:3], ports[3:6])), at, log) for at in range(3)]

        def ctl(*words: str) -> str:
            endpoint = f"--endpoints=127.0.0.1:{ports[0]}"
            return subprocess.run([client, endpoint, *words], check=True, capture_output=True, text=True).stdout

        def configure(note: str) -> None:
            settings = json.loads(ctl("get", CONFIGURATION, "--print-value-only"))
            ctl("put", CONFIGURATION, json.dumps({**settings, "note": note}))
            expect(nodes, note)

        etcd = {"hosts": [f"127.0.0.1:{member.port}" for member in members]}
        nodes += [Node(f"node{n}", pathlib.Path(name), programs, etcd, ports[6 + 2 * n:][:2]) for n in range(2)]
        wait_for("replication", nodes, lambda: any(node.ask(STREAMING_STANDBYS) for node in nodes))
        configure("saved")
        ctl("snapshot", "save", f"{name}/night.db")
        # A second restore of one file must pass the revisions and terms of the first, too.
        for turn in ["first", "second"]:
            for member in members:
                member.kill()
                member.start()
                wait_until_healthy(member.process, member.port, log)
            configure(f"lost before the {turn} restore")
            for member in members:
                member.kill()
            for member in members:
                flags = {flag: member.command[member.command.index(flag) + 1] for flag in MEMBER_FLAGS}
                shutil.rmtree(flags["--data-dir"])
                ctl("snapshot", "restore", f"{name}/night.db", *(f"{flag}={value}" for flag, value in flags.items()))
                member.start()
            expect(nodes, "saved")
            configure(f"new after the {turn} restore")
            wait_for("one primary", nodes, lambda: sum(node.is_primary() for node in nodes) == 1)
            print(f"ok: both nodes follow the {turn} restore", flush=True)


def expect(nodes: list[Node], note: str) -> None:
    def has_note(node: Node) -> bool:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{node.api_port}/config", timeout=5) as answer:
                return json.load(answer).get("note") == note
        except OSError:
            return False

    wait_for(f"the configuration `{note}`", nodes, lambda: all(map(has_note, nodes)))


if __name__ == "__main__":
    main()
