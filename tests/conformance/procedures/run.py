#!/usr/bin/env python3
"""Runs other people's recovery procedures on Lockstep, while a writer and two watchers keep running.

    run.py --programs target/debug                                each procedure once
    run.py --programs target/debug --twice --pairs 40 --etcd      also repeated and in pairs, and on etcd 3.7.5
    run.py --programs target/debug --only etcd-force,backup,rke   this scenario

A scenario is a list of procedures on one cluster. It begins with a backup, which the procedures restore; the step
`backup` replaces it with a newer one. vendors/ has the procedures, each with its source. They use the names etcd,
etcdctl and etcdutl, with TLS, and keep the default election timeout.

After each procedure, the expected members must serve, and clients.py must find no `Fault`. etcd shows that a script is
right: its commands must succeed there, too. Its faults are only printed, and excuse none of Lockstep.

A failure keeps the folder of its scenario. Each member's log there also has the commands that ran on its machine.
"""

import argparse
import concurrent.futures
import dataclasses
import itertools
import os
import pathlib
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Callable

sys.dont_write_bytecode = True
TESTS = pathlib.Path(__file__).resolve().parents[2]
sys.path += [str(TESTS / "runner"), str(TESTS / "conformance/clients")]
from cluster import Cluster, Start, three_machines
from machine import ETCD, REQUEST_ERRORS, Product
from members import Broken
from skips import skip
from vendors import bitnami, etcd_manual, kubeadm, kubespray, openshift, pacemaker, rke, talos


@dataclasses.dataclass(frozen=True)
class Procedure:
    run: Callable[[Cluster], None]
    start: Start
    members: int = 3


PROCEDURES = {
    "kubeadm-reset": Procedure(kubeadm.reset, kubeadm.start),
    "kubeadm-no-removal": Procedure(kubeadm.reset_without_removal, kubeadm.start),
    "kubespray": Procedure(kubespray.recover_lost_quorum, kubespray.start),
    "openshift-quorum": Procedure(openshift.restore_quorum, openshift.start),
    "openshift-backup": Procedure(openshift.restore_backup, openshift.start),
    "talos": Procedure(talos.recover, talos.start),
    "rke": Procedure(rke.restore, rke.start),
    "pacemaker": Procedure(pacemaker.fail_over, pacemaker.start, members=2),
    "bitnami-disaster": Procedure(bitnami.recover_from_disaster, bitnami.start),
    "bitnami-restart": Procedure(bitnami.restart_pods, bitnami.start),
    "etcd-snapshot": Procedure(etcd_manual.restore_snapshot, etcd_manual.start),
    "etcd-copied-store": Procedure(etcd_manual.restore_copied_store, etcd_manual.start),
    "etcd-force": Procedure(etcd_manual.force, etcd_manual.start),
}
BACKUP = "backup"
# Each procedure once, in scenarios of about the same length. Two of them need a second recovery to show a fault: a
# force that looks left over, and a bump that is smaller than the revisions which an earlier recovery has skipped.
FIXED_SCENARIOS = [
    ["pacemaker", "pacemaker"],
    ["etcd-force", "openshift-backup"],
    ["kubeadm-reset", "kubeadm-no-removal"],
    ["kubespray", "talos"],
    ["bitnami-restart", "bitnami-disaster", "rke"],
    ["etcd-copied-store", "etcd-snapshot", "openshift-quorum"],
]
assert set(itertools.chain(*FIXED_SCENARIOS)) == set(PROCEDURES)
# etcd's restored members accept the survivor's log. Their data then differs, or they panic.
BREAKS_ETCD = "bitnami-disaster"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=pathlib.Path, default=TESTS.parent / "target/debug",
                        help="the folder with lockstepd and lockstepctl")
    parser.add_argument("--etcd", action="store_true", help="run each scenario on etcd, too")
    parser.add_argument("--twice", action="store_true", help="also run each procedure twice in a row")
    parser.add_argument("--pairs", type=int, default=0, help="the number of ordered pairs to draw")
    parser.add_argument("--seed", type=int, default=os.environ.get("LOCKSTEP_SEED") or 1, help="draws the pairs")
    parser.add_argument("--only", type=parse_scenario, nargs="+", metavar="SCENARIO",
                        help=f"steps with commas between them: {', '.join(PROCEDURES)}, {BACKUP}")
    parser.add_argument("--jobs", type=int, default=len(FIXED_SCENARIOS), help="scenarios that run side by side")
    args = parser.parse_args()
    if not (ETCD.programs / "etcdutl").exists():
        return int(skip("procedures", "etcd 3.7.5 is missing (run .ci/oracles)"))

    twice = [[name, name] for name in PROCEDURES if args.twice and [name, name] not in FIXED_SCENARIOS]
    scenarios = args.only or FIXED_SCENARIOS + twice + draw_pairs(args.pairs, random.Random(args.seed))
    with tempfile.TemporaryDirectory(prefix="lockstep-names-") as names:
        for name, program in [("etcd", "lockstepd"), ("etcdctl", "lockstepctl"), ("etcdutl", "lockstepctl")]:
            pathlib.Path(names, name).symlink_to((args.programs / program).resolve(strict=True))
        products = [Product("Lockstep", pathlib.Path(names)), *([ETCD] if args.etcd else [])]
        pool = concurrent.futures.ThreadPoolExecutor(args.jobs)
        try:
            runs = [pool.submit(run, product, scenario) for scenario in scenarios for product in products]
            failed = sum(not it.result() for it in runs)
        finally:
            pool.shutdown(cancel_futures=True)
    print(f"procedures: {len(runs) - failed} passed, {failed} failed")
    return 1 if failed else 0


