#!/usr/bin/env python3
"""Compares the text that users read with its snapshot, so that a change of wording is one diff to review.

    scripts/check/messages.py            fails if tests/snapshots/messages/ differs from the source
    scripts/check/messages.py --write    rewrites the snapshot

The text is every string literal of several words (errors, log lines, reports and the console), and the comments that
clap turns into --help. Tests and the messages of assertions are left out.
"""

import difflib
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SOURCE = ROOT / "src"
SNAPSHOTS = ROOT / "tests/snapshots/messages"

LEFT_OUT = {"tests", "testing", "fuzz", "fakes"}
# Unlike the other modules of that name, `aspen_embedded::testing` is part of the product.
PUBLIC_TESTING = SOURCE / "embedded/testing.rs"
GENERATED = SOURCE / "model/messages"
INLINE_TESTS = re.compile(r"^(?:pub\S* )?mod tests \{.*?^\}", re.M | re.S)
USES_CLAP = re.compile(r"derive\([^)]*\b(?:Parser|Args|Subcommand|ValueEnum)\b")
NOT_AN_ARGUMENT = re.compile(r"\s*(?:pub\S* )?(?:async )?(?:fn|const|type|trait|macro_rules!) ")
RUST_TOKEN = re.compile(
    r"(?P<help>(?:[ \t]*///[^\n]*\n)+)|//[^\n]*|"
    r"""\bb?r(\#*)"(?P<raw>.*?)"\2|"(?P<text>(?:[^"\\]|\\.)*)"|'(?:[^'\\]|\\.)'""",
    re.S,
)
SCRIPT_TOKEN = re.compile(r"""//[^\n]*|/\*.*?\*/|(["'`])(?P<text>(?:(?!\1)[^\\]|\\.)*)\1""", re.S)
ASSERTION = re.compile(r"(?:\.expect|unreachable!|, reason =)\s*\(?\s*$|assert(?:_eq|_ne)?!\([^;]*$")
SEVERAL_WORDS = re.compile(r"[A-Za-z]{2}[,.:;]? [A-Za-z{]|\} [A-Za-z]{2}")


def one_line(literal: str) -> str:
    """The literal without its line continuations."""
    return re.sub(r"\\\n\s*", "", literal).replace("\n", "\\n").rstrip()


def rust_texts(source: str) -> Iterator[str]:
    source = INLINE_TESTS.sub("", source)
    has_help = USES_CLAP.search(source) is not None
    for token in RUST_TOKEN.finditer(source):
        if token["help"] and has_help and not NOT_AN_ARGUMENT.match(source, token.end()):
            yield "help: " + " ".join(token["help"].replace("///", " ").split())
        literal = token["text"] or token["raw"]
        if literal and not ASSERTION.search(source[max(0, token.start() - 200) : token.start()]):
            yield one_line(literal)


def script_texts(source: str) -> Iterator[str]:
    return (one_line(token["text"]) for token in SCRIPT_TOKEN.finditer(source) if token["text"])


def files_by_snapshot() -> dict[str, list[Path]]:
    """Each directory in src has a snapshot, which includes the file of the same name. So has each other file there."""
    files: dict[str, list[Path]] = defaultdict(list)
    for file in sorted([*SOURCE.rglob("*.rs"), *SOURCE.rglob("*.js")]):
        parts = file.relative_to(SOURCE).with_suffix("").parts
        if GENERATED not in file.parents and (LEFT_OUT.isdisjoint(parts) or file == PUBLIC_TESTING):
            files[parts[0]].append(file)
    return files


def snapshot_of(files: list[Path]) -> str:
    lines: list[str] = []
    for file in files:
        extract = rust_texts if file.suffix == ".rs" else script_texts
        texts = [text for text in dict.fromkeys(extract(file.read_text())) if SEVERAL_WORDS.search(text)]
        if texts:
            lines += [f"# {file.relative_to(ROOT)}", *texts, ""]
    return "\n".join(lines)


def main() -> int:
    if sys.argv[1:] not in ([], ["--write"]):
        print(__doc__, file=sys.stderr)
        return 2
    status = 0
    for stem, files in files_by_snapshot().items():
        file, current = SNAPSHOTS / f"{stem}.txt", snapshot_of(files)
        stored = file.read_text() if file.exists() else ""
        if current == stored:
            continue
        if sys.argv[1:]:
            SNAPSHOTS.mkdir(parents=True, exist_ok=True)
            file.write_text(current)
        else:
            name = str(file.relative_to(ROOT))
            sys.stdout.writelines(difflib.unified_diff(stored.splitlines(True), current.splitlines(True), name, "src"))
            status = 1
    if status:
        print("The messages have changed. Read the diff, then run: scripts/check/messages.py --write")
    return status


if __name__ == "__main__":
    sys.exit(main())
