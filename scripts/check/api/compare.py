"""Compares two versions of libraries, each in a directory that document.py wrote.

`breaks` fails if a program for the release may not compile with the current version. A break is:

- a public path, a trait implementation or a feature that is gone;
- a changed signature, type or bound, or an incompatible version of a dependency that one of them names;
- a new member of a type whose members a program may list in full: the fields of a struct literal, the variants of a
  `match`, the required items of a trait;
- such a type that becomes non-exhaustive, or a type with public fields that gets a `Drop`.

`new-types` fails if a struct or an enum that the baseline lacks is exhaustive, because it could never grow.

rustdoc does not report whether the future of an `async fn` is `Send`, and omits what is `#[doc(hidden)]`. Its format is
unstable: test_compare.py shows whether this script understands the installed one.
"""

import argparse
import functools
import json
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# Implementations that a program cannot depend on with stable Rust.
UNSTABLE_TRAITS = {"core::Freeze", "core::UnsafeUnpin", "core::StructuralPartialEq"}
DROP = "core::Drop"

# The crate `aspen` re-exports modules of this library, which it had itself until 0.1.8. Their items are compared under
# the paths of both crates.
EMBEDDED = "aspen_embedded"

# An item of the libraries within a signature, by the path of its definition. That path may be private, and may change.
OWN_ITEM = re.compile("«(.*?)»")

Json = dict[str, Any]


class Api:
    """The public items of the libraries with one set of features, by the paths under which a program can name them.

    A type that is in a signature but has no public path is listed as `library::{Name}`. So are the types in `unnamed`.
    """

    def __init__(self, directory: Path, view: str, unnamed: frozenset[str]) -> None:
        # A module and a function, or the methods of two `impl` blocks, can share a path.
        self.signatures: dict[str, set[str]] = defaultdict(set)
        # The members of each type that a program may list in full.
        self.closed: dict[str, set[str]] = {}
        # Whether each such struct or variant is a unit, a tuple or has named fields.
        self.shapes: dict[str, str] = {}
        # The public paths of each item, by the path of its definition.
        self.paths: dict[str, set[str]] = defaultdict(set)
        # The definitions of all structs and enums, and of all items that signatures name.
        self.types: set[str] = set()
        self.mentioned: set[str] = set()
        # Whether each type with public fields implements `Drop`, which forbids moving them out.
        self.drops: dict[str, bool] = {}

        packages = json.loads((directory / "packages.json").read_text())
        self.versions: dict[str, str] = packages["versions"]
        for package, features in packages["features"].items():
            for name, enabled in features.items():
                self.signatures[f"feature {package}/{name}"].add("")
                for other in features.keys() & enabled:
                    self.signatures[f"feature {package}/{other} from {name}"].add("")

        files = {file.stem: file for name in ("default", view) for file in (directory / name).glob("*.json")}
        if not files:
            sys.exit(f"{directory} has no JSON of rustdoc")
        self.libraries = set(files)
        self.crates = {name: Crate(file, self) for name, file in files.items()}
        for name, crate in self.crates.items():
            crate.add(name, crate.item(crate.json["root"]))
        while any([crate.add_unnamed(unnamed) for crate in self.crates.values()]):
            pass

    def unnamed(self) -> frozenset[str]:
        return frozenset(path for path in self.signatures if path.endswith("}"))

    def named_for(self, other: "Api") -> dict[str, set[str]]:
        """The signatures, in which each item of the libraries has the first public path that both versions have."""

        def name(match: re.Match[str]) -> str:
            shared = (path for path in self.paths.get(match[1], ()) if path in other.signatures)
            return min(shared, default=match[1].rpartition("::")[2])

        named: dict[str, set[str]] = defaultdict(set)
        for path, signatures in self.signatures.items():
            named[OWN_ITEM.sub(name, path)] |= {OWN_ITEM.sub(name, signature) for signature in signatures}
        return dict(named)


