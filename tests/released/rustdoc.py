"""Runs rustdoc on the crates that cargo has just checked, and returns its JSON.

Nothing is built. `cargo doc` would build the dependencies again, with other features, and the RUSTC_BOOTSTRAP that
rustdoc's JSON needs would make it rerun their build scripts.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

Json = dict[str, Any]


def checked_libraries(lines: Iterable[str]) -> dict[str, Json]:
    """Returns cargo's message about each library, by the ID of its package."""
    messages = [json.loads(line) for line in lines if line.startswith("{")]
    if not messages or not messages[-1].get("success"):
        sys.exit("cargo has failed, so the API was not compared")
    built = [it for it in messages if it["reason"] == "compiler-artifact" and not it["profile"]["test"]]
    libraries = [it for it in built if {"lib", "rlib", "proc-macro"} & set(it["target"]["kind"])]
    # Only build scripts and macros use an rlib, which may have other features.
    return {it["package_id"]: it for it in libraries if not any(name.endswith(".rlib") for name in it["filenames"])}


def document(libraries: dict[str, Json], names: list[str]) -> dict[str, Json]:
    """Returns rustdoc's JSON for the named libraries and for the crates of the workspace that they use."""
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    ask = ["cargo", "metadata", "--format-version=1", f"--filter-platform={host}"]
    metadata = json.loads(subprocess.check_output(ask, cwd=Path(__file__).parent))
    versions = {package["id"]: package["version"] for package in metadata["packages"]}
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    wanted = [package for package, library in libraries.items() if library["target"]["name"] in names]
    crates = {}
    while wanted:
        package = wanted.pop()
        name = libraries[package]["target"]["name"]
        if name in crates or package not in metadata["workspace_members"]:
            continue
        used = [it for it in dependencies[package] if any(kind["kind"] is None for kind in it["dep_kinds"])]
        externs = {it["name"]: libraries[it["pkg"]]["filenames"][0] for it in used}
        crates[name] = (libraries[package], versions[package], externs)
        wanted += [it["pkg"] for it in used]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        runs = {name: pool.submit(rustdoc, *arguments) for name, arguments in crates.items()}
    return {name: run.result() for name, run in runs.items()}


def rustdoc(library: Json, version: str, externs: dict[str, str]) -> Json:
    target = library["target"]
    command = ["rustdoc", target["src_path"], "--crate-name", target["name"], "--edition", target["edition"]]
    command += ["-Zunstable-options", "--output-format=json", "--document-hidden-items", "--cap-lints=allow"]
    command += ["--crate-type=lib", f"-Ldependency={Path(library['filenames'][0]).parent}"]
    command += [f'--cfg=feature="{feature}"' for feature in library["features"]]
    command += [f"--extern={name}={file}" for name, file in externs.items()]
    variables = os.environ | {"RUSTC_BOOTSTRAP": "1", "CARGO_PKG_VERSION": version}
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([*command, "--out-dir", folder], env=variables, check=True)
        return json.loads(Path(folder, f"{target['name']}.json").read_bytes())
