"""Shows that compare.py finds each kind of break with the installed rustdoc, and accepts compatible changes.

Each case is a module of one small library, of which rustdoc documents an old and a new version.
"""

import contextlib
import io
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import compare

# A case's name, its source with `⟨old|new⟩` where the versions differ, and the expected lines. `@` is its module.
CASES: dict[str, tuple[str, list[str]]] = {
    "field": ("pub struct S { pub a: u8, ⟨|pub b: u8⟩ }", ["added b to @S"]),
    "tuple_field": ("pub struct S(pub u8, ⟨|pub u8⟩);", ["added 1 to @S"]),
    "private_field": ("pub struct S { pub a: u8, ⟨|b: u8⟩ }", ["made non-exhaustive @S"]),
    "field_type": ("pub struct S { pub a: ⟨u8|u16⟩ }", ["changed @S.a"]),
    "field_hidden": ("pub struct S { ⟨pub|⟩ a: u8, b: u8 }", ["removed @S.a"]),
    "shape": ("pub struct S⟨;| {}⟩", ["changed @S"]),
    "variant": ("pub enum E { A, ⟨|B⟩ }", ["added B to @E"]),
    "variant_field": ("pub enum E { A { a: u8, ⟨|b: u8⟩ } }", ["added b to @E::A"]),
    "variant_hidden": ("pub enum E { A, ⟨|#[doc(hidden)] B⟩ }", ["made non-exhaustive @E"]),
    "variant_removed": ("#[non_exhaustive] pub enum E { A, ⟨B|⟩ }", ["removed @E::B"]),
    "open_struct": ("⟨|#[non_exhaustive]⟩ pub struct S { pub a: u8 }", ["made non-exhaustive @S"]),
    "open_enum": ("⟨|#[non_exhaustive]⟩ pub enum E { A }", ["made non-exhaustive @E"]),
    "open_variant": ("pub enum E { ⟨|#[non_exhaustive]⟩ A { a: u8 } }", ["made non-exhaustive @E::A"]),
    "function": ("⟨pub|⟩ fn f() {}", ["removed @f"]),
    "parameter": ("pub fn f(_: ⟨u8|u16⟩) {}", ["changed @f"]),
    "result": ("pub fn f() -> Option<⟨u8|u16⟩> { None }", ["changed @f"]),
    "bound": ("pub fn f(_: impl Clone ⟨|+ Send⟩) {}", ["changed @f"]),
    "asynchronous": ("pub ⟨|async⟩ fn f() {}", ["changed @f"]),
    "not_const": ("pub ⟨const|⟩ fn f() {}", ["removed @f as const"]),
    "constant": ("pub const C: ⟨u8|u16⟩ = 0;", ["changed @C"]),
    "alias": ("pub type T = ⟨u8|u16⟩;", ["changed @T"]),
    "receiver": ("pub struct S; impl S { pub fn f(⟨&self|this: &Self⟩) {} }", ["changed @S::f"]),
    "method_bound": ("pub struct S<T>(T); impl<T⟨|: Copy⟩> S<T> { pub fn f() {} }", ["changed @S::f"]),
    "shared_path": ("⟨pub|⟩ fn f() {} pub mod f {}", ["changed @f"]),
    "re_export": ("pub mod m { pub fn f() {} } ⟨pub use self::m::f;|⟩", ["removed @f"]),
    "glob": ("pub enum E { A } ⟨pub use self::E::*;|⟩", ["removed @A"]),
    "own_namesake": (
        "pub mod a { pub struct S; } pub mod b { pub struct S; } pub fn f(_: ⟨a|b⟩::S) {}",
        ["changed @f"],
    ),
    "foreign_namesake": ("pub fn f(_: std::⟨io|fmt⟩::Error) {}", ["changed @f"]),
    "unnamed": (
        "mod m { pub struct Unnamed { pub a: ⟨u8|u16⟩ } } pub fn f() -> m::Unnamed { todo!() }",
        ["changed library::{Unnamed}.a"],
    ),
    "derive": ("⟨#[derive(Clone)]|⟩ pub struct S;", ["removed impl core::Clone for @S"]),
    "auto_trait": ("pub struct S(⟨u8|std::marker::PhantomPinned⟩);", ["removed impl core::Unpin for @S"]),
    "conversion": (
        "pub struct S; ⟨impl From<S> for u8 { fn from(_: S) -> u8 { 0 } }|⟩",
        ["removed impl core::From[@S] for u8"],
    ),
    "impl_bound": (
        "pub struct S<T>(T); impl<T⟨|: Copy⟩> Default for S<T> { fn default() -> Self { todo!() } }",
        ["changed impl core::Default for @S[(generic=T)]"],
    ),
    "associated_type": (
        "pub struct S; impl Iterator for S { type Item = ⟨u8|u16⟩; fn next(&mut self) -> Option<Self::Item> { None } }",
        ["changed impl core::Iterator for @S"],
    ),
    "drop": ("pub struct S(pub String); ⟨|impl Drop for S { fn drop(&mut self) {} }⟩", ["added Drop to @S"]),
    "required": ("pub trait T { ⟨|fn f(&self);⟩ fn g(&self)⟨{}|;⟩ }", ["added f to @T", "added g to @T"]),
    "supertrait": ("pub trait T⟨|: Send⟩ {}", ["changed @T"]),
    "implementor": ("pub trait T {} ⟨impl T for u8 {}|⟩", ["removed impl @T for u8"]),
    "behind_feature": ('⟨|#[cfg(feature = "kept")]⟩ pub fn f() {}', ["removed @f"]),
    "with_feature": ('pub enum E { A, ⟨|#[cfg(feature = "kept")] B⟩ }', ["added B to @E"]),
    "dependency": ("pub fn f(_: major::S, _: minor::S) {}", ["removed dependency major 0.1"]),
    "new_struct": ("⟨|pub struct S { pub a: u8 }⟩", ["exhaustive @S"]),
    "new_enum": ("⟨|pub enum E { A }⟩", ["exhaustive @E"]),
    "new_unnamed": (
        "⟨|mod m { pub enum Fresh { A } } pub fn f() -> m::Fresh { todo!() }⟩",
        ["exhaustive library::{Fresh}"],
    ),
    "new_open_types": (
        "⟨|#[non_exhaustive] pub enum E { A } #[non_exhaustive] pub struct S(pub u8); pub struct P(u8);⟩",
        [],
    ),
    "open_types_grow": ("#[non_exhaustive] pub enum E { A, ⟨|B⟩ } pub struct S { a: u8, ⟨|pub b: u8⟩ }", []),
    "private_shape": ("pub struct S⟨(u8);| { a: u8 }⟩", []),
    "additions": ("⟨|#[derive(Clone)]⟩ pub struct S; impl S { ⟨|pub fn f() {}⟩ pub ⟨|const⟩ fn g() {} }", []),
    "provided": ("pub trait T: Sized { ⟨|const C: u8 = 0; fn f() {}⟩ }", []),
    "respelled": ("pub fn f(⟨a|b⟩: impl Into<⟨String|std::string::String⟩>) {}", []),
    "moved": ("mod ⟨a|b⟩ { pub struct S; } pub use self::⟨a|b⟩::S; ⟨|pub use self::S as A;⟩ pub fn f(_: S) {}", []),
    "moved_to_embedded": ("⟨pub mod same { pub struct S(u8); pub fn f(_: S) {} }|pub use aspen_embedded::same;⟩", []),
    "changed_in_embedded": (
        "⟨pub mod other { pub fn f(_: u8) {} pub fn g() {} }|pub use aspen_embedded::other;⟩",
        ["changed @other::f", "removed @other::g"],
    ),
    "named_later": ("⟨|pub⟩ mod m { pub struct Later; } pub fn f() -> m::Later { m::Later }", []),
}

