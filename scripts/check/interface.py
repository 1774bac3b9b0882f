#!/usr/bin/env python3
"""Checks that the changelog lists each break of the interface that the last release's manual shows.

    scripts/check/interface.py                      compares this tree with tests/fixtures/baseline
    scripts/check/interface.py --freeze CHECKOUT    replaces that baseline with the interface of a release's source

The interface is read from the reference pages and the OpenAPI description, which other tests compare with the code.
Each line of the baseline's `interface.txt` is one fact, with its names in backticks. A fact may go if the changelog's
section "Upgrading from RELEASE" has those names in backticks too.

The baseline also has the release's HTTP examples and Rust programs, which tests/it/compatibility replays and compiles.
Each program's checksum is a fact, so a program can be adapted to a break only if that section names it.
"""

import hashlib
import json
import re
import shutil
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BASELINE = Path("tests/fixtures/baseline")
HTTP_PAGES = ["docs/http-api.md", "docs/reference/http-admin.md"]
RUST_PAGES = ["docs/client.md", "docs/embedding.md", "docs/reference/client.md", "docs/reference/embedding.md"]
PUBLIC_CRATES = ["client", "embedded", "model"]
# examples/actors.rs is left out, because it uses an internal crate.
PROGRAMS = ["client.rs", "embedded.rs", "hello.rs", "replicated.rs", "service.rs", "watch.rs"]

SPAN = re.compile(r"`([^`\n]+)`")
CODE_BLOCK = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
RUST_PATH = re.compile(r"([\w:]+)(?:\(.*\))?")
PUBLIC_ITEM = re.compile(r"^ *pub (?:async |const )*(?:fn|struct|enum|trait|type|const) (\w+)", re.MULTILINE)


def sections(page: Path, heading: str) -> list[tuple[str, str]]:
    """The name and the text of each section whose heading matches a pattern. The pattern captures the name."""
    return re.findall(rf"^##+ {heading}\n(.*?)(?=^##+ |\Z)", page.read_text(), re.MULTILINE | re.DOTALL)


def commands(root: Path) -> Iterator[str]:
    for command, text in sections(root / "docs/reference/cli.md", r"(?:The program )?(aspen[a-z -]*)"):
        yield f"command `{command}`"
        arguments = re.findall(r"^\| `([<\[])", text, re.MULTILINE)
        for count in range(arguments.count("<"), len(arguments) + 1):
            yield f"command `{command}` takes {count} arguments"
        for usage, description in re.findall(r"^\| `(-[^`]+)` \|(.*)", text, re.MULTILINE):
            for flag in re.findall(r"(?:^|, )(-[\w-]+)", usage):
                yield f"command `{command}` has `{flag}` with {usage.count(' <')} values"
            for variable in re.findall(r"\[env: `(\w+)`\]", description):
                yield f"command `{command}` reads `{variable}`"


def settings(root: Path) -> Iterator[str]:
    for name, text in sections(root / "docs/reference/configuration.md", r"`([\w.]+)`"):
        yield f"setting `{name}`"
        for source in SPAN.findall("".join(re.findall(r"^- Also set by: .*", text, re.MULTILINE))):
            yield f"setting `{name}` is set by `{source}`"


def routes(root: Path) -> Iterator[str]:
    for path, methods in json.loads((root / "src/api/openapi.json").read_text())["paths"].items():
        yield from (f"route `{method.upper()} {path}`" for method in methods)


def errors(root: Path) -> Iterator[str]:
    page = (root / "docs/reference/errors.md").read_text()
    for codes, status in re.findall(r"^\| (`[^|]+`) \|(?: (\d{3}) \|)?", page, re.MULTILINE):
        for code in SPAN.findall(codes):
            yield f"error `{code}` has status {status}" if status else f"error `{code}`"


