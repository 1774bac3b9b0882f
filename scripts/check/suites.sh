#!/usr/bin/env bash
# Fails for a suite in tests/e2e that nothing runs, because such a suite decays unnoticed. The group `suites` of
# scripts/test.sh must list it, or the workflow must name its run.sh.
#
#   scripts/check/suites.sh
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

WORKFLOW=.github/workflows/ci.yml

in_group="$(scripts/test.sh --list | sed -n 's/^suites://p')"
in_workflow="$(sed 's/#.*//' "$WORKFLOW" | grep -oE 'tests/e2e/[^/ ]+/run\.sh' | sort -u)"
status=0
for run in tests/e2e/*/run.sh; do
  suite="$(basename "$(dirname "$run")")"
  if [[ "$in_group " == *" $suite "* ]] || grep -qxF "$run" <<<"$in_workflow"; then continue; fi
  echo "nothing runs $run. Add it to the group 'suites' of scripts/test.sh or to the job 'long-suites' of $WORKFLOW, or delete it"
  status=1
done
for run in $in_workflow; do
  [[ ! -x $run ]] || continue
  echo "$WORKFLOW runs $run, which does not exist. Remove that line"
  status=1
done
exit "$status"