# The library to which two cases move their modules. Only the new version has it.
EMBEDDED = "pub mod same { pub struct S(u8); pub fn f(_: S) {} } pub mod other { pub fn f(_: u16) {} }"

FEATURES = [{"default": ["kept"], "kept": [], "gone": []}, {"kept": [], "default": []}]
FEATURE_BREAKS = {"removed feature library/gone", "removed feature library/kept from default"}
VERSIONS = [{"major": "0.1.0", "minor": "1.1.0"}, {"major": "0.2.0", "minor": "1.2.0"}]


def choose(source: str, version: int) -> str:
    first, *rest = source.split("⟨")
    return first + "".join(choices.split("|")[version] + text for choices, text in (it.split("⟩") for it in rest))


def document_embedded(directory: Path) -> list[str]:
    """Documents the library EMBEDDED, and returns the flags with which another crate can use it."""
    source, file = directory / "aspen_embedded.rs", directory / "libaspen_embedded.rmeta"
    source.write_text(EMBEDDED)
    command = ["rustc", str(source), "--crate-type=lib", "--emit=metadata", "-Awarnings", "-o", str(file)]
    subprocess.run(command, check=True)
    command = ["rustdoc", str(source), "-Zunstable-options", "--output-format=json", f"--out-dir={directory}/default"]
    subprocess.run(command, env=os.environ | {"RUSTC_BOOTSTRAP": "1"}, check=True)
    return [f"--extern=aspen_embedded={file}"]


