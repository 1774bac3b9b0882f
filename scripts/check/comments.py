#!/usr/bin/env python3
"""Keeps the comments of Rust files as narrow as the code, which rustfmt does only on nightly Rust.

    scripts/check/comments.py            fails if a paragraph is wider than max_width of rustfmt.toml
    scripts/check/comments.py --write    wraps those paragraphs, and changes no word

Tables, headings, code blocks and link targets cannot be wrapped, and stay as they are. So do generated files and the
programs that were written against a release.
"""

import re
import sys
import tomllib
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
WIDTH: int = tomllib.loads((ROOT / "rustfmt.toml").read_text())["max_width"]
DIRECTORIES = ["benches", "examples", "fuzz/fuzz_targets", "scripts", "src", "tests"]
LEFT_OUT = {"target", "fixtures"}

# Literals are matched too, so that a line of a string is never taken for a comment.
TOKEN = re.compile(
    r"(?P<comments>(?:^ *//[^\n]*\n)+)|//[^\n]*|"
    r"""\bb?r(\#*)".*?"\2|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)'""",
    re.M | re.S,
)
MARKER = re.compile(r" *//[/!]?")
# The spaces before a line's text, with the bullet or number of a list item.
INDENT = re.compile(r" *(?:(?:[-*]|\d+\.) )?")
VERBATIM = re.compile(r" *(?:$|\||#+ |> |\[[^]]+\]: )|.*\S {3}")
# A span of code counts as one word, so that a search finds it.
WORD = re.compile(r"(?:`[^`]*`|\S)+")
# At the start of a line, Markdown would take these words for the start of a list, a heading, a quote or a table.
STARTS_BLOCK = re.compile(r"[-+*=]+$|#+$|\d+[.)]$|[>|<]|\[[^]]+\]:$")


def prefix(pattern: re.Pattern[str], line: str) -> str:
    found = pattern.match(line)
    return found[0] if found else ""


def paragraphs(lines: list[str]) -> Iterator[tuple[list[str], bool]]:
    """Divides the lines of a comment into paragraphs and list items, and says of each whether it can be wrapped."""
    paragraph: list[str] = []
    is_in_fence = False
    for line in lines:
        is_fence = line.lstrip().startswith("```")
        is_verbatim = is_fence or is_in_fence or bool(VERBATIM.match(line))
        is_in_fence ^= is_fence
        if paragraph and (is_verbatim or prefix(INDENT, line) != " " * len(prefix(INDENT, paragraph[0]))):
            yield paragraph, True
            paragraph = []
        if is_verbatim:
            yield [line], False
        else:
            paragraph.append(line)
    if paragraph:
        yield paragraph, True


def wrap(paragraph: list[str], width: int) -> list[str]:
    indent = prefix(INDENT, paragraph[0])
    words: list[str] = []
    for word in WORD.findall(" ".join(line[len(indent) :] for line in paragraph)):
        if words and STARTS_BLOCK.match(word):
            words[-1] += f" {word}"
        else:
            words.append(word)
    lines = [indent + words[0]]
    for word in words[1:]:
        if len(lines[-1]) + 1 + len(word) <= width:
            lines[-1] += f" {word}"
        else:
            lines.append(" " * len(indent) + word)
    assert " ".join(lines).split() == " ".join(paragraph).split(), "wrapping must change no word"
    return lines


def wrap_token(token: re.Match[str]) -> str:
    if not token["comments"]:
        return token[0]
    wrapped = ""
    for marker, lines in groupby(token[0].splitlines(), lambda line: prefix(MARKER, line)):
        width = WIDTH - len(marker)
        for paragraph, is_prose in paragraphs([line.removeprefix(marker) for line in lines]):
            is_too_wide = is_prose and max(map(len, paragraph)) > width
            for line in wrap(paragraph, width) if is_too_wide else paragraph:
                wrapped += f"{marker}{line}\n"
    return wrapped


def main() -> int:
    if sys.argv[1:] not in ([], ["--write"]):
        print(__doc__, file=sys.stderr)
        return 2
    code = 0
    for path in sorted(path for directory in DIRECTORIES for path in (ROOT / directory).rglob("*.rs")):
        name = path.relative_to(ROOT)
        if LEFT_OUT.intersection(name.parts):
            continue
        source = path.read_text(encoding="utf-8")
        wrapped = TOKEN.sub(wrap_token, source)
        if wrapped == source or "@generated" in source:
            continue
        if sys.argv[1:]:
            path.write_text(wrapped, encoding="utf-8")
        else:
            print(f"{name} has a comment wider than {WIDTH} columns. Run: scripts/check/comments.py --write")
            code = 1
    return code


if __name__ == "__main__":
    sys.exit(main())
