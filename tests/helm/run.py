#!/usr/bin/env python3
"""Installs the Helm chart and the plain manifest into a real control plane, and scales and damages them under a writer.

    .ci/oracles
    micromamba create -p target/k8s -c conda-forge kubernetes-server kubernetes-client kubernetes-helm
    sudo make test-helm [ARGS=SCENARIO…]

helm, kubectl, kube-apiserver, kube-controller-manager and kube-scheduler are real. Stand-ins do the work of the
kubelets, of a volume provisioner and of the cluster's DNS, which caches for 30 s. They run each pod from the image's
files, in a network namespace of its own. Nothing enforces network policies or limits of resources.

Needs root. Everything runs in namespaces without a link to the machine's network, and ends with the script.
"""

import argparse
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor

sys.dont_write_bytecode = True
import network
from control_plane import PROGRAMS, ControlPlane
from kubelet import Kubelet
from release import ORACLES, ROOT, Release
from runtime import Image
from scenarios import SCENARIOS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add, path = parser.add_argument, lambda text: pathlib.Path(text).absolute()
    add("scenarios", nargs="*", metavar="SCENARIO", help=f"of {', '.join(SCENARIOS)}; by default all")
    add("--programs", type=path, action="append", default=[], help="a folder to search before PATH; repeatable")
    add("--image", type=path, default=ROOT / "target/lockstep-image.tar", help="the image to test")
    add("--etcd", type=path, default=ORACLES / "3.6.18/etcd", help="the store of the control plane")
    jobs = min(5, 2 * len(os.sched_getaffinity(0)))
    add("--jobs", type=int, default=jobs, help="how many scenarios run side by side; they mostly wait")
    add("--out", type=path, default=ROOT / "target/helm", help="where the logs go")
    args = parser.parse_args()

    os.environ["PATH"] = os.pathsep.join([*map(str, args.programs), os.environ["PATH"]])
    if unknown := set(args.scenarios) - set(SCENARIOS):
        parser.error(f"there is no scenario {', '.join(unknown)}")
    if missing := [name for name in [*PROGRAMS, "unshare", "ip", "openssl", str(args.etcd)] if not shutil.which(name)]:
        parser.error(f"{', '.join(missing)}: not found; see the head of {__file__}, and .ci/oracles for etcd")
    if not args.image.exists():
        parser.error(f"{args.image} is missing: run `make image`")
    if os.geteuid() != 0:
        parser.error("the pods need root")
    if "LOCKSTEP_IN_NAMESPACE" in os.environ:
        return play(args, pathlib.Path(os.environ["LOCKSTEP_IN_NAMESPACE"]))

    inside = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    with tempfile.TemporaryDirectory(prefix="lockstep-helm-") as folder:
        env = {"PATH": os.environ["PATH"], "HOME": folder, "LOCKSTEP_ORACLES": ORACLES, "LOCKSTEP_IN_NAMESPACE": folder}
        return subprocess.run([*inside, sys.executable, "-u", __file__, *sys.argv[1:]], env=env, check=False).returncode


def play(args: argparse.Namespace, folder: pathlib.Path) -> int:
    args.out.mkdir(parents=True, exist_ok=True)
    for log in args.out.glob("*.log"):
        log.unlink()
    network.prepare()
    image = Image(args.image, folder / "image")
    plane = ControlPlane(folder / "plane", args.etcd, args.out)
    kubelet = Kubelet(plane, {image.tag: image}, folder / "node", args.out)

    def fails(name: str) -> bool:
        release = Release(plane, kubelet, name)
        try:
            SCENARIOS[name](release)
            assert not kubelet.errors, kubelet.errors
        except (AssertionError, LookupError, OSError, ValueError, subprocess.SubprocessError):
            found = release.kubectl("get", "pods,pvc,jobs")
            print("\n".join([f"{name} has failed:", traceback.format_exc(), found, *kubelet.errors]))
            (args.out / f"{name}.events.log").write_text(release.kubectl("get", "events"))
            return True
        finally:
            release.remove()
        return False

    names = args.scenarios or list(SCENARIOS)
    with ThreadPoolExecutor(max(1, args.jobs)) as pool:
        failed = sum(pool.map(fails, names))
    print(f"helm: {len(names) - failed} passed, {failed} failed; the logs are in {args.out}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
