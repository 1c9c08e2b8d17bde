"""Compares the public API of `lockstep` and `lockstep_sim` with the lists in this folder. `make api` runs it.

COMMIT/api.tsv   path, kind and signature of all that a release has offered; each row must still hold
changed.tsv      the released rows that do not, by commit and path; CHANGELOG.md says what to write instead
added.tsv        all other public paths; --update writes this file, and no other

Standard input has the messages of `cargo check --workspace --all-targets --message-format json`, or those of clippy.
rustdoc reads the crates that they name, so nothing is built. `cargo doc` would build the dependencies again, with other
features, and the RUSTC_BOOTSTRAP that rustdoc's JSON needs would make it rerun their build scripts.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import zip_longest
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
LIBRARIES = ["lockstep", "lockstep_sim"]
# Modules that are re-exported whole. `proto` is generated, and the others share their name with a macro or a function,
# which a `use` cannot take alone.
WHOLE = ["lockstep::proto", "lockstep::mutation", "lockstep::client::lease", "lockstep::ctl::session"]

Json = dict[str, Any]


class Row(NamedTuple):
    path: str
    kind: str
    signature: str


class Api:
    """The public paths of the libraries, hidden ones included."""

    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.homes = {
            (tuple(summary["path"]), summary["kind"]): (crate, number)
            for crate, doc in crates.items()
            for number, summary in doc["paths"].items()
            if summary["crate_id"] == 0
        }
        self.rows: set[Row] = set()
        # Pairs of an exported name and the item's own name.
        self.aliases: set[tuple[str, str]] = set()
        # Re-exports that would make each new item of an inner crate public.
        self.open_ended: list[str] = []
        for library in LIBRARIES:
            self.visit(*self.find(library, crates[library]["root"]), library)

    def find(self, crate: str, number: int) -> tuple[str, Json | None]:
        """Returns an item with the crate that defines it. The item is None if it is private, or not ours."""
        doc = self.crates[crate]
        if str(number) not in doc["index"] and (summary := doc["paths"].get(str(number))):
            crate, number = self.homes.get((tuple(summary["path"]), summary["kind"]), (crate, number))
        return crate, self.crates[crate]["index"].get(str(number))

    def items(self, crate: str, numbers: list[int]) -> list[Json]:
        return [item for number in numbers if (item := self.find(crate, number)[1])]

    def visit(self, crate: str, item: Json, path: str, is_member: bool = False) -> None:
        [(kind, inner)] = item["inner"].items()
        if kind == "module":
            for child in self.items(crate, inner["items"]):
                if child["visibility"] != "public":
                    continue
                if "use" in child["inner"]:
                    self.follow(crate, child["inner"]["use"], path)
                else:
                    self.visit(crate, child, f"{path}::{child['name']}")
            return
        self.rows.add(Row(path, "member" if is_member else kind, signature(kind, inner)))
        members = inner.get("variants", []) + inner.get("items", []) if kind in ("enum", "trait") else []
        if kind == "struct" and "plain" in inner["kind"]:
            members += inner["kind"]["plain"]["fields"]
        if kind in ("struct", "enum"):
            blocks = [block["inner"]["impl"] for block in self.items(crate, inner["impls"])]
            members += [number for block in blocks if not block["trait"] for number in block["items"]]
        for member in self.items(crate, members):
            self.visit(crate, member, f"{path}::{member['name']}", is_member=True)

    def follow(self, crate: str, use: Json, module: str) -> None:
        path = module if use["is_glob"] else f"{module}::{use['name']}"
        home, item = self.find(crate, use["id"])
        if use["is_glob"] or (home != crate and "module" in item["inner"] and path not in WHOLE):
            self.open_ended.append(path)
        if item:
            self.aliases.add((use["name"], item["name"]))
            self.visit(home, item, path)
        else:
            self.rows.add(Row(path, "foreign", ""))

    def keeps(self, old: Row) -> bool:
        """Whether a released row holds. A type in its signature may have become an alias."""

        def is_same(new: Row) -> bool:
            pairs = zip_longest(*(row.signature.replace(",", " ,").split() for row in (old, new)))
            return new.kind == old.kind and all(was == now or (was, now) in self.aliases for was, now in pairs)

        return old in self.rows or any(is_same(new) for new in self.rows if new.path == old.path)


def signature(kind: str, inner: Json) -> str:
    if kind == "function":
        inputs = ", ".join(" ".join(words(argument)) for _, argument in inner["sig"]["inputs"])
        return f"{inputs} -> {' '.join(words(inner['sig']['output']))}"
    return " ".join(words(inner)) if kind == "struct_field" else ""


def words(node: object) -> Iterator[str]:
    """Yields the names in a type without their modules, so that moving a type changes no signature."""
    if isinstance(node, list):
        for child in node:
            yield from words(child)
    elif isinstance(node, dict):
        if "borrowed_ref" in node:
            yield "&"
        if node.get("is_mutable"):
            yield "mut"
        for key in ("path", "primitive", "generic"):
            if isinstance(node.get(key), str):
                yield node[key].split("::")[-1]
        yield from words(list(node.values()))


def checked_libraries(lines: Iterable[str]) -> dict[str, Json]:
    """Returns cargo's message about each library, by the ID of its package."""
    messages = [json.loads(line) for line in lines if line.startswith("{")]
    if not messages or not messages[-1].get("success"):
        sys.exit("cargo has failed, so the API was not compared")
    built = [it for it in messages if it["reason"] == "compiler-artifact" and not it["profile"]["test"]]
    libraries = [it for it in built if {"lib", "rlib", "proc-macro"} & set(it["target"]["kind"])]
    # Only build scripts and macros use an rlib, which may have other features.
    return {it["package_id"]: it for it in libraries if not any(name.endswith(".rlib") for name in it["filenames"])}