def parse_scenario(text: str) -> list[str]:
    steps = text.split(",")
    if steps[0] == BACKUP or not set(steps) <= {*PROCEDURES, BACKUP}:
        raise argparse.ArgumentTypeError(f"{text} is no list of steps that begins with a procedure")
    return steps


def draw_pairs(count: int, rng: random.Random) -> list[list[str]]:
    """Half of the pairs have a new backup between their procedures."""
    pairs = list(itertools.permutations(PROCEDURES, 2))
    drawn = rng.sample(pairs, min(count, len(pairs)))
    return [[first, *rng.choice([[], [BACKUP]]), second] for first, second in drawn]


def run(product: Product, scenario: list[str]) -> bool:
    """Prints the outcome, and returns whether the scenario has passed."""
    began = time.monotonic()
    folder = pathlib.Path(tempfile.mkdtemp(prefix="lockstep-procedures-"))
    lines = []
    is_broken = False
    with three_machines(product, folder) as cluster:
        for label, step in steps_of(cluster, scenario):
            try:
                step()
            except (Broken, *REQUEST_ERRORS) as error:
                lines.append(f"{label}: {error}")
                is_broken = True
            while cluster.faults:
                fault, details = cluster.faults.pop(0)
                lines.append(f"{label}: {fault.value}: {details}")
            if is_broken:
                break
    has_passed = (not is_broken or BREAKS_ETCD in scenario) if product.is_etcd else not lines
    if has_passed:
        shutil.rmtree(folder)
    else:
        lines.append(f"repeat it with --only {','.join(scenario)}; the logs are in {folder}")
    verdict = "FAILED" if not has_passed else "faults" if lines else "ok"
    head = f"{verdict:6} {product.name:8} {time.monotonic() - began:4.0f} s  {','.join(scenario)}"
    print("\n    ".join([head, *dict.fromkeys(lines)]) + "\n", end="", flush=True)
    return has_passed


def steps_of(cluster: Cluster, scenario: list[str]) -> list[tuple[str, Callable[[], None]]]:
    def perform(name: str) -> None:
        if name == BACKUP:
            return cluster.back_up()
        procedure = PROCEDURES[name]
        cluster.resize(procedure.start, procedure.members)
        procedure.run(cluster)
        cluster.check()

    first = PROCEDURES[scenario[0]]
    steps = [(f"step {number}, {name}", lambda it=name: perform(it)) for number, name in enumerate(scenario, 1)]
    return [("bootstrap", lambda: cluster.bootstrap(first.start, first.members)), *steps, ("end", cluster.finish)]


if __name__ == "__main__":
    sys.exit(main())
