#!/usr/bin/env bash
# Checks the alerts and the dashboard of nixos/monitoring: with promtool, and with a Prometheus that scrapes three nodes.
#
# Needs root or user namespaces. ASPEN_BINARIES names a directory with aspen-node and aspen; without it they are
# built. With --prepare it only installs what it needs.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
# The package recommends exporters and hardware tools, which are not needed here.
if ! command -v prometheus >/dev/null && command -v apt-get >/dev/null && [[ $(id -u) == 0 ]]; then
  (install_quietly --no-install-recommends prometheus >/dev/null)
fi
install_missing prometheus:prometheus promtool:prometheus curl:curl openssl:openssl python3:python3 \
  ip:iproute2 unshare:util-linux
require isolated true
exit_if_setup_only "$@"

promtool check rules --lint-fatal nixos/monitoring/alerts.yml
promtool test rules nixos/monitoring/alerts.test.yml nixos/monitoring/alerts.weeks.test.yml
run_scenario tests/e2e/monitoring/check.py
