#!/usr/bin/env bash
# Tests scripts/lib/steps.sh, which decides whether scripts/test.sh has passed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT

# expect EXIT_CODE LAST_LINE USER_ID STEPS: runs the steps as scripts/test.sh does.
expect() {
  local code=0
  # A shell that is started with SIGINT ignored cannot trap it.
  env --default-signal=INT bash -euo pipefail -c "source scripts/lib/steps.sh; begin_run '$scratch'; $4; end_run $3" \
    >"$scratch/output" 2>&1 || code=$?
  [[ $code == "$1" && $(tail -n 1 "$scratch/output") =~ $2 ]] && return
  echo "expected exit code $1 and '$2' from: $4"
  sed 's/^/> /' "$scratch/output"
  exit 1
}

has() { grep -qP "$2" "$scratch/$1" || { echo "$1 lacks '$2'" && exit 1; }; }

expect 0 '^PASS .* 0 skipped$' 0 'step a about true'
expect 1 '^FAIL .*: a$' 1000 'step a about false; step b about true'
has output '^ok .* b '
expect 1 '^FAIL .*: a$' 1000 'in_background step a about false'
expect 1 '^FAIL .*exit code 3$' 1000 'in_background exit 3'
expect 1 '^FAIL .*: a$' 1000 'fail_step a why'
expect 0 '^PASS' 1000 'step a about true; step a about false'

skips='step a about echo "    skipped: test: why"; step b about echo "skip  part: why"; in_background skip c why'
expect 0 '^PASS .* 3 skipped$' 1000 "$skips"
expect 1 '^FAIL .* 3 skipped: a run as root' 0 "$skips"

# Like nextest, this step survives Ctrl-C.
expect 130 '^FAIL .*interrupted.*: a$' 1000 'step a about false; step c about kill -INT $$; step d about true'
has test-times.tsv '\tc\t\tINTERRUPTED\t'
[[ ! -e $scratch/test-logs/d.log ]]

# SIGTERM reaches only the script, which must pass it on.
expect 143 '' 1000 "step e about sh -c 'echo \$\$ >$scratch/pid; kill -TERM \$PPID; exec sleep 600'"
timeout 60 tail --pid "$(<"$scratch/pid")" --sleep-interval 0.1 --follow /dev/null

cat >"$scratch/nextest" <<'END'
        PASS [   0.250s] (1/2) aspen::it good
     TIMEOUT [ 300.004s] (2/2) aspen::it slow
     Summary [ 300.005s] 2 tests run: 1 passed, 1 timed out, 0 skipped
     TIMEOUT [ 300.004s] (2/2) aspen::it slow
END
expect 1 '^FAIL .*: tests$' 1000 "step tests about sh -c 'cat $scratch/nextest; exit 100'"
has output '^FAIL +tests: aspen::it slow \(TIMEOUT\)$'
has test-times.tsv '\ttests\t\tFAIL\t\d+\t\d+$'
has test-times.tsv '\ttests\taspen::it good\tPASS\t0.250\t$'
[[ $(grep -c 'aspen::it slow' "$scratch/test-times.tsv") == 1 ]]
echo "the runner passes and fails as it should"
