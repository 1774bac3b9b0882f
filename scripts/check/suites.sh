#!/usr/bin/env bash
# Fails for a suite in tests/e2e or a step that is in neither tier of scripts/test.sh, because a check that nothing runs
# decays unnoticed. It also fails if a tier or the workflow names something that does not exist.
#
#   scripts/check/suites.sh
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

WORKFLOW=.github/workflows/ci.yml
STEPS=scripts/lib/test-steps.sh

in_tiers="$(scripts/test.sh --list | sed -n 's/^\(first\|second\) tier://p' | xargs -n 1 | sort)"
defined="$({
  printf '%s\n' tests/e2e/*/run.sh | cut -d / -f 3
  sed -n 's/^step_\([a-z0-9-]*\)().*/\1/p' "$STEPS"
} | sort -u)"
status=0
for name in $(comm -13 <(echo "$in_tiers") <(echo "$defined")); do
  echo "the suite or step '$name' is in neither tier. Add it to a group in scripts/test.sh, or delete it"
  status=1
done
for name in $(comm -23 <(echo "$in_tiers") <(echo "$defined")); do
  echo "scripts/test.sh names '$name', but there is no tests/e2e/$name/run.sh, and no step_$name in $STEPS. Remove that name"
  status=1
done
while IFS= read -r run; do
  [[ ! -x $run ]] || continue
  echo "$WORKFLOW runs $run, which does not exist. Remove that line"
  status=1
done < <(sed 's/#.*//' "$WORKFLOW" | grep -oE 'tests/e2e/[^/ ]+/run\.sh' | sort -u)
exit "$status"
