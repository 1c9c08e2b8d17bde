#!/usr/bin/env python3
"""The real Porcupine must agree with the simulator's checkers, on good runs and on mutants. Argument: lockstep-sim."""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "runner"))

from skips import skip

ROOT = Path(__file__).resolve().parents[2]
LOADED = """members 3
until 8s
load shared every 20ms
load cas every 20ms
load bank every 20ms
load get every 50ms
2s isolate leader for 3s
6s crash leader for 1s
"""


def output(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout


def cases():
    """Yields the text of a scenario, and its seed."""
    for seed in range(1, 5):
        yield LOADED, seed
        for mutation in "read-before-apply", "lease-reads":
            yield f"mutation {mutation}\n{LOADED}", seed
    paused = (ROOT / "sim/scenarios/paused-leader.scenario").read_text()
    yield paused, 0
    yield f"mutation lease-reads\n{paused}", 0
    yield (ROOT / "sim/scenarios/etcd-20418.scenario").read_text(), 0


def main(sim):
    if not shutil.which("go"):
        return skip("porcupine", "Go is missing")
    ours, histories = [], []
    with tempfile.TemporaryDirectory() as folder:
        for number, (text, seed) in enumerate(cases()):
            file = Path(folder, f"{number}.scenario")
            file.write_text(text)
            options = [f"--seed={seed}", "--checkers=clients"]
            checker = json.loads(output(sim, "replay", file, *options, "--json"))["checker"]
            ours.append({None: "Ok", "stale-reads": "Illegal", "linearizability": "Illegal"}[checker])
            output(sim, "explain", file, *options, f"--export={folder}/{number}")
            histories.append(f"{folder}/{number}/porcupine.jsonl")
        theirs = output("go", "run", "-C", ROOT / "sim/porcupine", ".", *histories).split()
    print("checkers: ", *ours, "\nPorcupine:", *theirs)
    return ours != theirs or ours.count("Ok") < 5 or ours.count("Illegal") < 3


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
