"""Compares two versions of rustdoc's JSON, and fails if a program for the first may not compile with the second.

    compare.py RELEASE_DIRECTORY CURRENT_DIRECTORY ACCEPTED_FILE

A break is a public path or a trait implementation that is gone, a changed signature or type, or a new member of a type
whose members a program may list in full: the fields of a struct literal, the variants of a `match`, the required items
of a trait. Types are compared by their last name, so an item may move between private modules.
"""

import json
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

# The version that Rust 1.95 writes. Check this script against the format's changelog before adding another one.
FORMAT_VERSIONS = {57}

# Implementations that a program cannot depend on with stable Rust.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq"}

Json = dict[str, Any]


@dataclass
class Api:
    """The public items of crates, by the paths under which a program can name them."""

    signatures: dict[str, str] = field(default_factory=dict)
    # The members of each type that a program may list in full.
    closed: dict[str, set[str]] = field(default_factory=dict)


class Crate:
    """Adds the items of one crate to an `Api`."""

    def __init__(self, file: Path, api: Api) -> None:
        self.json: Json = json.loads(file.read_text())
        self.api = api
        if self.json["format_version"] not in FORMAT_VERSIONS:
            sys.exit(f"{file} has rustdoc's format {self.json['format_version']}: update {__file__}, or use Rust 1.95")
        root = self.item(self.json["root"])
        self.add(root["name"], root)

    def item(self, number: int) -> Json:
        item: Json = self.json["index"][str(number)]
        return item

    def text(self, value: object) -> str:
        """Formats a type or a signature, without the numbers that differ between runs."""
        if isinstance(value, list):
            return f"[{', '.join(self.text(part) for part in value)}]"
        if not isinstance(value, dict):
            return str(value)
        if "id" in value and "path" in value:
            path = self.json["paths"].get(str(value["id"]), {}).get("path", [value["path"]])
            return f"{path[-1]}{self.text(value['args']) if value['args'] else ''}"
        if "inputs" in value and "is_c_variadic" in value:
            # The names of parameters do not matter to callers.
            value = {**value, "inputs": [kind for _, kind in value["inputs"]]}
        return f"({' '.join(f'{name}={self.text(part)}' for name, part in value.items() if part)})"

    def add(self, path: str, item: Json) -> None:
        ((kind, inner),) = item["inner"].items()
        details: object = None
        is_closed = "non_exhaustive" not in item["attrs"]
        if kind == "module":
            self.add_module(path, inner)
        elif kind in ("struct", "variant"):
            details = [self.add_fields(path, inner["kind"], is_closed), inner.get("generics")]
        elif kind == "enum":
            details = inner["generics"]
            names = self.add_members(path, inner["variants"])
            if is_closed and not inner["has_stripped_variants"]:
                self.api.closed[path] = names
        elif kind == "trait":
            details = [inner["generics"], inner["bounds"], inner["is_dyn_compatible"]]
            self.add_members(path, inner["items"])
            members = map(self.item, inner["items"])
            required = (it for it in members if not it["inner"].get("function", {}).get("has_body"))
            self.api.closed[path] = {it["name"] for it in required}
        elif kind == "function":
            details = [inner["sig"], inner["generics"], {**inner["header"], "is_const": None}]
            if inner["header"]["is_const"]:
                self.api.signatures[f"{path} as const"] = ""
        elif kind in ("constant", "assoc_const", "static"):
            details = inner["type"]
        elif kind != "macro":
            details = inner
        self.api.signatures[path] = f"{kind} {self.text(details)}"
        if kind in ("struct", "enum"):
            for number in inner["impls"]:
                self.add_impl(path, self.item(number)["inner"]["impl"])

    def add_module(self, path: str, module: Json) -> None:
        for item in map(self.item, module["items"]):
            use = item["inner"].get("use")
            if use is None:
                self.add(f"{path}::{item['name']}", item)
            elif str(use["id"]) not in self.json["index"]:
                self.api.signatures[f"{path}::{use['name']}"] = f"use {use['source']}"
            elif use["is_glob"]:
                self.add_module(path, self.item(use["id"])["inner"]["module"])
            else:
                self.add(f"{path}::{use['name']}", self.item(use["id"]))

    def add_members(self, path: str, numbers: list[int]) -> set[str]:
        members = [self.item(number) for number in numbers]
        for member in members:
            self.add(f"{path}::{member['name']}", member)
        return {member["name"] for member in members}

    def add_fields(self, path: str, shape: str | Json, is_closed: bool) -> str:
        """Adds the fields of a struct or a variant, and returns its shape."""
        name, fields = (shape, []) if isinstance(shape, str) else next(iter(shape.items()))
        if isinstance(fields, dict):
            fields = fields["fields"] + [None] * fields["has_stripped_fields"]
        # A field may have the name of a method.
        public = [self.item(number) for number in fields if number is not None]
        for member in public:
            self.add(f"{path}.{member['name']}", member)
        if is_closed and len(public) == len(fields):
            self.api.closed[path] = {member["name"] for member in public}
        return name

    def add_impl(self, path: str, impl: Json) -> None:
        trait = impl["trait"]
        if trait is None:
            self.add_members(path, impl["items"])
        elif not impl["blanket_impl"] and not impl["is_negative"] and self.text(trait) not in UNSTABLE_TRAITS:
            self.api.signatures[f"{path} impl {self.text(trait)} for {self.text(impl['for'])}"] = ""


def read(directory: Path) -> Api:
    api = Api()
    for file in sorted(directory.glob("*.json")):
        Crate(file, api)
    if not api.signatures:
        sys.exit(f"{directory} has no JSON of rustdoc")
    return api


def breaks(release: Api, current: Api) -> set[str]:
    found = set()
    for path, signature in release.signatures.items():
        if path not in current.signatures:
            found.add(f"removed {path}")
        elif current.signatures[path] != signature:
            found.add(f"changed {path}")
    for path, members in release.closed.items():
        if path in current.closed:
            found.update(f"added {member} to {path}" for member in current.closed[path] - members)
        elif path in current.signatures:
            found.add(f"made non-exhaustive {path}")
    return found


def main() -> None:
    release_directory, current_directory, accepted_file = map(Path, sys.argv[1:])
    release = read(release_directory)
    found = breaks(release, read(current_directory))
    lines = accepted_file.read_text().splitlines() if accepted_file.exists() else []
    accepted = {line for line in lines if line and not line.startswith("#")}
    for line in sorted(found - accepted):
        print(f"BREAK  {line}")
    for line in sorted(accepted - found):
        print(f"STALE  {line}")
    if found != accepted:
        sys.exit(f"FAIL  undo each break, and remove each stale line from {accepted_file}")
    print(f"PASS  {len(release.signatures)} public items, {len(accepted)} accepted breaks")


if __name__ == "__main__":
    main()
