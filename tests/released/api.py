"""Compares the public API of `lockstep` and `lockstep_sim` with api.tsv. `make api` runs it.

Standard input has the messages of `cargo check --workspace --all-targets --message-format json`, or those of clippy.
docs/internals/testing.md has the rules for changes and releases.

A row has a path, its first release (`since`), its signature, and its shape: what a literal, a complete `match` or an
`impl` must spell out. Shapes go back only to 0.4.0. Signatures are compared only by the names in their types. Trait
implementations, bounds, `async`, `unsafe`, the types of constants and aliases, and types without a public path are not
compared.
"""

import argparse
import gc
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from rustdoc import checked_libraries, document
from surface import Item, Surface

HERE = Path(__file__).resolve().parent
LIBRARIES = ["lockstep", "lockstep_sim"]
COLUMNS = ["path", "since", "until", "kind", "signature", "shape"]


class Row(NamedTuple):
    item: Item
    since: str
    # The last release that had the item, if a later one has broken it on purpose.
    until: str = ""


class Comparison:
    """Today's API against the released rows."""

    def __init__(self, surface: Surface, released: list[Row]) -> None:
        self.surface = surface
        self.released = released
        self.by_path: dict[str, list[Item]] = defaultdict(list)
        for item in surface.items:
            self.by_path[item.path].append(item)
        self.broken = {row for row in released if not any(self.keeps(row.item, new) for new in self.today(row))}
        unchanged = {new for row in released for new in self.today(row) if self.is_same(row.item, new)}
        self.added = surface.items.keys() - unchanged

    def today(self, row: Row) -> list[Item]:
        return [new for new in self.by_path[row.item.path] if new.kind == row.item.kind]

    def reads_same(self, old: str, new: str) -> bool:
        """Whether two signatures or shapes are equal. The name of a type in the old one may have become an alias."""
        if old == new:
            return True
        # A field's name keeps its colon, so it matches no alias.
        pairs = zip_longest(*(re.findall(r"\w+:?|\S", text) for text in (old, new)))
        return all(was == now or (was, now) in self.surface.aliases for was, now in pairs)

    def is_same(self, old: Item, new: Item) -> bool:
        # A shape without a colon has only names of parts, and no types.
        has_same_shape = self.reads_same(old.shape, new.shape) if ":" in old.shape else old.shape == new.shape
        return has_same_shape and self.reads_same(old.signature, new.signature)

    def keeps(self, old: Item, new: Item) -> bool:
        """Whether `new` may replace `old`: a trait may require less, and what is not exhaustive may grow."""
        if old.kind == "trait":
            return set(new.parts()) <= set(old.parts())
        if ".." in old.shape:
            return all(any(self.reads_same(was, now) for now in new.parts()) for was in old.parts())
        return self.is_same(old, new)

    def errors(self, changelog: str) -> Iterator[str]:
        """Yields the findings that no update of the list resolves."""
        for path in self.surface.open_ended:
            yield f"{path} re-exports a glob or a whole module: list its items"
        for row in self.released:
            if row.until:
                yield from self.check_excuse(row, changelog)
            elif row in self.broken:
                yield f"{row.item.path} of {row.since} {self.describe_break(row)}"
        # A new path to a released type is not a new type.
        known = {self.surface.items[new] for row in self.released if row.item.shape for new in self.today(row)}
        for item in sorted(self.added):
            if item.is_exhaustive_type() and self.surface.items[item] not in known:
                yield f"{item.path} is a new exhaustive type: make it private, or #[non_exhaustive]"

    def check_excuse(self, row: Row, changelog: str) -> Iterator[str]:
        name = "::".join(row.item.path.split("::")[-2:])
        later_releases = changelog.partition(f"\n## {row.until} ")[0]
        if row not in self.broken:
            yield f"{row.item.path} of {row.since} has not changed: clear its column `until`"
        elif f"{name}`" not in later_releases:
            yield f"{row.item.path} has changed after {row.until}: name `{name}` in CHANGELOG.md, with its replacement"

    def describe_break(self, row: Row) -> str:
        old = row.item
        new = next((it for it in self.today(row) if it.shape), None)
        if not old.shape or not new:
            return f"is gone or has changed: keep it as an alias or wrapper ({old.signature or old.shape or old.kind})"
        if ".." in new.shape and ".." not in old.shape:
            return "has gained a private field or #[non_exhaustive], which breaks literals and patterns: use a new type"
        if ".." in old.shape and ".." not in new.shape:
            return "has become exhaustive: make it #[non_exhaustive]"
        gained = ", ".join(part for part in new.parts() if part not in old.parts())
        if old.kind == "trait":
            return f"now requires `{gained}`, which breaks implementations: provide a default"
        if set(old.parts()) < set(new.parts()):
            return f"has gained `{gained}`, which breaks complete matches and literals: use a new type"
        return f"has changed from `{old.shape}` to `{new.shape}`: restore it"


def read(file: Path) -> list[Row]:
    lines = [line.split("\t") for line in file.read_text().splitlines()[1:]]
    return [Row(Item(path, *rest), since, until) for path, since, until, *rest in lines]


def write(file: Path, rows: list[Row]) -> None:
    lines = sorted([row.item.path, row.since, row.until, *row.item[1:]] for row in rows)
    file.write_text("".join("\t".join(cells).rstrip("\t") + "\n" for cells in [COLUMNS, *lines]))


def check(surface: Surface, file: Path, changelog: str, promised: list[str] | None) -> list[str]:
    """Returns all findings. Unless `promised` is None or there are errors, it first updates the unreleased rows."""
    rows = read(file)
    versions = re.findall(r"^## (\S+) ", changelog, re.MULTILINE)
    upcoming = versions[0] if f"\n## {versions[0]} (unreleased)" in changelog else None
    if unknown := ({row.since for row in rows} | {row.until for row in rows if row.until}) - set(versions):
        return [f"{file.name} names the release `{it}`, which CHANGELOG.md lacks" for it in sorted(unknown)]
    released = [row for row in rows if row.since != upcoming]
    comparison = Comparison(surface, released)
    if errors := list(comparison.errors(changelog)):
        return errors

    added = comparison.added
    listed = {row.item for row in rows if row.since == upcoming}
    if promised is not None:
        if wrong := set(promised) - {item.path for item in added}:
            return [f"{path} is not a new item: give each item's full path, not a module's" for path in sorted(wrong)]
        if promised and not upcoming:
            return ["all versions are released: begin a section `## VERSION (unreleased)` in CHANGELOG.md"]
        paths = {*promised, *(item.path for item in listed - added)}
        listed = {it for it in added if it in listed or it.path in paths or surface.owners.get(it) in promised}
        write(file, released + [Row(item, upcoming) for item in listed])

    stale = {item.path for item in listed - added}
    new = {item.path for item in added - listed} - stale
    found = [f"{path} is unreleased, and is gone or has changed: run `make api ARGS=--update`" for path in stale]
    found += [f"{path} is new: make it private or, if users need it, `make api ARGS='--update {path}'`" for path in new]
    return sorted(found)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--update", nargs="*", metavar="PATH", help="refresh the unreleased rows, and add these paths")
    promised = parser.parse_args().update
    # rustdoc's JSON becomes millions of objects without cycles, which the collector would scan again and again.
    gc.disable()
    surface = Surface(document(checked_libraries(sys.stdin), LIBRARIES), LIBRARIES)
    if found := check(surface, HERE / "api.tsv", (HERE.parents[1] / "CHANGELOG.md").read_text(), promised):
        sys.exit("\n".join(found))
    print(f"the {len(surface.items)} public paths are as listed")


if __name__ == "__main__":
    main()
