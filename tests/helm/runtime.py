"""Runs a command in the image's files, as a container: read-only, with volumes, and as process 1.

`Image.start` runs this file as a program. That enters the container, and passes signals and the exit code on.
"""

import copy
import ctypes
import json
import os
import pathlib
import signal
import subprocess
import sys
from typing import IO

CLONE_NEWNS, CLONE_NEWPID, CLONE_NEWNET = 0x20000, 0x20000000, 0x40000000
MS_RDONLY, MS_REMOUNT, MS_BIND = 1, 32, 4096
# Every container has these. A static program takes its random numbers from them.
DEVICES = ["/dev/null", "/dev/random", "/dev/urandom"]
# A path on the machine, its place in the container, and whether it is read-only.
Mount = tuple[str, str, bool]


class Image:
    def __init__(self, archive: pathlib.Path, folder: pathlib.Path) -> None:
        self.root = folder / "root"
        self.root.mkdir(parents=True)
        subprocess.run(["tar", "-xf", archive, "-C", folder], check=True)
        manifest = json.loads((folder / "manifest.json").read_text())[0]
        self.tag: str = manifest["RepoTags"][0]
        self.config: dict = json.loads((folder / manifest["Config"]).read_text())["config"]
        for layer in manifest["Layers"]:
            subprocess.run(["tar", "-xpf", folder / layer, "--numeric-owner", "-C", self.root], check=True)

    def with_programs(self, programs: tuple[pathlib.Path, ...], root: pathlib.Path) -> "Image":
        other = copy.copy(self)
        other.root = root
        subprocess.run(["cp", "--archive", "--link", self.root, root], check=True)
        subprocess.run(["install", *programs, root / "usr/local/bin"], check=True)
        return other

    def start(self, command: list[str], env: dict[str, str], mounts: list[Mount], network: str, user: int,
              output: IO[bytes] | int) -> subprocess.Popen:
        mounts = [*mounts, *((device, device, False) for device in DEVICES)]
        (self.root / "proc").mkdir(exist_ok=True)
        for source, target, _ in mounts:
            place = self.root / target.lstrip("/")
            place.parent.mkdir(parents=True, exist_ok=True)
            if os.path.isdir(source):
                place.mkdir(exist_ok=True)
            elif not place.exists():
                place.touch()
        env = {**dict(variable.split("=", 1) for variable in self.config["Env"]), **env}
        order = json.dumps([str(self.root), self.config["WorkingDir"], command, env, mounts, network, user])
        return subprocess.Popen([sys.executable, "-BS", __file__, order], stdin=subprocess.DEVNULL, stdout=output,
                                stderr=output)


def kill(container: subprocess.Popen) -> None:
    container.send_signal(signal.SIGUSR1)


def contain(root: str, folder: str, command: list[str], env: dict[str, str], mounts: list[Mount], network: str,
            user: int) -> int:
    libc = ctypes.CDLL(None, use_errno=True)

    def check(result: int) -> None:
        if result:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    check(libc.setns(os.open(network, os.O_RDONLY), CLONE_NEWNET))
    check(libc.unshare(CLONE_NEWNS | CLONE_NEWPID))
    if child := os.fork():
        signal.signal(signal.SIGTERM, lambda *_: os.kill(child, signal.SIGTERM))
        signal.signal(signal.SIGUSR1, lambda *_: os.kill(child, signal.SIGKILL))
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        return code if code >= 0 else 128 - code
    for source, target, is_read_only in [(root, "", True), *mounts]:
        check(libc.mount(source.encode(), (root + target).encode(), None, MS_BIND, None))
        if is_read_only:
            check(libc.mount(None, (root + target).encode(), None, MS_BIND | MS_REMOUNT | MS_RDONLY, None))
    check(libc.mount(b"proc", f"{root}/proc".encode(), b"proc", 0, None))
    os.chroot(root)
    os.chdir(folder)
    os.setgroups([])
    os.setgid(user)
    os.setuid(user)
    os.execve(os.path.join("/usr/local/bin", command[0]), command, env)


if __name__ == "__main__":
    sys.exit(contain(*json.loads(sys.argv[1])))