def document(libraries: dict[str, Json]) -> dict[str, Json]:
    """Returns rustdoc's JSON for the two libraries and for the crates of the workspace that they use."""
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    ask = ["cargo", "metadata", "--format-version=1", f"--filter-platform={host}"]
    metadata = json.loads(subprocess.check_output(ask, cwd=HERE))
    versions = {package["id"]: package["version"] for package in metadata["packages"]}
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    wanted = [package for package, library in libraries.items() if library["target"]["name"] in LIBRARIES]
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


def table(file: Path) -> list[list[str]]:
    return [line.split("\t") for line in file.read_text().splitlines()]


def findings(api: Api, updates: bool) -> Iterator[str]:
    for path in api.open_ended:
        yield f"{path} re-exports a glob or a whole module: list its items"

    released = [(file.parent.name, Row(*cells)) for file in sorted(HERE.glob("*/api.tsv")) for cells in table(file)]
    broken = {(commit, row.path): row for commit, row in released if not api.keeps(row)}
    excused = {(commit, path) for commit, path in table(HERE / "changed.tsv")}
    for commit, path in sorted(broken.keys() - excused):
        was = broken[commit, path]
        yield f"{path} of {commit} is gone or has changed: keep it as an alias or wrapper ({was.signature or was.kind})"
    for commit, path in sorted(excused - broken.keys()):
        yield f"{path} of {commit} has not changed: remove it from changed.tsv"
    changelog = (HERE.parents[1] / "CHANGELOG.md").read_text()
    for name in sorted({"::".join(path.split("::")[-2:]) for _, path in excused}):
        if f"{name}`" not in changelog:
            yield f"{name} is in changed.tsv: name it in CHANGELOG.md, with its replacement"

    known = {(row.path, row.kind) for _, row in released}
    added = {(row.path, row.kind) for row in api.rows} - known
    if updates:
        (HERE / "added.tsv").write_text("".join(f"{path}\t{kind}\n" for path, kind in sorted(added)))
    listed = {(path, kind) for path, kind in table(HERE / "added.tsv")}
    for path, _ in sorted(added - listed):
        yield f"{path} is new: make it private, or promise it with `make api ARGS=--update`"
    for path, _ in sorted(listed - added):
        yield f"{path} is in added.tsv, but is gone or released: run `make api ARGS=--update`"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--update", action="store_true", help="write the new public paths to added.tsv")
    updates = parser.parse_args().update
    api = Api(document(checked_libraries(sys.stdin)))
    if found := list(findings(api, updates)):
        sys.exit("\n".join(found))
    print(f"the {len(api.rows)} public paths are as listed")


if __name__ == "__main__":
    main()
