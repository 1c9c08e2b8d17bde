#!/usr/bin/env python3
"""Runs a real control plane of Kubernetes on lockstepd, with certificates, and checks that it works.

kubeadm writes the certificates and etcd's command line, and lockstepd runs in etcd's place with exactly this command
line. A kube-apiserver stores its objects there, and kubectl uses it. Three real etcds move to Lockstep and back while a
kube-apiserver runs on them, and its watches must survive 20 kills of the leader and a rolling restart. Another
kube-apiserver works through a replica alone, a third one beside a member whose disk is full, and a fourth one runs on
through restores.

    python3 tests/conformance/kubernetes/run.py --server target/debug/lockstepd --client target/debug/lockstepctl

These parts add the controller manager, the scheduler, encrypted Secrets and imitated nodes:

    --only undo       deleted namespaces, workloads and CRDs return, and stay
    --only guards     `undo` leaves alone what would harm Kubernetes
    --only converge   the controllers converge after a restore and after a force
    --only decode     `get --decode` agrees with the API server on every built-in kind
    --only e2e        Kubernetes' own conformance tests while leaders are killed, beside etcd
    --only shell      checks nothing, but runs a shell, or the command after `--`, with KUBECONFIG and ETCDCTL_* set

micromamba installs the programs of Kubernetes from conda-forge. Go builds those of `--release`, which a run without
`--only` uses for the parts without controllers, and Kubernetes' own tests. Each build takes up to 15 minutes. All are
kept in LOCKSTEP_ORACLES, by default ~/.cache/lockstep-oracles. `--server` may also be a real etcd, to compare.

Everything runs in namespaces of its own. The only network interface there is the loopback device, so the fixed ports
of Kubernetes are free, and nothing reaches another machine. All processes end with the script.
"""

import argparse
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True
import checks  # noqa: E402
from programs import ORACLES, TEST_PROGRAMS, Missing, api_fixtures, packaged_programs, programs  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[3]
# The release of Kubernetes that conda-forge has.
PACKAGED_RELEASE = "1.34.3"
# The release that is built for the parts without controllers.
RELEASE = "1.36.4"
# Another release, whose kubeadm writes one more command line for the server.
NEXT_RELEASE = "1.37.3"
PROGRAMS = ["kubeadm", "kubectl", "kube-apiserver"]
# The etcd from which a cluster moves to Lockstep, and back.
OLD_ETCD = ORACLES / "3.6.18/etcd"
# The etcd on which Kubernetes' own tests run, too.
ETCD = ORACLES / "3.7.5/etcd"
PARTS = ["failover", "full-disk", "replica", "restore", *checks.WITH_CONTROLLERS, "shell"]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", default=str(ROOT / "target/debug/lockstepd"), help="the lockstepd to test")
    parser.add_argument("--client", default=str(ROOT / "target/debug/lockstepctl"), help="the lockstepctl to test")
    parser.add_argument("--release", help=f"the release of Kubernetes to build, by default {RELEASE}")
    parser.add_argument("--out", default=str(ROOT / "target/kubernetes"), help="where the logs go")
    parser.add_argument("--kubernetes", type=pathlib.Path, metavar="DIR",
                        help="has the programs of Kubernetes, which then are neither built nor installed")
    parser.add_argument("--only", choices=PARTS, default="all", help="run only this part")
    parser.add_argument("--undos", type=int, default=20, help="the undos of each kind, by default %(default)s")
    parser.add_argument("--focus", default="", metavar="REGEX", help="run only these of Kubernetes' own tests")
    parser.add_argument("command", nargs="*", help="what `--only shell` runs")
    args = parser.parse_args()
    if args.undos < 2:
        parser.error("--undos must be at least 2: one with a stopped controller manager, and one with a restarted one")
    paths = find_programs(args)
    os.makedirs(args.out, exist_ok=True)
    namespace = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0:
        namespace += ["--user", "--map-root-user"]
    # If a signal ends this script, `subprocess.run` ends `unshare`, and thereby the whole namespace.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    with tempfile.TemporaryDirectory(prefix="lockstep-kubernetes-") as folder:
        paths = {name: os.path.abspath(path) for name, path in {**paths, "folder": folder, "logs": args.out}.items()}
        options = {"part": args.only, "undos": args.undos, "focus": args.focus, "command": args.command, "paths": paths}
        env = {name: value for name, value in os.environ.items()
               if not name.lower().endswith("_proxy") and not name.startswith("ETCDCTL_")}
        command = [*namespace, sys.executable, "-B", checks.__file__, json.dumps(options)]
        return subprocess.run(command, env=env).returncode


def find_programs(args):
    """Returns the paths that the chosen parts need. Installs or builds what is missing."""
    build = "build it with `cargo build --workspace --bins`"
    needed = [(args.server, build)]
    if args.only not in ["failover", "e2e"]:
        needed += [(args.client, build)]
    if args.only in ["all", "e2e"]:
        needed += [(ETCD, "build it with `.ci/oracles`")]
    if args.only == "all":
        needed += [(OLD_ETCD, "build it with `.ci/oracles`")]
    if args.kubernetes:
        needed += [(args.kubernetes / name, "install it there, or omit --kubernetes") for name in PROGRAMS]
    for path, way in needed:
        if not os.access(path, os.X_OK):
            raise Missing(f"{path} is missing: {way}")
    for tool in ["unshare", "ip", "strace"]:
        if not shutil.which(tool):
            raise Missing(f"there is no {tool}: install util-linux, iproute2 and strace")

    packaged = args.kubernetes or packaged_programs(PACKAGED_RELEASE)
    paths = {"server": args.server, "client": args.client, "packaged": packaged, "kubernetes": packaged,
             "etcd": ETCD, "old_etcd": OLD_ETCD}
    if not args.kubernetes and (args.release or args.only == "all"):
        paths["kubernetes"] = programs(args.release or RELEASE, PROGRAMS)
    if args.only == "all":
        paths["next_kubeadm"] = programs(NEXT_RELEASE, ["kubeadm"]) / "kubeadm"
    if args.only in ["all", "decode"]:
        paths["fixtures"] = api_fixtures(PACKAGED_RELEASE)
    if args.only in ["all", "e2e"]:
        paths["test_programs"] = programs(PACKAGED_RELEASE, TEST_PROGRAMS)
    return paths


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Missing as e:
        print(f"{e}\nkubernetes: 0 passed, 1 failed")
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
