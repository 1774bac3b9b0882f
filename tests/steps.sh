#!/usr/bin/env bash
# Tests how scripts/test.sh decides whether a run has passed, and which steps are left. All steps here are stand-ins.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT
libraries="$(printf 'source %q; ' "$PWD"/scripts/lib/{passed-steps,steps,tiers,test-suites}.sh)"
mkdir "$scratch/tree"
cd "$scratch/tree"

# expect EXIT_CODE LAST_LINE USER_ID STEPS: runs the steps as scripts/test.sh does.
expect() {
  local code=0
  # A shell that is started with SIGINT ignored cannot trap it.
  env --default-signal=INT bash -euo pipefail -c "$libraries begin_run '$scratch'; $4; end_run $3" \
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

# A run keeps other runs out of its directory, but what a step leaves running does not.
expect 0 '^PASS' 1000 "step a about true; step b about flock --nonblock --conflict-exit-code 0 '$scratch/test.lock' false"
expect 0 '^PASS' 1000 'step a about setsid --fork sleep 5'
flock --nonblock "$scratch/test.lock" true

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

# The tiers. A stand-in notes that it has run, and then runs the commands in the file of its name, if there is one.
cat >"$scratch/stand-ins" <<'END'
ALL_GROUPS=(one two suites) OTHER_STEPS=(e) FIRST_TIER=(one b)
declare -A STEPS_OF=([one]='a' [two]='b c d' [suites]='hosts nat')
stand_in() { echo "$1" >>../ran && if [[ -e ../does/$1 ]]; then source "../does/$1"; fi; }
for each in a b c d e; do eval "step_$each() { step $each about stand_in $each; }"; done
needs_build() { :; }
END
mkdir -p tests/e2e/{hosts,nat} "$scratch/does"
cat >tests/e2e/hosts/run.sh <<'END'
#!/usr/bin/env bash
case $1 in
  --list) echo x y ;;
  x | y) echo "$1" >>../ran && [[ ! -e ../does/$1 ]] ;;
esac
END
cat >tests/e2e/nat/run.sh <<'END'
#!/usr/bin/env bash
[[ ! -e ../does/nat ]] || exit 77
(($# > 0)) || echo nat >>../ran
END
chmod +x tests/e2e/*/run.sh
echo /ignored >.gitignore

# expect_run EXIT_CODE STEPS_THAT_RUN COMMANDS: the stand-ins pass again afterwards.
expect_run() {
  : >"$scratch/ran"
  expect "$1" '' 1000 "source ../stand-ins; $3"
  rm -f "$scratch"/does/*
  [[ $(sort "$scratch/ran" | xargs) == "$2" ]] && return
  echo "expected the steps '$2', and not '$(sort "$scratch/ran" | xargs)', from: $3"
  exit 1
}
does() { echo "$2" >"$scratch/does/$1"; }
second='tier=second; run_names one two suites e; end_second_tier 1000; exit'

# The first tier always runs all its steps, and the second continues.
expect_run 0 'a b' 'tier=first; run_names one two suites e'
expect_run 0 'a b' 'tier=first; run_names one two suites e'
has output '^time +\d+ s  group two \(1 of 3 steps\)$'
has test-times.tsv '\tgroup one\t1 of 1 steps\t\t\d+\t$'
expect_run 0 'c d e nat x y' "$second"
expect_run 0 '' "$second"
has output '^The second tier has passed on this tree'

# A step that is given by name always runs, and its last result counts.
does c false
expect_run 1 c 'run_names c'
expect_run 0 c "$second"
expect_run 1 '' 'fail_step c why'
expect_run 0 c 'run_names c'
expect_run 0 '' "$second"

# Failed and skipped steps are left, and so is a step with a skipped test. Of `hosts`, only a scenario is left.
echo 1 >file
does c false && does d 'echo "skipped: test: why"' && does nat skip && does y fail
expect_run 1 'c d e x y' "$second"
has output '^Left of the second tier, 4 of 5 steps: c d hosts nat$'
does nat skip
expect_run 3 'c d y' "$second"
has output '^LEFT .* 1 skipped, 1 left'
expect_run 0 '' 'tier=second; run_names two; end_second_tier 1000 two; exit'
expect_run 0 nat "$second"

# The record belongs to the names, modes and contents of the files that git does not ignore.
touch ignored file
expect_run 0 '' "$second"
for change in 'echo 2 >file' 'chmod +x file' 'mv file other' 'ln -s other link' 'rm other'; do
  eval "$change"
  expect_run 0 e 'tier=second; run_names e'
done
expect_run 0 '' "[[ \$(tree_id inside) == \$(mkdir inside && touch inside/built && tree_id inside) ]]; rm -r inside"

# After a change during a run, nothing is recorded, even if the change is undone.
does c 'touch edited' && does d 'rm edited'
expect_run 3 'c d nat x y' "$second"
has output '^Left of the second tier, 4 of 5 steps: c d hosts nat$'

# An interrupted or killed run keeps what had passed. The step that was running is left, even if it exits with 0.
does d "kill -INT \$\$"
expect_run 130 'c d' "$second"
does d "rm -r \$STATE; kill -KILL \$\$"
expect_run 137 d "$second" 2>/dev/null

# No step starts after the time is up.
does d 'SECONDS=600'
expect_run 3 d "budget_s=600; $second"
has output '^Left of the second tier, 2 of 5 steps: hosts nat$'
expect_run 0 x 'budget_s=0; run_hosts'
expect_run 0 'nat y' "$second"
does b 'SECONDS=600'
expect_run 0 b 'budget_s=600; run_names two'
echo "the runner passes and fails as it should"
