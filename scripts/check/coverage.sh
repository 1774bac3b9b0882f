#!/usr/bin/env bash
# Reports which share of each crate's lines the tests run. It fails only if it cannot make that report.
#
#   scripts/check/coverage.sh
#
# Needs the component llvm-tools of the toolchain, or llvm-cov and llvm-profdata of the LLVM that rustc has, or of a
# newer one, on the PATH or as LLVM_COV and LLVM_PROFDATA; and cargo-llvm-cov, which is built into the target directory
# once. Builds instrumented binaries in a target directory of their own (5 GB). Uses cargo-nextest if it is installed.
# Needs root, because some tests are skipped without it.
# CARGO_TARGET_DIR is honoured; ./target is the default. If GITHUB_STEP_SUMMARY is set, the table goes there, too.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source scripts/lib/debian.sh
source scripts/lib/rust-tool.sh
source scripts/lib/tested-build.sh

# conda-forge has this version.
LLVM_COV_VERSION=0.8.5

stop() {
  printf 'FAIL  %s\n' "$1" >&2
  exit 1
}

(($# == 0)) || stop "this script takes no arguments"

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
((EUID == 0)) || stop "some tests are skipped without root, which lowers the figures. Run this with sudo"
install_missing curl:curl python3:python3
install_test_programs
sysroot="$(rustc --print sysroot)"
# An older LLVM than rustc's does not read its profiles, and says so in words that help nobody.
llvm="$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')"
if [[ -n ${LLVM_COV:-} ]] || ! compgen -G "$sysroot/lib/rustlib/*/bin/llvm-cov" >/dev/null; then
  for tool in cov profdata; do
    variable="LLVM_${tool^^}"
    program="${!variable:-$(command -v "llvm-$tool-$llvm" || command -v "llvm-$tool" || true)}"
    [[ -n $program ]] ||
      stop "llvm-$tool is missing. Run: rustup component add llvm-tools; or set $variable to one of LLVM $llvm or newer"
    found="$("$program" --version | sed -n 's/.*LLVM version \([0-9]*\).*/\1/p' | head -n 1)"
    ((${found:-0} >= llvm)) ||
      stop "$program is of LLVM ${found:-?}, and cannot read what rustc's LLVM $llvm writes. Run: rustup component add \
llvm-tools; or set $variable to one of LLVM $llvm or newer"
    export "$variable=$program"
  done
fi

llvm_cov="$(command -v cargo-llvm-cov || find_tool cargo-llvm-cov cargo-llvm-cov "$LLVM_COV_VERSION" cargo-llvm-cov)" ||
  stop "cargo-llvm-cov cannot be installed (try: cargo install cargo-llvm-cov --locked)"

report="$(mktemp)"
trap 'rm -f "$report"' EXIT
# The processes that the tests start are instrumented as well, and count as long as they end by themselves. All of it
# is slower than usual, and some tests have bounds: whether they pass is for scripts/test.sh to say.
runner='test'
! cargo nextest --version >/dev/null 2>&1 || runner=nextest
# Thousands of processes add their counts to a few files. A file for each would fill the disk.
export LLVM_PROFILE_FILE_NAME=aspen-%4m.profraw
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false
"$llvm_cov" llvm-cov "$runner" --ignore-run-fail --locked --workspace --features hiqlite --json --summary-only --output-path "$report"

python3 - "$report" <<'PYTHON'
import json
import os
import sys
from collections import defaultdict
from pathlib import Path

report = sys.argv[1]

lines = defaultdict(lambda: [0, 0])
for file in json.load(open(report))["data"][0]["files"]:
    path = Path(os.path.normpath(file["filename"]))
    source = Path.cwd() / "src"
    if not path.is_relative_to(source):
        continue
    if {"tests", "testing", "fuzz", "fakes"} & set(path.relative_to(source).with_suffix("").parts):
        continue
    for name in (path.relative_to(source).parts[0], "all"):
        lines[name][0] += file["summary"]["lines"]["covered"]
        lines[name][1] += file["summary"]["lines"]["count"]
if not lines["all"][1]:
    sys.exit("FAIL  the report names no line of src/")
measured = {name: 100 * covered / count for name, (covered, count) in lines.items() if count}

table = ["| crate | lines | run |", "|---|---|---|"]
for name, percent in sorted(measured.items(), key=lambda entry: (entry[0] == "all", entry[0])):
    table.append(f"| {name} | {lines[name][1]} | {percent:.1f} % |")
print("\n".join(table))
if summary := os.environ.get("GITHUB_STEP_SUMMARY"):
    with open(summary, "a") as file:
        file.write("## Coverage\n\n" + "\n".join(table) + "\n")
PYTHON
