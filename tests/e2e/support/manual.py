"""Reads commands and settings out of the manual, so that tests run what a reader would copy.

tests/e2e/documents/run.py has the rules for `console` blocks.
"""

import re
import sys
from pathlib import Path

DOCS = Path(__file__).parents[3] / "docs"

# Blocks that show something to be done and are not run, by the words that they begin with.
NOT_RUN = {
    "sh": "it builds Aspen, or needs another machine or files of the reader",
    "sh systemd": "it takes root and systemd; tests/e2e/hosts/run.sh runs the secured cluster's procedures",
    "nix": "the same module and options are tried by `nix flake check` (nixos/tests)",
    "nix-shell": "it takes Nix",
}

UUID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"

# What a reader copies from earlier output into a command, and how it is found there.
PLACEHOLDERS = {"aspenjoin…": r"\baspenjoin[a-z0-9]{20,}", "NEW_CLUSTER_ID": f"(?<=new cluster ){UUID}"}

FIRST_RUN = re.compile(r"<!-- check-docs: first run (\S+)#(\S+) -->")

# What differs between two runs, and what it is compared as. In this order.
MASKS = [
    (UUID, "UUID"),
    (r"\b[0-9a-f]{64}\b", "KEY"),
    (r"\baspen(node|join)[a-z0-9]+", r"aspen\1-TICKET"),
    (r"(iroh \(UDP\) ).*", r"\1ADDRESSES"),
    # Aspen's version, and no address.
    (r"(?<![\d.])\d+\.\d+\.\d+(?![\d.])", "VERSION"),
    (r"[\d.]+ .?i?B free, [\d.]+ .?i?B kept", "N free, N kept"),
    (r"\b\d+ m?s ago", "AGO"),
    (r"\b\d+\.\d+ ms", "N ms"),
    # Log positions: members' addresses may be noted once more or less.
    (r"((?:\d+\.){3}\d+:\d+ +(?:\d+\.){3}\d+:\d+) +\d+", r"\1 LOG"),
    (r"(serving) +\d+ +\d+ +\d+", r"\1 TERM APPLIED LAG"),
    (r"in term \d+|, term \d+", "TERM"),
    (r"[ \t]+", " "),
]


class Command:
    def __init__(self, path, line, text, words):
        self.path, self.line, self.text, self.output = path, line, text, ""
        self.fails = "fails" in words
        self.in_terminal, self.eventually = "terminals" in words, "eventually" in words
        self.machine = words[words.index("on") + 1] if "on" in words else None


def section(path, anchor):
    """The commands under a second-level heading of a document."""
    lines = enumerate(path.read_text().splitlines(), 1)
    starts = {line[3:].lower().replace(" ", "-"): number for number, line in lines if line.startswith("## ")}
    if anchor not in starts:
        raise SystemExit(f"{path} has no heading for #{anchor}")
    end = min((number for number in starts.values() if number > starts[anchor]), default=sys.maxsize)
    return [command for command in commands(path)[0] if starts[anchor] < command.line < end]


def commands(path):
    """The commands of a document, with the line that each stands in and what it shall print; and the blocks that are
    not run, each with its line and the reason."""
    found, left_out, words = [], [], None
    continued = False
    for number, line in enumerate(path.read_text().splitlines(), 1):
        if first := FIRST_RUN.fullmatch(line):
            found += section(path.parent / first[1], first[2])
        elif line.startswith("```"):
            # At the end of a block there are no words.
            words = line[3:].split() if words is None else None
            if words and " ".join(words) in NOT_RUN:
                left_out.append((number, NOT_RUN[" ".join(words)]))
            continued = False
        elif not words or words[0] != "console":
            continue
        elif continued:
            found[-1].text += "\n" + line
            continued = line.endswith("\\")
        elif line.startswith("$ "):
            found.append(Command(path, number, line[2:], words))
            continued = line.endswith("\\")
        elif not found:
            raise SystemExit(f"{path}, line {number}: a console block begins with a command behind '$ '")
        else:
            found[-1].output += line + "\n"
    return found, left_out


def masked(text):
    for pattern, name in MASKS:
        text = re.sub(pattern, name, text)
    return "\n".join(line.strip() for line in text.strip().splitlines())


def matches(documented, printed, is_whole=True):
    """Whether a text is what was documented; if not whole, whether it begins so."""
    parts = [re.escape(part) for part in masked(documented).split("…")]
    pattern = re.compile(".*".join(parts), re.DOTALL)
    return bool((pattern.fullmatch if is_whole else pattern.match)(masked(printed)))


def blocks(page: str, heading: str, language: str) -> list[str]:
    """The blocks in that language between a heading of a page in docs/ and the next heading."""
    found, current = [], None
    pieces = re.split(r"^```(.*)\n", (DOCS / page).read_text(), flags=re.MULTILINE)
    # The pieces repeat in fours: prose, the words of an opening fence, the code, and the words of the closing fence.
    for prose, words, code in zip(pieces[0::4], pieces[1::4], pieces[2::4], strict=False):
        for title in re.findall(r"^#+ (.*)", prose, re.MULTILINE):
            current = title
        if current == heading and words.split()[:1] == [language]:
            found.append(code)
    assert found, f"docs/{page} has no {language} block below the heading {heading!r}"
    return found


def fill_in(text: str, example: str, value: str) -> str:
    """Puts the reader's value in place of the manual's example, which must be there."""
    assert example in text, f"the manual no longer has {example!r} in:\n{text}"
    return text.replace(example, value)
