"""Tests the rules of api.py on a tiny crate. Each source text below is one of its modules, so rustdoc runs once."""

import tempfile
import unittest
from pathlib import Path

from api import Row, check, read, write
from rustdoc import rustdoc
from surface import Surface

OPEN = "#[non_exhaustive] pub"
ENUM, GROWN_ENUM = "pub enum E { A }", "pub enum E { A, B }"
FUNCTION, CHANGED_FUNCTION = "pub fn f() {}", "pub fn f(_: u8) {}"
MODULE = "pub mod m { pub fn f() {} pub fn g() {} }"
UPCOMING = "# Changelog\n## 0.2.0 (unreleased)\n## 0.1.0 - 2026-01-01\n"
RELEASED = UPCOMING.replace("(unreleased)", "- 2026-02-01")

# The released source, today's source, and the finding.
REFUSED = [
    (ENUM, GROWN_ENUM, "E of 0.1.0 has gained `B`"),
    (ENUM, "pub enum E { A, #[doc(hidden)] B }", "has gained `B`"),
    (ENUM + " impl E { pub const B: E = E::A; }", GROWN_ENUM, "has gained `B`"),
    (GROWN_ENUM, ENUM + " impl E { pub const B: E = E::A; }", "E::B of 0.1.0 is gone"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }", "has gained `b`"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }", "a private field"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub(crate) b: u8 }", "a private field"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: i8 }", "S::a of 0.1.0 is gone or has changed"),
    ("pub struct S;", "pub struct S { a: u8 }", "a private field"),
    ("pub struct S;", "pub struct S {}", "from `unit` to `{}`"),
    ("pub struct S(pub u8);", "pub struct S(pub u8, pub u8);", "has gained `1: u8`"),
    ("pub struct S(pub u8);", "pub struct S(pub u8, u8);", "a private field"),
    ("pub struct S(pub u8);", "pub struct S(pub i8);", "to `(0: i8)`"),
    ("pub struct S(pub u8, u8);", "pub struct S(u8, pub u8);", "to `{1: u8, ..}`"),
    (ENUM, "pub enum E { A(u8) }", "E::A of 0.1.0 has gained `0: u8`"),
    ("pub enum E { A(u8, i8) }", "pub enum E { A(i8, u8) }", "to `(0: i8, 1: u8)`"),
    ("pub enum E { A(u8) }", "pub enum E { A([u8; 4]) }", "to `(0: [4] u8)`"),
    ("pub enum E { A(&'static u8) }", "pub enum E { A(&'static [u8]) }", "to `(0: & [] u8)`"),
    ("pub enum E { A(u8) }", "pub enum E { A((u8,)) }", "to `(0: (1) u8)`"),
    ("pub enum E { A { a: u8 } }", "pub enum E { A { a: u8, b: u8 } }", "has gained `b: u8`"),
    ("pub enum E { A { a: u8 } }", "pub enum E { A { b: u8 } }", "to `{b: u8}`"),
    ("pub enum E { A { a: u8 } }", "pub enum E { A { a: i8 } }", "to `{a: i8}`"),
    (OPEN + " enum E { A(u8) }", OPEN + " enum E { A(u8, u8) }", "has gained `1: u8`"),
    (ENUM, OPEN + " enum E { A }", "or #[non_exhaustive], which breaks"),
    (ENUM, "pub enum E { #[non_exhaustive] A }", "or #[non_exhaustive], which breaks"),
    ("pub struct S { pub a: u8 }", OPEN + " struct S { pub a: u8 }", "or #[non_exhaustive], which breaks"),
    ("pub struct S(pub u8);", OPEN + " struct S(pub u8);", "or #[non_exhaustive], which breaks"),
    ("pub trait T {}", "pub trait T { fn f(); const C: u8; type A; }", "now requires `A, C, f`"),
    ("pub trait T { fn f() {} }", "pub trait T { fn f(); }", "now requires `f`"),
    ("", ENUM, "E is a new exhaustive type"),
    ("", "pub struct S;", "S is a new exhaustive type"),
    ("", "pub struct S(pub u8);", "S is a new exhaustive type"),
    ("", "#[doc(hidden)] pub struct S { pub a: u8 }", "S is a new exhaustive type"),
    (OPEN + " enum E { A }", ENUM, "has become exhaustive"),
    ("pub struct S { a: u8 }", "pub struct S { pub a: u8 }", "has become exhaustive"),
    (FUNCTION, "", "f of 0.1.0 is gone"),
    (FUNCTION, CHANGED_FUNCTION, "f of 0.1.0 is gone or has changed"),
    (FUNCTION, "mod m { pub fn f() {} } pub use m::*;", "re-exports a glob"),
]

