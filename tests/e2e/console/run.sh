#!/usr/bin/env bash
# Uses every page of the web console in Chromium, against three nodes with a token and a single node without one.
#
#   tests/e2e/console/run.sh            runs the test, and leaves screenshots in target/console-screenshots
#   tests/e2e/console/run.sh --check    only finds out whether it can run here
#
# Needs Chromium, its driver and Selenium from Debian; as root it installs them.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../.."

source scripts/lib/suite.sh

[[ $* =~ ^(|--check|--prepare)$ ]] || { echo "usage: tests/e2e/console/run.sh [--check | --prepare]" >&2; exit 2; }
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT

# Chromium recommends much of a desktop.
echo 'APT::Install-Recommends "false";' >"$scratch/apt.conf"
APT_CONFIG="${APT_CONFIG:-$scratch/apt.conf}" require install_missing chromium:chromium chromedriver:chromium-driver \
  /usr/lib/python3/dist-packages/selenium:python3-selenium /usr/share/fonts/opentype/inter:fonts-inter
exit_if_setup_only "$@"

source scripts/lib/tested-build.sh
find_binaries
# An empty environment keeps the user's proxies and settings away from the programs.
env -i "PATH=$(realpath "$ASPEN_BINARIES"):$PATH" "HOME=$scratch" "TMPDIR=$scratch" LANG=C.UTF-8 \
  "PYTHONPATH=$PWD/tests/e2e/support" /usr/bin/python3 -Bu tests/e2e/console/run.py "${CARGO_TARGET_DIR:-target}/console-screenshots"
