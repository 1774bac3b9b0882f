#!/usr/bin/env python3
"""Fails if sibling modules of a crate import each other in a cycle.

    scripts/check/imports.py [DIRECTORY]

A file and its folder count as one module. A name that the parent imports or re-exports counts for the module that
defines it. A name that a sibling re-exports counts for that sibling too, even if another crate defines it. Tests and
fuzz targets are left out. The compiler forbids cycles between crates.
"""

import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

Name = tuple[str, ...]

SOURCE = Path(__file__).resolve().parents[2] / "src"
TEST_MODULES = {"tests", "testing", "fuzz", "fakes"}
# Unlike the other modules of that name, `aspen_embedded::testing` is part of the product.
PUBLIC_TESTING = SOURCE / "embedded/testing.rs"
COMMENTS_AND_LITERALS = re.compile(r"""//[^\n]*|\bb?r(#*)".*?"\1|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)'""", re.DOTALL)
INLINE_TESTS = re.compile(r"^(?:pub\S* )?mod tests \{.*?^\}|#\[cfg\(test\)\]\s*(?:pub\S* )?use [^;]*;", re.M | re.S)
USE = re.compile(r"\buse ([\w:{},*\s]+);")
PATH = re.compile(r"(?<![\w:])[a-z_]\w*(?:::\w+)+")


def leaves(tree: str) -> Iterator[tuple[str, Name]]:
    """The names that a `use` brings into scope, each with its path."""
    prefixes: list[Name] = [()]
    path: Name = ()
    alias = ""
    for token in [*re.findall(r"\bas \w+|\w+|[{},*]", tree), ","]:
        if token == "{":
            prefixes.append(prefixes[-1] + path)
            path = ()
        elif token in {",", "}"}:
            if path:
                whole = prefixes[-1] + (() if path == ("self",) else path)
                yield alias or whole[-1], whole
            path, alias = (), ""
            if token == "}":
                prefixes.pop()
        elif token.startswith("as "):
            alias = token.removeprefix("as ")
        else:
            path += (token,)


class Crate:
    def __init__(self, root: Path) -> None:
        self.imports: dict[Name, dict[str, Name]] = {}
        self.paths: dict[Name, list[Name]] = {}
        other_crates = {"bin", *(lib.parent.name for lib in root.glob("*/lib.rs"))}
        for file in sorted(root.rglob("*.rs")):
            parts = file.relative_to(root).with_suffix("").parts
            if parts[0] not in other_crates and (TEST_MODULES.isdisjoint(parts) or file.resolve() == PUBLIC_TESTING):
                module = () if parts == ("lib",) else parts
                code = INLINE_TESTS.sub("", COMMENTS_AND_LITERALS.sub("", file.read_text()))
                used = [leaf for tree in USE.findall(code) for leaf in leaves(tree)]
                written = [tuple(path.split("::")) for path in PATH.findall(USE.sub("", code))]
                self.imports[module] = dict(used)
                self.paths[module] = [path for _, path in used] + written

    def modules_on(self, module: Name, path: Name) -> Iterator[Name]:
        """Each module that a path in `module` enters, also by way of imports and re-exports."""
        for index, part in enumerate(path):
            imported = self.imports.get(module, {}).get(part)
            if part in {"crate", "super", "self"}:
                module = {"crate": (), "super": module[:-1], "self": module}[part]
            elif (*module, part) in self.paths:
                module = (*module, part)
                yield module
            else:
                if imported and imported[0] != part:
                    yield from self.modules_on(module, imported + path[index + 1 :])
                return

    def cycles(self) -> Iterator[list[Name]]:
        """One cycle for each module whose children have any."""
        children: dict[Name, dict[Name, set[Name]]] = defaultdict(lambda: defaultdict(set))
        for module, paths in self.paths.items():
            for target in (target for path in paths for target in self.modules_on(module, path)):
                pairs = enumerate(zip(module, target, strict=False))
                depth = next((depth for depth, (own, other) in pairs if own != other), None)
                if depth is not None:
                    children[module[:depth]][module[: depth + 1]].add(target[: depth + 1])
        for graph in children.values():
            try:
                TopologicalSorter(graph).prepare()
            except CycleError as error:
                yield error.args[1][::-1]


def main(source: Path) -> int:
    roots = sorted(lib.parent for lib in [*source.glob("lib.rs"), *source.glob("*/lib.rs")])
    cycles = [(root, cycle) for root in roots for cycle in Crate(root).cycles()]
    for root, cycle in cycles:
        print(f"{root} has an import cycle: {' -> '.join('/'.join(module) for module in cycle)}")
    if cycles:
        print("Move what both sides need into a file of its own, or pass it in.")
    print(f"checked {len(roots)} crates")
    return 1 if cycles or not roots else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]) if sys.argv[1:] else SOURCE))
