"""Turns rustdoc's JSON into the public paths of a library, with their signatures and shapes."""

from collections.abc import Iterator
from typing import NamedTuple

from rustdoc import Json

# Modules that are re-exported whole. `proto` is generated, and the others share their name with a macro or a function,
# which a `use` cannot take alone.
WHOLE = ["lockstep::proto", "lockstep::mutation", "lockstep::client::lease", "lockstep::ctl::session"]


class Item(NamedTuple):
    """What a public path offers.

    The shape is what a literal, a complete `match` or an `impl` must spell out:

        {Get, Put}         the variants of an enum, the fields of a struct, or the required items of a trait
        {key: Bytes}       the fields of a variant, which have no paths of their own and so carry their types
        (0: u64, 1: bool)  the fields of a tuple struct or tuple variant
        unit               a unit struct or unit variant
        {..}, {0: u8, ..}  not exhaustive, because of the attribute or of a private field
    """

    path: str
    kind: str
    signature: str = ""
    shape: str = ""

    def parts(self) -> list[str]:
        return [part for part in self.shape.removeprefix("unit")[1:-1].split(", ") if part]

    def is_exhaustive_type(self) -> bool:
        return self.kind in ("struct", "enum") and ".." not in self.parts()


class Surface:
    """The public paths of the libraries, hidden ones included."""

    def __init__(self, crates: dict[str, Json], libraries: list[str]) -> None:
        self.crates = crates
        self.homes = {
            (tuple(summary["path"]), summary["kind"]): (crate, number)
            for crate, doc in crates.items()
            for number, summary in doc["paths"].items()
            if summary["crate_id"] == 0
        }
        # Each item with the crate and ID of its definition, which its other paths share.
        self.items: dict[Item, tuple[str, int]] = {}
        # The path of the type or trait that each field, variant and required item is a part of.
        self.owners: dict[Item, str] = {}
        # Pairs of an exported name and the item's own name.
        self.aliases: set[tuple[str, str]] = set()
        # Re-exports that would make each new item of an inner crate public.
        self.open_ended: list[str] = []
        for library in libraries:
            self.visit(*self.find(library, crates[library]["root"]), library)

    def find(self, crate: str, number: int) -> tuple[str, Json | None]:
        """Returns an item with the crate that defines it. The item is None if it is private, or not ours."""
        doc = self.crates[crate]
        if str(number) not in doc["index"] and (summary := doc["paths"].get(str(number))):
            crate, number = self.homes.get((tuple(summary["path"]), summary["kind"]), (crate, number))
        return crate, self.crates[crate]["index"].get(str(number))

    def visible(self, crate: str, numbers: list[int]) -> list[Json]:
        return [item for number in numbers if (item := self.find(crate, number)[1])]

    def visit(self, crate: str, item: Json, path: str, parent: str = "") -> None:
        [(kind, inner)] = item["inner"].items()
        if kind == "module":
            for child in self.visible(crate, inner["items"]):
                if child["visibility"] != "public":
                    continue
                if "use" in child["inner"]:
                    self.follow(crate, child["inner"]["use"], path)
                else:
                    self.visit(crate, child, f"{path}::{child['name']}")
            return
        public = Item(path, "member" if parent else kind, signature(kind, inner), self.shape(crate, item))
        self.items[public] = (crate, item["id"])
        if parent and (kind in ("struct_field", "variant") or is_required(item)):
            self.owners[public] = parent
        members = inner.get("variants", []) + inner.get("items", []) if kind in ("enum", "trait") else []
        if kind == "struct" and "plain" in inner["kind"]:
            members += inner["kind"]["plain"]["fields"]
        if kind in ("struct", "enum"):
            blocks = [block["inner"]["impl"] for block in self.visible(crate, inner["impls"])]
            members += [number for block in blocks if not block["trait"] for number in block["items"]]
        for member in self.visible(crate, members):
            self.visit(crate, member, f"{path}::{member['name']}", parent=path)

    def follow(self, crate: str, use: Json, module: str) -> None:
        path = module if use["is_glob"] else f"{module}::{use['name']}"
        home, item = self.find(crate, use["id"])
        if use["is_glob"] or (home != crate and "module" in item["inner"] and path not in WHOLE):
            self.open_ended.append(path)
        if item:
            self.aliases.add((use["name"], item["name"]))
            self.visit(home, item, path)
        else:
            self.items[Item(path, "foreign")] = (crate, use["id"])

    def shape(self, crate: str, item: Json) -> str:
        [(kind, inner)] = item["inner"].items()
        is_open = "non_exhaustive" in item["attrs"]
        if kind == "trait":
            return braces([it["name"] for it in self.visible(crate, inner["items"]) if is_required(it)])
        if kind == "enum":
            return braces([] if is_open else [it["name"] for it in self.visible(crate, inner["variants"])], is_open)
        if kind not in ("struct", "variant"):
            return ""
        if isinstance(inner["kind"], str):
            return "{..}" if is_open else "unit"
        [(form, body)] = inner["kind"].items()
        fields = self.visible(crate, body if form == "tuple" else body["fields"])
        is_open |= None in body if form == "tuple" else body["has_stripped_fields"]
        if kind == "struct" and form != "tuple":
            return braces([] if is_open else [it["name"] for it in fields], is_open)
        typed = [" ".join([f"{it['name']}:", *words(it["inner"], brackets=True)]) for it in fields]
        return f"({', '.join(typed)})" if form == "tuple" and not is_open else braces(typed, is_open)


def braces(parts: list[str], is_open: bool = False) -> str:
    return "{" + ", ".join(sorted(parts) + [".."] * is_open) + "}"


def is_required(associated: Json) -> bool:
    [(kind, inner)] = associated["inner"].items()
    default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]
    return not inner[default]


def signature(kind: str, inner: Json) -> str:
    if kind == "function":
        inputs = ", ".join(" ".join(words(argument)) for _, argument in inner["sig"]["inputs"])
        return f"{inputs} -> {' '.join(words(inner['sig']['output']))}"
    return " ".join(words(inner)) if kind == "struct_field" else ""


def words(node: object, brackets: bool = False) -> Iterator[str]:
    """Yields the names in a type without their modules, so that moving a type changes no signature.

    `brackets` also marks slices, arrays and tuples. The released signatures were recorded without these marks.
    """
    if isinstance(node, list):
        for child in node:
            yield from words(child, brackets)
    elif isinstance(node, dict):
        if brackets and ("slice" in node or "array" in node):
            yield f"[{node.get('array', {}).get('len', '')}]"
        if brackets and "tuple" in node:
            yield f"({len(node['tuple'])})"
        if "borrowed_ref" in node:
            yield "&"
        if node.get("is_mutable"):
            yield "mut"
        for key in ("path", "primitive", "generic"):
            if isinstance(node.get(key), str):
                yield node[key].split("::")[-1]
        yield from words(list(node.values()), brackets)
