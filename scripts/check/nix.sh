#!/usr/bin/env bash
# Checks what can be checked of the flake, the module, the units and the scenarios without building anything.
#
#   scripts/check/nix.sh
#   scripts/check/nix.sh --prepare    only installs the tools
#
# One line a check. A tool that is missing is installed where it can be, and its check is left out, by name,
# where it cannot. Exits with 0 if nothing failed. CARGO_TARGET_DIR is honoured; ./target is the default.
set -euo pipefail
cd "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../.."

DEADNIX_VERSION=1.3.1
NIXFMT_VERSION=0.5.3
# In tenths, as systemd-analyze takes it.
EXPOSURE_MAX=15
# Scenarios for NixOS alone: the hosts have neither Kubernetes nor the module.
# tests/e2e/healing covers the events of `replace`.
NIXOS_ONLY='^(deployment|k3s|kubernetes|monitoring|patroni|refused|replace|rotation|secrets|secured|single)$'
# Directives by the version of systemd that introduced them. Older ones pass them over, with a warning.
declare -A SINCE=([LogFilterPatterns]=253 [RestartSteps]=254 [RestartMaxDelaySec]=254 [ImportCredential]=254 [RefreshOnReload]=260)

source scripts/lib/rust-tool.sh
WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT
failed=()

mapfile -t nix_files < <(git ls-files '*.nix')
mapfile -t scenarios < <(git ls-files 'nixos/tests/*.py' ':!nixos/tests/common.py')

# check NAME COMMAND...: runs the command, prints one line, and its output if it failed.
check() {
  local name=$1
  shift
  if "$@" >"$WORK/log" 2>&1 </dev/null; then
    printf 'ok    %s\n' "$name"
  else
    cat "$WORK/log"
    printf 'FAIL  %s\n' "$name"
    failed+=("$name")
  fi
}

skip() { printf 'skip  %s: %s\n' "$1" "$2"; }

# Installs a Debian package for a program, where that is possible.
find_program() {
  command -v "$1" >/dev/null && return 0
  (source scripts/lib/debian.sh && install_missing "$1:$2") >/dev/null 2>&1
  command -v "$1" >/dev/null
}

# A program on the PATH may be another version, which formats in another way.
find_nixfmt() { find_tool nixfmt nixfmt_rs "$NIXFMT_VERSION"; }
find_deadnix() { find_tool deadnix deadnix "$DEADNIX_VERSION" deadnix; }

if [[ $* == --prepare ]]; then
  find_program nix-instantiate nix-bin || true
  find_program pyflakes3 pyflakes3 || true
  find_deadnix && find_nixfmt
  exit
fi

parse() {
  local file code=0
  for file in "${nix_files[@]}"; do
    nix-instantiate --parse "$file" >/dev/null || code=1
  done
  return "$code"
}

# The scenarios run behind common.py, with the names that the test driver gives them. So does the driver of the
# hosts on which they run without NixOS.
python_scenarios() {
  local scenario code=0
  for scenario in "${scenarios[@]}"; do
    cat nixos/tests/common.py "$scenario" >"$WORK/$(basename "$scenario")"
    PYFLAKES_BUILTINS=start_all,subtest,node1,node2,node3,joiner,replacement,source,fresh,node,laptop,berlin,paris,rome,home \
      "$@" "$WORK/$(basename "$scenario")" || code=1
  done
  for scenario in tests/e2e/{hosts,kubernetes*,nat,sites,across-sites,support}/*.py; do
    "$@" "$scenario" || code=1
  done
  return "$code"
}
compile_scenario() { python3 -c 'import sys; compile(open(sys.argv[1]).read(), sys.argv[1], "exec")' "$1"; }

# Each scenario is a test on virtual machines, and unless it is for NixOS alone one on hosts.
# `untidy` has no script of its own: it runs `cluster`.
scenarios_are_tests() {
  local scenario
  diff <(printf '%s\n' "${scenarios[@]}" | sed 's#.*/##; s#\.py$##' | grep -vE "$NIXOS_ONLY" | sort) \
    <(tests/e2e/hosts/run.sh --list | grep -vxE 'untidy|jobs|procedures|replacement|rotation|certificates|programs' | sort) ||
    { echo "tests/e2e/hosts/machines.py has other scenarios"; return 1; }
  for scenario in "${scenarios[@]}"; do
    grep -qE "^  $(basename "$scenario" .py)(\.node)? =( |$)" nixos/tests/default.nix ||
      { echo "nixos/tests/default.nix has no test for $scenario"; return 1; }
  done
}

# The examples of these pages are files, which the tests on virtual machines import.
examples_are_documented() {
  python3 - <<'END'
from pathlib import Path

pages = ["docs/kubernetes.md", *(f"docs/operating/{name}.md" for name in ("nixos", "secured-cluster", "three-sites"))]
document = "".join(Path(page).read_text() for page in pages)
examples = list(Path("nixos/examples").glob("*.nix"))
assert examples, "there are no examples"
for example in examples:
    is_shown = f"```nix\n{example.read_text()}```\n" in document
    assert is_shown or f"/{example})" in document, f"none of {pages} links to {example} or shows it as it is"
END
}