# The released source, today's source, and the paths that --update must be given.
ACCEPTED = [
    (GROWN_ENUM, "pub enum E { B, A }", ""),
    ("pub struct S { a: u8 }", "pub struct S { a: u8, b: u8 }", ""),
    (ENUM, "mod m { pub enum E { A } pub struct S; } pub use m::E;", ""),
    ("pub struct S; pub enum E { A(S) }", "pub struct N; pub use N as S; pub enum E { A(N) }", "N"),
    ("pub struct S { a: u8 }", "pub struct S { a: u8, pub b: u8 }", "S::b"),
    (OPEN + " enum E { A }", OPEN + " enum E { A, B }", "E::B"),
    ("pub enum E { #[non_exhaustive] A }", "pub enum E { #[non_exhaustive] A { a: u8 } }", "E::A"),
    (ENUM, ENUM + " impl E { pub fn f() {} pub const C: u8 = 0; }", "E::f E::C"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8 } impl S { pub fn a() {} }", "S::a"),
    ("pub trait T {}", "pub trait T { fn f() {} const C: u8 = 0; }", "T::f T::C"),
    ("pub trait T { fn f(); }", "pub trait T { fn f() {} }", "T"),
    ("", "pub trait T { fn f(); }", "T"),
    ("", OPEN + " enum E { A, B } impl E { pub fn f() {} }", "E E::f"),
    ("", "pub struct S { pub a: u8, b: u8 }", "S"),
    ("", MODULE, "m::f m::g"),
]


def surfaces(folder: Path) -> dict[str, Surface]:
    """Returns the API of each source text, as that of a library `tiny`."""
    sources = {source for case in REFUSED + ACCEPTED for source in case[:2]}
    modules = {f"case{number}": source for number, source in enumerate(sorted(sources))}
    file = folder / "lib.rs"
    file.write_text("#![no_std]\n" + "".join(f"pub mod {name} {{ {source} }}\n" for name, source in modules.items()))
    target = {"src_path": file, "name": "tiny", "edition": "2024"}
    doc = rustdoc({"target": target, "filenames": [file], "features": []}, "0.2.0", {})
    roots = {modules[item["name"]]: item["id"] for item in doc["index"].values() if item["name"] in modules}
    return {source: Surface({"tiny": doc | {"root": root}}, ["tiny"]) for source, root in roots.items()}


class Rules(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.surfaces = surfaces(Path(folder.name))
        cls.file = Path(folder.name, "api.tsv")

    def start(self, source: str, since: str = "0.1.0", until: str = "") -> None:
        """Lists the items of `source`. `until` applies to those at the top level."""
        items = self.surfaces[source].items
        write(self.file, [Row(item, since, "" if item.kind == "member" else until) for item in items])

    def expect(self, finding: str, source: str, update: list[str] | None = None, changelog: str = UPCOMING) -> None:
        """An empty `finding` expects success. Only an update may change rows, and only unreleased ones."""
        before = set(read(self.file))
        found = "\n".join(check(self.surfaces[source], self.file, changelog, update))
        self.assertIn(finding, found)
        self.assertEqual(bool(found), bool(finding), found)
        may_change = {"0.2.0"} if update is not None and changelog != RELEASED else set()
        self.assertLessEqual({row.since for row in before ^ set(read(self.file))}, may_change)

    def test_no_update_accepts_a_break(self) -> None:
        for old, new, finding in REFUSED:
            with self.subTest(old=old, new=new):
                self.start(old)
                paths = [item.path for item in self.surfaces[new].items.keys() - self.surfaces[old].items.keys()]
                for update in (None, [], paths):
                    self.expect(finding, new, update)
                self.expect("", old)

    def test_each_addition_must_be_named(self) -> None:
        for old, new, names in ACCEPTED:
            with self.subTest(old=old, new=new):
                self.start(old)
                for path in (f"tiny::{name}" for name in names.split()):
                    self.expect(f"{path} is new", new)
                    self.expect(f"ARGS='--update {path}'", new, [])
                    check(self.surfaces[new], self.file, UPCOMING, [path])
                self.expect("", new)

    def test_a_module_cannot_be_promised(self) -> None:
        self.start("")
        self.expect("tiny::m is not a new item", MODULE, ["tiny::m"])

    def test_rows_may_change_until_their_release(self) -> None:
        for new in (CHANGED_FUNCTION, ""):
            self.start(FUNCTION, since="0.2.0")
            self.expect("f of 0.2.0 is gone or has changed", new, [], RELEASED)
            self.expect("f is unreleased", new)
            self.expect("", new, [])
            self.expect("", new)
        self.expect("all versions are released", FUNCTION, ["tiny::f"], RELEASED)

    def test_a_listed_new_type_must_not_be_exhaustive(self) -> None:
        self.start(ENUM, since="0.2.0")
        self.expect("E is a new exhaustive type", ENUM, [])

    def test_a_deliberate_break_needs_a_new_line_in_the_changelog(self) -> None:
        self.start(ENUM, until="0.1.0")
        self.expect("has not changed", ENUM)
        self.expect("name `tiny::E` in CHANGELOG.md", GROWN_ENUM, ["tiny::E"], UPCOMING + "`tiny::E`")
        self.expect("", GROWN_ENUM, ["tiny::E"], UPCOMING.replace("(unreleased)", "(unreleased)\n`tiny::E`"))
        self.start(ENUM, until="0.1")
        self.expect("which CHANGELOG.md lacks", GROWN_ENUM)


if __name__ == "__main__":
    unittest.main()