def metrics(root: Path) -> Iterator[str]:
    page = (root / "docs/reference/metrics.md").read_text()
    for name, kind, labels in re.findall(r"^\| `(\w+)` \| (counter|gauge|histogram) \|([^|]*)", page, re.MULTILINE):
        yield f"metric `{name}` is a {kind}"
        yield from (f"metric `{name}` has the label `{label}`" for label in SPAN.findall(labels))
    for name, source in re.findall(r"^\| `(\w+)` \| `(aspen_[^`]+)` \|$", page, re.MULTILINE):
        yield f"metric `{name}` repeats {source}"


def nixos_options(root: Path) -> Iterator[str]:
    for name, _ in sections(root / "docs/nixos-options.md", r"(services\.[^\n]+)"):
        yield "NixOS option `{}`".format(name.replace("\\", ""))


def rust_items(root: Path) -> set[str]:
    files = (file for crate in PUBLIC_CRATES for file in (root / "src" / crate).rglob("*.rs"))
    return {name for file in files for name in PUBLIC_ITEM.findall(file.read_text())}


def programs(directory: Path) -> Iterator[str]:
    for program in directory.glob("*.rs"):
        yield f"program `examples/{program.name}` has the SHA-256 {hashlib.sha256(program.read_bytes()).hexdigest()}"


def interface(root: Path, rust_names: set[str], programs_directory: Path) -> set[str]:
    facts = {fact for read in (commands, settings, routes, errors, metrics, nixos_options) for fact in read(root)}
    return facts | {f"Rust item `{name}`" for name in rust_names} | set(programs(programs_directory))


def upgrade_steps(changelog: str, release: str) -> str:
    section = rf"^### Upgrading from {re.escape(release)}\n(.*?)(?=^###? |\Z)"
    return "".join(re.findall(section, changelog, re.MULTILINE | re.DOTALL))


def unlisted_breaks(released: set[str], today: set[str], steps: str) -> list[str]:
    """The released facts that no longer hold, and whose names the upgrade steps lack."""
    spans = "\n".join(SPAN.findall(CODE_BLOCK.sub("", steps)))
    subjects = {SPAN.findall(fact)[0] for fact in today}

    def is_listed(fact: str) -> bool:
        names = SPAN.findall(fact)
        # If a whole command is gone, its flags need not be listed. The same holds for a setting and for a metric.
        needed = names if names[0] in subjects else names[:1]
        return all(re.search(rf"(?<![\w/-]){re.escape(name)}(?![\w/-])", spans) for name in needed)

    return sorted(fact for fact in released - today if not is_listed(fact))


def check(root: Path) -> list[str]:
    """Returns a message for each break that the changelog does not list."""
    baseline = root / BASELINE
    release = (baseline / "release").read_text().strip()
    released = set((baseline / "interface.txt").read_text().splitlines())
    today = interface(root, rust_items(root), baseline / "programs")
    steps = upgrade_steps((root / "CHANGELOG.md").read_text(), release)
    advice = f'Restore it, or name it under "### Upgrading from {release}" in CHANGELOG.md'
    return [f"no longer true: {fact}. {advice}" for fact in unlisted_breaks(released, today, steps)]


def freeze(checkout: Path, baseline: Path) -> None:
    shutil.rmtree(baseline, ignore_errors=True)
    (baseline / "programs").mkdir(parents=True)
    for name in PROGRAMS:
        shutil.copy(checkout / "examples" / name, baseline / "programs")
    prose = CODE_BLOCK.sub("", "".join((checkout / page).read_text() for page in RUST_PAGES))
    paths = filter(None, map(RUST_PATH.fullmatch, SPAN.findall(prose)))
    shown = {name for path in paths for name in path[1].split("::")}
    facts = interface(checkout, rust_items(checkout) & shown, baseline / "programs")
    version = tomllib.loads((checkout / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    (baseline / "release").write_text(f"{version}\n")
    (baseline / "interface.txt").write_text("".join(f"{fact}\n" for fact in sorted(facts)))
    (baseline / "http-api.md").write_text("".join((checkout / page).read_text() for page in HTTP_PAGES))


def main() -> None:
    match sys.argv[1:]:
        case []:
            if messages := check(ROOT):
                sys.exit("\n".join(messages))
        case ["--freeze", checkout]:
            freeze(Path(checkout), ROOT / BASELINE)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
