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
from collections.abc import Callable

from cluster import Cluster
from control_plane import Broken
from failover import SETTLE_SECONDS, leader, restart

KILL_SECONDS = 20
ATTEMPTS = 4
PROCESSES = 10
# One test waits for two compactions, which are five minutes apart by default.
FLAGS = ["--etcd-compaction-interval=1m"]


def conformance_tests_pass(checks: Callable[..., None], new_cluster: Callable[..., Cluster], options) -> None:
    lines = pathlib.Path(__file__).with_suffix(".txt").read_text().splitlines()
    wanted = options.focus or "|".join(line for line in lines if line and line[0] not in "#!")
    selection = [rf"--focus=({wanted}).*\[Conformance\]", *(f"--skip={line[1:]}" for line in lines if line[:1] == "!")]
    servers = {"lockstep": options.server, "etcd": options.etcd}
    selected: set[str] = set()
    passed: dict[str, set[str]] = {side: set() for side in servers}
    for attempt in range(1, ATTEMPTS + 1):
        for side, server in servers.items():
            with new_cluster(f"e2e-{side}-{attempt}", server, flags=FLAGS) as cluster:
                results, kills = run_tests(cluster, options.test_programs, selection)
            selected |= results.keys()
            passed[side] |= {name for name, has_passed in results.items() if has_passed}
            checks(f"attempt {attempt} on {side}: {sum(results.values())} of {len(results)} tests pass, "
                   f"while the leader is killed {kills} times", results, "no test is selected")
        unsettled = selected - (passed["lockstep"] & passed["etcd"])
        if not unsettled:
            break
        selection = [f"--focus={re.escape(name)}".replace("\\ ", " ") for name in unsettled]

    failed = passed["etcd"] - passed["lockstep"]
    checks(f"the {len(passed['etcd'])} tests that pass on etcd pass on Lockstep", not failed, "\n".join(failed))
    failed = selected - passed["etcd"] - passed["lockstep"]
    checks("no test fails on both, as one would that needs a container", not failed, "\n".join(failed))


def run_tests(cluster: Cluster, programs: pathlib.Path, selection: list[str]) -> tuple[dict[str, bool], int]:
    """Returns whether each test has passed, and the number of kills."""
    report, log = (cluster.logs / f"{cluster.folder.name}.{suffix}" for suffix in ["json", "log"])
    report.unlink(missing_ok=True)
    command = [programs / "ginkgo", f"--procs={PROCESSES}", "--no-color", "--silence-skips", "--timeout=30m",
               f"--output-dir={report.parent}", f"--json-report={report.name}", *selection, programs / "e2e.test", "--",
               f"--kubeconfig={cluster.files.kubeconfig}", f"--kubectl-path={cluster.kubernetes}/kubectl",
               # Otherwise a failed test would ask the kubelets for their logs.
               "--dump-logs-on-failure=false"]
    kills = 0
    with open(log, "wb") as out:
        ginkgo = subprocess.Popen(command, stdout=out, stderr=out, env=cluster.env)
    while not ends_within(ginkgo, KILL_SECONDS - SETTLE_SECONDS):
        restart(leader(cluster.members), signal.SIGKILL, cluster.members)
        kills += 1
    if not report.exists():
        raise Broken(f"ginkgo has written no report: see {log}")
    return {" ".join([*test["ContainerHierarchyTexts"], test["LeafNodeText"]]): test["State"] == "passed"
            for test in json.loads(report.read_text())[0]["SpecReports"]
            if test["LeafNodeType"] == "It" and test["NumAttempts"]}, kills


def ends_within(process: subprocess.Popen, seconds: float) -> bool:
    try:
        process.wait(seconds)
    except subprocess.TimeoutExpired:
        return False
    return True
