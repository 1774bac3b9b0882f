#!/usr/bin/env python3
"""Checks that the manual is complete once it is installed, away from the repository.

    scripts/check/manual.py          assembles the manual as the packages do, and checks it
    scripts/check/manual.py DIR      checks an installed manual, such as /usr/share/doc/aspen

Every relative link and image must lead to a file of the manual, and to a heading if it names one. So must every path
below docs/ that the programs, the alerts, the units or the deployment files of this checkout cite.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Users see the text of these files, and have only the installed manual to look a path up in.
CITING = """
    aspen.example.toml deploy examples nixos/examples nixos/module nixos/monitoring nixos/template nixos/units
    scripts/packages/aspen.toml scripts/packages/debian src
""".split()

CODE_BLOCK = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"`[^`\n]*`")
# What precedes the target of an inline link or image, of a link definition, and of an HTML tag.
LINK = re.compile(r"""(?:\]\(|^\[[^]^]+\]: +|<(?:a|img)\b[^>]*\b(?:href|src)=")([^\s)"]+)""", re.MULTILINE)
URL = re.compile(r"[a-z]+:")
HEADING = re.compile(r"^#+ (.*)", re.MULTILINE)
CITATION = re.compile(r"\bdocs/[\w/.-]+\.md(?:#[\w-]+)?")
# The head of a Rust module reaches no user, and may cite the documents of a library.
MODULE_COMMENT = re.compile(r"^//!.*", re.MULTILINE)


def prose(page: Path) -> str:
    return CODE_BLOCK.sub("", page.read_text())


def anchors(page: Path) -> set[str]:
    titles = HEADING.findall(prose(page))
    return {re.sub(r"[^\w -]", "", title.strip().lower()).replace(" ", "-") for title in titles}


def links(manual: Path) -> Iterator[tuple[Path, str]]:
    """Yields each page with each of its relative links, as a path from the manual's root."""
    for directory, _, names in os.walk(manual, followlinks=True):
        for file in sorted(Path(directory, name) for name in names if name.endswith(".md")):
            page = file.relative_to(manual)
            for target in LINK.findall(CODE_SPAN.sub("", prose(file))):
                if not URL.match(target):
                    yield page, f"{page}{target}" if target.startswith("#") else os.path.normpath(page.parent / target)


def citations() -> Iterator[tuple[Path, str]]:
    """Yields each file that cites the manual with each path that it cites."""
    for source in (ROOT / name for name in CITING):
        for file in sorted(source.rglob("*")) if source.is_dir() else [source]:
            if not file.is_dir():
                for target in CITATION.findall(MODULE_COMMENT.sub("", file.read_text(errors="replace"))):
                    yield file.relative_to(ROOT), target


def fault(manual: Path, target: str) -> str | None:
    path, _, anchor = target.partition("#")
    if path.startswith(("/", "..")) or not (manual / path).exists():
        return "which is not in the manual. Correct the path, or see scripts/packages/manual.txt"
    if anchor and anchor not in anchors(manual / path):
        return "but that page has no such heading"
    return None


def check(manual: Path) -> int:
    linked, cited = list(links(manual)), list(citations())
    if not linked or not cited:
        sys.exit(f"found {len(linked)} links in {manual}, and {len(cited)} citations. Name the directory of a manual")
    faults = [f"{file} refers to {target}, {why}" for file, target in linked + cited if (why := fault(manual, target))]
    print(*faults, f"checked {len(linked)} links and {len(cited)} citations", sep="\n")
    return 1 if faults else 0


def main() -> int:
    if len(sys.argv) > 1:
        return check(Path(sys.argv[1]))
    with tempfile.TemporaryDirectory() as manual:
        subprocess.run([ROOT / "scripts/packages/manual.sh", manual], check=True)
        return check(Path(manual))


if __name__ == "__main__":
    sys.exit(main())