def document(directory: Path, version: int) -> Path:
    """Writes what document.py would write of the old (0) or the new (1) version."""
    directory.mkdir()
    files = {name: directory / f"lib{name}.rmeta" for name in VERSIONS[version]}
    for name, file in files.items():
        command = ["rustc", "-", f"--crate-name={name}", "--crate-type=lib", "--emit=metadata", "-o", str(file)]
        subprocess.run(command, input="pub struct S;", text=True, check=True)
    source = directory / "library.rs"
    embedded = document_embedded(directory) if version == 1 else []
    source.write_text("".join(f"pub mod {name} {{ {choose(code, version)} }}\n" for name, (code, _) in CASES.items()))
    command = ["rustdoc", str(source), "--edition=2024", "--crate-type=lib", "--cap-lints=allow"]
    command += [
        "-Zunstable-options",
        "--output-format=json",
        *embedded,
        *(f"--extern={name}={file}" for name, file in files.items()),
    ]
    for view, flags in {"default": [], "features": ['--cfg=feature="kept"']}.items():
        subprocess.run(
            [*command, *flags, f"--out-dir={directory / view}"], env=os.environ | {"RUSTC_BOOTSTRAP": "1"}, check=True
        )
    versions = {str(file): VERSIONS[version][name] for name, file in files.items()}
    (directory / "packages.json").write_text(
        json.dumps({"features": {"library": FEATURES[version]}, "versions": versions})
    )
    return directory


def wrong_findings(old: Path, new: Path) -> list[str]:
    expected = FEATURE_BREAKS | {
        line.replace("@", f"library::{name}::") for name, (_, lines) in CASES.items() for line in lines
    }
    found = compare.breaks(old, new) | {f"exhaustive {path}" for path in compare.exhaustive_new_types(old, new)}
    return [f"not found: {line}" for line in expected - found] + [f"not expected: {line}" for line in found - expected]


def wrong_results(old: Path, new: Path) -> list[str]:
    """Tries the rules for a list of accepted breaks."""
    every = sorted(compare.breaks(old, new))
    file = old / "accepted.txt"
    wrong = []
    for name, lines, baseline, current, expected in [
        ("no change", [], old, old, {"PASS"}),
        ("breaks of the baseline", every, new, new, {"PASS"}),
        ("a break that is not listed", every[1:], new, new, {"BREAK", "FAIL"}),
        ("breaks after the baseline", every, old, new, {"BREAK", "REFUSED", "FAIL"}),
        ("breaks that were undone", every, new, old, {"STALE", "FAIL"}),
    ]:
        file.write_text("\n".join(["# A reason.", *lines]))
        with contextlib.redirect_stdout(io.StringIO()) as output:
            passed = compare.check_breaks(old, current, file, baseline)
        labels = {line.split()[0] for line in output.getvalue().splitlines()}
        if labels != expected or passed != ("PASS" in expected):
            wrong.append(f"{name}: printed {sorted(labels)}, and returned {passed}")
    return wrong


def main() -> None:
    with tempfile.TemporaryDirectory() as scratch:
        old, new = document(Path(scratch, "old"), 0), document(Path(scratch, "new"), 1)
        wrong = wrong_findings(old, new) + wrong_results(old, new)
    if wrong:
        sys.exit(
            "\n".join([*sorted(wrong), "FAIL  compare.py is wrong, or does not understand this version of rustdoc"])
        )
    print(f"PASS  compare.py is right in {len(CASES)} cases")


if __name__ == "__main__":
    main()
