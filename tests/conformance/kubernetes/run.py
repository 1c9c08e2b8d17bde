#!/usr/bin/env python3
"""Runs a real control plane of Kubernetes on lockstepd, with certificates, and checks that it works.

kubeadm writes the certificates and etcd's command line, and lockstepd runs in etcd's place with exactly this command
line. A kube-apiserver stores its objects there, and kubectl uses it. Three real etcds move to Lockstep and back while a
kube-apiserver runs on them, and its watches must survive 20 kills of the leader and a rolling restart. Another
kube-apiserver works through a replica alone, a third one beside a member whose disk is full, and a fourth one runs on
through restores.

    python3 tests/conformance/kubernetes/run.py --server target/debug/lockstepd --client target/debug/lockstepctl

The first run builds the programs of Kubernetes with Go, which takes about ten minutes, and keeps them in
LOCKSTEP_ORACLES, by default ~/.cache/lockstep-oracles. `--server` may also be a real etcd, to compare.

The failovers alone take about three minutes, and need no build with the programs of conda-forge:

    micromamba create -p DIR -c conda-forge kubernetes-server kubernetes-client
    python3 tests/conformance/kubernetes/run.py --only failover --kubernetes DIR/bin

`--only replica`, `--only full-disk` and `--only restore` need no build either.

Everything runs in namespaces of its own. The only network interface there is the loopback device, so the fixed ports
of Kubernetes are free, and nothing reaches another machine. All processes end with the script.
"""

import argparse
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True
import checks  # noqa: E402
from programs import ORACLES, Missing, programs  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[3]
# The release of Kubernetes that runs.
RELEASE = "1.36.4"
# Another release, whose kubeadm writes one more command line for the server.
NEXT_RELEASE = "1.37.3"
PROGRAMS = ["kubeadm", "kubectl", "kube-apiserver"]
# The etcd from which a cluster moves to Lockstep, and back.
ETCD = ORACLES / "3.6.18/etcd"


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default=str(ROOT / "target/debug/lockstepd"), help="the lockstepd to test")
    parser.add_argument("--client", default=str(ROOT / "target/debug/lockstepctl"), help="the lockstepctl to test")
    parser.add_argument("--release", default=RELEASE, help="the release of Kubernetes, such as %(default)s")
    parser.add_argument("--out", default=str(ROOT / "target/kubernetes"), help="where the logs go")
    parser.add_argument("--kubernetes", type=pathlib.Path, metavar="DIR",
                        help=f"has {', '.join(PROGRAMS)}, which then are not built")
    parser.add_argument("--only", choices=["failover", "full-disk", "replica", "restore"], help="run only this part")
    args = parser.parse_args()

    build = "build it with `cargo build --workspace --bins`"
    needed = [(args.server, build)]
    if args.only != "failover":
        needed += [(args.client, build)]
    if not args.only:
        needed += [(ETCD, "build it with `.ci/oracles`")]
    if args.kubernetes:
        needed += [(args.kubernetes / name, "install it there, or omit --kubernetes") for name in PROGRAMS]
    for path, way in needed:
        if not os.access(path, os.X_OK):
            raise Missing(f"{path} is missing: {way}")
    for tool in ["unshare", "ip", "strace"]:
        if not shutil.which(tool):
            raise Missing(f"there is no {tool}: install util-linux, iproute2 and strace")
    kubernetes = args.kubernetes.resolve() if args.kubernetes else programs(args.release, PROGRAMS)
    of_other_parts = [] if args.only else [programs(NEXT_RELEASE, ["kubeadm"]) / "kubeadm", ETCD]
    os.makedirs(args.out, exist_ok=True)
    namespace = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0:
        namespace += ["--user", "--map-root-user"]
    # If a signal ends this script, `subprocess.run` ends `unshare`, and thereby the whole namespace.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    with tempfile.TemporaryDirectory(prefix="lockstep-kubernetes-") as folder:
        places = [folder, args.out, args.server, args.client, kubernetes, *of_other_parts]
        env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        command = [*namespace, sys.executable, "-B", checks.__file__, args.only or "all", *places]
        return subprocess.run(command, env=env).returncode


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Missing as e:
        print(f"{e}\nkubernetes: 0 passed, 1 failed")
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
