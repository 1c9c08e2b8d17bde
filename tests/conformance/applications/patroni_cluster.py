"""Installs Patroni, and finds PostgreSQL. patroni_cluster/main.py runs two nodes of them, and crashes the primary.

`patroni_cluster.py SERVER CLIENT` runs patroni_cluster/restore.py instead.
"""

import os
import pathlib
import shutil
import sys

from application import HERE, Application, Missing, kept, quietly

SOURCES = HERE / "patroni_cluster"
# The primary crashes after 11 s, and its lease ends up to 20 s later. The rest is for the standby.
FAULT_SECONDS = 40
SYSTEM_PYTHON = "/usr/bin/python3"


def command(script: str) -> list[str]:
    programs = postgresql()
    venv = kept("patroni", [SOURCES / "requirements.txt"], make_venv)
    return [str(venv / "bin/python"), "-B", str(SOURCES / script), str(programs)]


def postgresql() -> pathlib.Path:
    """Returns the folder with the programs of PostgreSQL. Debian keeps it out of PATH."""
    found = shutil.which("initdb") or max(pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if not found:
        raise Missing("there is no PostgreSQL server")
    return pathlib.Path(found).resolve().parent


def make_venv(folder: pathlib.Path) -> None:
    # Under root, the nodes run as another user, who cannot start a Python in root's home.
    python = SYSTEM_PYTHON if os.geteuid() == 0 and os.access(SYSTEM_PYTHON, os.X_OK) else sys.executable
    quietly([python, "-m", "venv", str(folder)])
    quietly([str(folder / "bin/python"), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps",
             "-r", str(SOURCES / "requirements.txt")])


APPLICATION = Application(
    name="patroni",
    install=lambda: [*command("main.py"), str(FAULT_SECONDS)],
    flags=["--tls", "--users"],
    fault_seconds=FAULT_SECONDS,
    # The last renewal of the lease is up to 2 s before the crash, and a request to a silent member takes 3 s.
    figures={"demotions": 0, "no_failover": 0, "failover_seconds": 5},
)

if __name__ == "__main__":
    words = [*command("restore.py"), *map(os.path.abspath, sys.argv[1:])]
    os.execv(words[0], words)
