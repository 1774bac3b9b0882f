#!/usr/bin/env bash
# Lets clusters with TLS, logins and Linux's default UDP buffers age, and checks that they then behave like new ones.
#
#   tests/e2e/soak/run.sh                           runs the default scenarios; --help lists all, and the options
#   tests/e2e/soak/run.sh years --years 1           the short form, which does not check growth
#   tests/e2e/soak/run.sh moved --addresses 1000    a member that has had so many addresses is switched off
#   tests/e2e/soak/run.sh clock-jump                the watchdog must end a node that spins after a jump of its clock
#
# Needs root or user namespaces; on Debian, as root, it installs what is missing. ASPEN_BINARIES is a directory with
# aspen-node and aspen, which must be linked dynamically with glibc; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

require install_missing cc:gcc
prepare_routers
prepare_grpc_scenario
exit_if_setup_only "$@"
run_scenario tests/e2e/soak/run.py "$@"