# The unit files, with programs that are on this machine.
units() {
  local unit directive version unknown=
  version=$(systemctl --version | awk 'NR == 1 { print $2 }')
  for directive in "${!SINCE[@]}"; do
    ((version >= ${SINCE[$directive]})) || unknown+="/^$directive=/d;"
  done
  mkdir -p "$WORK/units"
  for unit in nixos/units/*.service nixos/units/*.timer; do
    sed -E "s#^(Exec[A-Za-z]+=[+]?)/usr/[^ ]+#\1/bin/true#; $unknown" "$unit" >"$WORK/units/${unit##*/}"
  done
}
verify_units() {
  units
  # Without the flag it only warns of misspelt directives.
  systemd-analyze verify --man=no --recursive-errors=no "$WORK"/units/*
}
score_unit() {
  units
  systemd-analyze security --offline=true --threshold="$EXPOSURE_MAX" "$WORK/units/$1"
}

# The one input of the flake is the one that is locked.
lock_matches() {
  python3 - <<'END'
import json, re

lock = json.load(open("flake.lock"))
assert lock["version"] == 7, lock["version"]
assert lock["nodes"][lock["root"]] == {"inputs": {"nixpkgs": "nixpkgs"}}, "other inputs are locked"
assert set(lock["nodes"]) == {lock["root"], "nixpkgs"}, "more is locked than there are inputs"
declared = re.findall(r"^\s*inputs[. ].*", open("flake.nix").read(), re.MULTILINE)
assert len(declared) == 1, declared
[(owner, repo, ref)] = re.findall(r'inputs\.nixpkgs\.url = "github:([^/]+)/([^/]+)/([^"]+)";', declared[0])
original, locked = lock["nodes"]["nixpkgs"]["original"], lock["nodes"]["nixpkgs"]["locked"]
assert original == {"type": "github", "owner": owner, "repo": repo, "ref": ref}, original
assert (locked["type"], locked["owner"], locked["repo"]) == ("github", owner, repo), locked
assert re.fullmatch(r"[0-9a-f]{40}", locked["rev"]), locked["rev"]
assert re.fullmatch(r"sha256-[A-Za-z0-9+/]{43}=", locked["narHash"]), locked["narHash"]
END
}

# Users get the compiler that runs these tests.
rust_matches() {
  local tested
  read -r _ tested _ < <(rustc --version)
  grep --quiet --fixed-strings "version = \"$tested\";" nixos/packages/rust.nix ||
    { echo "The tests use Rust $tested. Put its version and hashes into nixos/packages/rust.nix, or test with the one there."; return 1; }
}

# What the module writes is a configuration that the daemon takes.
settings() {
  source scripts/lib/tested-build.sh
  find_binaries
  # The daemon takes variables of that name for settings.
  env --unset=ASPEN_BINARIES "$ASPEN_BINARIES/aspen-node" --config tests/fixtures/nixos-settings.toml --print-config >/dev/null
}

# switch_steps VERSION: reloads and switches, as that systemd runs them on NixOS.
switch_steps() {
  source scripts/lib/tested-build.sh
  find_binaries
  PATH="$(realpath "$ASPEN_BINARIES"):$PATH" env --unset=ASPEN_BINARIES nixos/checks/switch-steps.sh "$1"
}

# The documents are those that the options make, where a nix that knows flakes and can reach nixpkgs is there.
can_evaluate() {
  command -v nix >/dev/null &&
    timeout 60 nix --extra-experimental-features 'nix-command flakes' eval .#nixosModules --apply 'builtins.attrNames' \
      >/dev/null 2>&1
}
document() {
  nix --extra-experimental-features 'nix-command flakes' eval --raw \
    ".#packages.x86_64-linux.aspen-documents.files.\"$1\"" | diff --unified "$2" -
}

# The values that the options take, by the evaluated module.
option_values() {
  nix --extra-experimental-features 'nix-command flakes' eval --raw .#checks.x86_64-linux.values.name
}

if find_program nix-instantiate nix-bin; then
  check "nix files parse" parse
else
  skip "nix files parse" "nix-instantiate cannot be installed (Debian: nix-bin)"
fi
if nixfmt=$(find_nixfmt); then
  check "nix files are formatted" "$nixfmt" --check "${nix_files[@]}"
else
  skip "nix files are formatted" "nixfmt cannot be installed (cargo install nixfmt_rs)"
fi
if deadnix=$(find_deadnix); then
  check "nix files have no dead code" "$deadnix" --fail "${nix_files[@]}"
else
  skip "nix files have no dead code" "deadnix cannot be installed (cargo install deadnix)"
fi
if find_program python3 python3; then
  check "scenarios compile" python_scenarios compile_scenario
  check "each scenario is a test" scenarios_are_tests
  check "the documents show the examples" examples_are_documented
  check "flake.lock is that of flake.nix" lock_matches
else
  skip "scenarios compile, flake.lock is that of flake.nix" "python3 cannot be installed"
fi
if find_program pyflakes3 pyflakes3; then
  check "scenarios have no mistakes" python_scenarios pyflakes3
else
  skip "scenarios have no mistakes" "pyflakes cannot be installed (Debian: pyflakes3)"
fi
# The node's unit names /bin/kill, which minimal installations lack.
if find_program systemd-analyze systemd && find_program /bin/kill procps; then
  check "units are valid" verify_units
  check "the node's unit is closed" score_unit aspen.service
  check "the unit of aspen connect is closed" score_unit aspen-connect.service
else
  skip "units are valid, the node's unit is closed" "systemd-analyze or /bin/kill cannot be installed (Debian: systemd, procps)"
fi
check "the flake has the Rust of the tests" rust_matches
check "the daemon takes what the module writes" settings
check "reloads and switches work on systemd 257" switch_steps 257
check "reloads and switches work on systemd 260" switch_steps 260
if can_evaluate; then
  check "docs/nixos-options.md is current" document nixos-options.md docs/nixos-options.md
  check "tests/fixtures/nixos-settings.toml is current" document nixos-settings.toml tests/fixtures/nixos-settings.toml
  check "the options take their values" option_values
else
  echo "note  nixpkgs cannot be evaluated here, so only the flake's check \`documents\` compares the documents of the options"
fi

if ((${#failed[@]} > 0)); then
  exit 1
fi