class Crate:
    """Adds the items of one crate to an `Api`."""

    def __init__(self, file: Path, api: Api) -> None:
        self.json: Json = json.loads(file.read_text())
        self.api = api

    def item(self, number: int) -> Json:
        item: Json = self.json["index"][str(number)]
        return item

    def child(self, name: str) -> Json:
        """The item of this name at the crate's root."""
        items = map(self.item, self.item(self.json["root"])["inner"]["module"]["items"])
        return next(item for item in items if item["name"] == name)

    def name(self, number: int, written: str) -> str:
        """Names an item so that a move between private modules, here or in a dependency, changes nothing."""
        summary = self.json["paths"].get(str(number))
        if summary is None:
            return written.rpartition("::")[2]
        path = summary["path"]
        if path[0] in self.api.libraries:
            self.api.mentioned.add("::".join(path))
            return f"«{'::'.join(path)}»"
        # The standard library has no version.
        if version := self.api.versions.get(self.json["external_crates"][str(summary["crate_id"])]["path"]):
            self.api.signatures[f"dependency {path[0]} {compatible_part(version)}"].add("")
        return f"{path[0]}::{path[-1]}"

    def text(self, value: object) -> str:
        """Formats a type or a signature, without the numbers that differ between runs."""
        if isinstance(value, list):
            return f"[{', '.join(self.text(part) for part in value)}]"
        if not isinstance(value, dict):
            return str(value)
        if "id" in value and "path" in value:
            return self.name(value["id"], value["path"]) + (self.text(value["args"]) if value["args"] else "")
        if "inputs" in value and "is_c_variadic" in value:
            # The names of parameters do not matter to callers, except that `self` makes a method.
            value = {**value, "inputs": [[name == "self", kind] for name, kind in value["inputs"]]}
        parts = {name: part for name, part in value.items() if part}
        if len(parts) == 1 and parts.keys() <= {"angle_bracketed", "args", "primitive", "resolved_path", "type"}:
            return self.text(*parts.values())
        # rustdoc names the parameter of an `impl Trait` by its source text. Its bounds are listed beside it.
        if str(parts.get("name")).startswith("impl "):
            del parts["name"]
        return f"({' '.join(f'{name}={self.text(part)}' for name, part in parts.items())})"

    def add(self, path: str, item: Json, context: str = "") -> None:
        ((kind, inner),) = item["inner"].items()
        details: object = None
        is_closed = "non_exhaustive" not in item["attrs"]
        if kind == "module":
            self.add_module(path, inner)
        elif kind in ("struct", "variant"):
            details = inner.get("generics")
            self.add_fields(path, inner["kind"], is_closed)
        elif kind == "enum":
            details = inner["generics"]
            names = self.add_members(path, inner["variants"])
            if is_closed and not inner["has_stripped_variants"]:
                self.api.closed[path] = names
        elif kind == "trait":
            details = [inner["generics"], inner["bounds"], inner["is_unsafe"], inner["is_dyn_compatible"]]
            self.add_members(path, inner["items"])
            self.api.closed[path] = {it["name"] for it in map(self.item, inner["items"]) if is_required(it)}
        elif kind == "function":
            details = [inner["sig"], inner["generics"], {**inner["header"], "is_const": None}]
            if inner["header"]["is_const"]:
                self.api.signatures[f"{path} as const"].add("")
        elif kind in ("constant", "assoc_const", "static"):
            details = [inner["type"], inner.get("is_mutable")]
        elif kind != "macro":
            details = inner
        self.api.signatures[path].add(f"{kind} {self.text(details)} {context}")

        if summary := self.json["paths"].get(str(item["id"])):
            definition = "::".join(summary["path"])
            self.api.paths[definition].add(path)
            if kind in ("struct", "enum"):
                self.api.types.add(definition)
        if kind in ("struct", "enum", "trait"):
            self.add_impls(path, item)

    def add_module(self, path: str, module: Json) -> None:
        for item in map(self.item, module["items"]):
            use = item["inner"].get("use")
            if use is None:
                self.add(f"{path}::{item['name']}", item)
            elif use["source"].startswith(f"{EMBEDDED}::"):
                embedded = self.api.crates[EMBEDDED]
                embedded.add(f"{path}::{use['name']}", embedded.child(use["source"].removeprefix(f"{EMBEDDED}::")))
            elif str(use["id"]) not in self.json["index"]:
                name = "*" if use["is_glob"] else use["name"]
                self.api.signatures[f"{path}::{name}"].add(f"use {self.name(use['id'], use['source'])}")
            elif not use["is_glob"]:
                self.add(f"{path}::{use['name']}", self.item(use["id"]))
            elif "enum" in (inner := self.item(use["id"])["inner"]):
                self.add_members(path, inner["enum"]["variants"])
            else:
                self.add_module(path, inner["module"])

    def add_unnamed(self, wanted: frozenset[str]) -> bool:
        """Adds the types that a program can get from a function, but cannot name. Returns whether any is new."""
        count = len(self.api.signatures)
        for number, summary in self.json["paths"].items():
            if (
                summary["crate_id"] == 0
                and summary["kind"] in ("struct", "enum", "trait")
                and number in self.json["index"]
            ):
                definition, path = "::".join(summary["path"]), f"{summary['path'][0]}::{{{summary['path'][-1]}}}"
                is_unnamed = definition in self.api.mentioned and definition not in self.api.paths
                if is_unnamed or (path in wanted and path not in self.api.signatures):
                    self.add(path, self.item(number))
        return len(self.api.signatures) > count

    def add_members(self, path: str, numbers: list[int], context: str = "") -> set[str]:
        members = [self.item(number) for number in numbers]
        for member in members:
            self.add(f"{path}::{member['name']}", member, context)
        return {member["name"] for member in members}

    def add_fields(self, path: str, shape: str | Json, is_closed: bool) -> None:
        """Adds the fields of a struct or a variant."""
        name, fields = (shape, []) if isinstance(shape, str) else next(iter(shape.items()))
        if isinstance(fields, dict):
            fields = fields["fields"] + [None] * fields["has_stripped_fields"]
        # A field may have the name of a method.
        public = [self.item(number) for number in fields if number is not None]
        for member in public:
            self.add(f"{path}.{member['name']}", member)
            self.api.drops[path] = False
        if is_closed and len(public) == len(fields):
            self.api.closed[path] = {member["name"] for member in public}
            # Only a program that can construct it depends on its shape.
            self.api.shapes[path] = name

    def add_impls(self, path: str, item: Json) -> None:
        ((kind, inner),) = item["inner"].items()
        traits = set()
        for number in inner["implementations" if kind == "trait" else "impls"]:
            impl = self.item(number)["inner"]["impl"]
            if impl["blanket_impl"] or impl["is_negative"]:
                continue
            target, bounds = self.text(impl["for"]), self.text(impl["generics"])
            if impl["trait"] is None:
                self.add_members(path, impl["items"], f"of {target} {bounds}")
            elif (trait := self.text(impl["trait"])) not in UNSTABLE_TRAITS:
                traits.add(trait)
                members = [self.item(member) for member in impl["items"]]
                types = {it["name"]: it["inner"]["assoc_type"] for it in members if "assoc_type" in it["inner"]}
                self.api.signatures[f"impl {trait} for {target}"].add(
                    f"{bounds} {self.text(dict(sorted(types.items())))}"
                )
        if kind == "enum" or path in self.api.drops:
            self.api.drops[path] = DROP in traits


