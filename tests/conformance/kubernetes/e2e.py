"""Runs the conformance tests of Kubernetes that `e2e.txt` selects while the store's leader is killed again and again,
on Lockstep and on etcd. Whatever passes on etcd must pass on Lockstep.

A kill fails the requests that are under way, and few of the tests repeat a request. So a test that fails on either side
is repeated on both.
"""

import json
import pathlib
import re
import signal
import subprocess
import time
from collections.abc import Callable

from cluster import Cluster
from control_plane import Broken, run
from failover import SETTLE_SECONDS, leader, restart

KILL_SECONDS = 20
ATTEMPTS = 4
PROCESSES = 10
# One test waits for two compactions, which are five minutes apart by default.
FLAGS = ["--etcd-compaction-interval=1m"]
# These tests panic if a kill hides the success of a write. ginkgo then writes no report, so they run apart.
PANICKING = "API chunking"


def conformance_tests_pass(checks: Callable[..., None], new_cluster: Callable[..., Cluster], options) -> None:
    selected = unsettled = select(options.test_programs, options.focus, options.logs / "e2e-selected.json")
    servers = {"Lockstep": options.server, "etcd": options.etcd}
    passed: dict[str, set[str]] = {side: set() for side in servers}
    for attempt in range(1, ATTEMPTS + 1):
        for side, server in servers.items():
            with new_cluster(f"e2e-{side.lower()}-{attempt}", server, flags=FLAGS) as cluster:
                now_passed, kills = run_tests(cluster, options.test_programs, unsettled)
            passed[side] |= now_passed
            print(f"attempt {attempt} on {side}: {len(now_passed)} of {len(unsettled)} tests pass, while the leader is "
                  f"killed {kills} times", *sorted(unsettled - now_passed), sep="\n    not: ", flush=True)
        unsettled = selected - (passed["Lockstep"] & passed["etcd"])
        if not unsettled:
            break

    failed = passed["etcd"] - passed["Lockstep"]
    checks(f"the {len(passed['etcd'])} tests that pass on etcd pass on Lockstep", not failed, "\n".join(failed))
    failed = selected - passed["etcd"] - passed["Lockstep"]
    checks("no test fails on both, as one would that needs a container", not failed, "\n".join(failed))


def select(programs: pathlib.Path, focus: str, report: pathlib.Path) -> set[str]:
    lines = pathlib.Path(__file__).with_suffix(".txt").read_text().splitlines()
    wanted = focus or "|".join(line for line in lines if line and line[0] not in "#!")
    skips = [f"--skip={line[1:]}" for line in lines if line.startswith("!")]
    run(ginkgo(programs, report, "--dry-run", rf"--focus=({wanted}).*\[Conformance\]", *skips))
    if not (names := passed_in(report)):
        raise Broken("no test is selected")
    return names


def run_tests(cluster: Cluster, programs: pathlib.Path, names: set[str]) -> tuple[set[str], int]:
    """Returns the tests that have passed, and the number of kills."""
    apart = {name for name in names if PANICKING in name}
    processes = {}
    for label, group in [("tests", names - apart), ("apart", apart)]:
        if group:
            report = cluster.logs / f"{cluster.folder.name}-{label}.json"
            focus = [f"--focus={re.escape(name)}".replace("\\ ", " ") for name in group]
            command = ginkgo(programs, report, f"--procs={min(PROCESSES, len(group))}", *focus)
            # Without the last flag, a failed test would ask the kubelets for their logs.
            command += [f"--kubeconfig={cluster.files.kubeconfig}", f"--kubectl-path={cluster.kubernetes}/kubectl",
                        "--dump-logs-on-failure=false"]
            with open(report.with_suffix(".log"), "wb") as log:
                processes[report] = subprocess.Popen(command, stdout=log, stderr=log, env=cluster.env)
    kills = 0
    # The first kill comes soon, so that a repetition of a few short tests has one, too.
    time.sleep(SETTLE_SECONDS)
    while any(process.poll() is None for process in processes.values()):
        next_kill_at = time.monotonic() + KILL_SECONDS
        restart(leader(cluster.members), signal.SIGKILL, cluster.members)
        kills += 1
        time.sleep(max(0, next_kill_at - time.monotonic()))
    return {name for report in processes for name in passed_in(report)}, kills


def ginkgo(programs: pathlib.Path, report: pathlib.Path, *flags: str) -> list:
    report.unlink(missing_ok=True)
    return [programs / "ginkgo", "--no-color", "--silence-skips", "--timeout=30m", f"--output-dir={report.parent}",
            f"--json-report={report.name}", *flags, programs / "e2e.test", "--"]


def passed_in(report: pathlib.Path) -> set[str]:
    tests = (json.loads(report.read_text())[0]["SpecReports"] if report.exists() else None) or []
    return {" ".join([*test["ContainerHierarchyTexts"], test["LeafNodeText"]]) for test in tests
            if (test["LeafNodeType"], test["State"]) == ("It", "passed")}