def is_required(member: Json) -> bool:
    """Whether an item of a trait has no default."""
    ((kind, inner),) = member["inner"].items()
    return not inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]


def compatible_part(version: str) -> str:
    """The part of a version that cargo keeps in an update: 1 of 1.2.3, and 0.14 of 0.14.1."""
    match = re.match(r"(0\.)*\d+", version)
    return match[0] if match else version


@functools.cache
def read(directory: Path, view: str, unnamed: frozenset[str]) -> Api:
    return Api(directory, view, unnamed)


def views(release: Path, current: Path) -> Iterator[tuple[Api, Api]]:
    """Both versions without features, and then with them."""
    for view in ("default", "features"):
        old = read(release, view, frozenset())
        yield old, read(current, view, old.unnamed())


def breaks(release: Path, current: Path) -> set[str]:
    found = set()
    for old, new in views(release, current):
        signatures = new.named_for(old)
        for path, expected in old.named_for(new).items():
            if path not in signatures:
                found.add(f"removed {path}")
            elif not expected <= signatures[path]:
                found.add(f"changed {path}")
        for path, members in old.closed.items():
            if path in new.closed:
                found.update(f"added {member} to {path}" for member in new.closed[path] - members)
                if old.shapes.get(path) != new.shapes.get(path):
                    found.add(f"changed {path}")
            elif path in new.signatures:
                found.add(f"made non-exhaustive {path}")
        found.update(f"added Drop to {path}" for path, drops in old.drops.items() if not drops and new.drops.get(path))
    return found


def exhaustive_new_types(baseline: Path, current: Path) -> set[str]:
    return {
        min(paths)
        for old, new in views(baseline, current)
        for paths in (new.paths[definition] for definition in new.types)
        if paths & new.closed.keys() and not paths & old.signatures.keys()
    }


def report(label: str, lines: set[str], advice: str) -> bool:
    """Prints the lines, and returns whether there are none."""
    for line in sorted(lines):
        print(f"{label}  {line}")
    if lines:
        print(f"FAIL  {advice}")
    return not lines


def check_breaks(release: Path, current: Path, accepted_file: Path | None, baseline: Path | None) -> bool:
    found = breaks(release, current)
    lines = accepted_file.read_text().splitlines() if accepted_file and accepted_file.exists() else []
    listed = {line for line in lines if line and not line.startswith("#")}
    accepted = listed & breaks(release, baseline) if listed and baseline else set()
    results = [
        report("BREAK", found - accepted, 'undo each break. CONTRIBUTING.md shows other ways, under "Compatibility"'),
        report("REFUSED", listed - accepted, f"{accepted_file} may list only breaks that the baseline has too"),
        report("STALE", accepted - found, f"remove each stale line from {accepted_file}"),
    ]
    if all(results):
        count = len(read(release, "features", frozenset()).signatures)
        print(f"PASS  {count} public items, {len(accepted)} accepted breaks")
    return all(results)


def check_new_types(baseline: Path, current: Path) -> bool:
    passed = report("EXHAUSTIVE", exhaustive_new_types(baseline, current), "make each private or #[non_exhaustive]")
    if passed:
        print("PASS  none is exhaustive")
    return passed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("check", choices=["breaks", "new-types"])
    parser.add_argument("release", type=Path)
    parser.add_argument("current", type=Path)
    parser.add_argument(
        "--accepted",
        nargs=2,
        type=Path,
        default=[None, None],
        metavar=("FILE", "BASELINE"),
        help="accept each break in FILE that the version in the directory BASELINE has too",
    )
    arguments = parser.parse_args()
    if arguments.check == "breaks":
        passed = check_breaks(arguments.release, arguments.current, *arguments.accepted)
    else:
        passed = check_new_types(arguments.release, arguments.current)
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
