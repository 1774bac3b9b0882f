# shellcheck shell=bash
# Sourced by scripts/test.sh, after passed-steps.sh: runs steps, keeps their logs and times, and decides whether the run
# has passed.
#
# A step fails if its command fails. A command reports what it had to leave out with a line `skipped: TEST: REASON` or
# `skip  WHAT`. The summary counts those lines, and they fail a run as root, which can install what a test needs. A line
# `note  WHAT` is only shown: it names something that another check covers, or that no run can check.

# begin_run DIRECTORY: the logs, the times and the record of passed steps are kept there.
begin_run() {
  LOGS="$1/test-logs" TIMES="$1/test-times.tsv" RUN="$(date --utc +%FT%TZ)"
  mkdir -p "$LOGS"
  # Steps read each other's logs, so a second run in this directory could make a failed step pass.
  exec {run_lock}>"$1/test.lock"
  flock --nonblock "$run_lock" || { echo "wait          for another run in $1" && flock "$run_lock"; }
  open_record "$1"
  [[ -s $TIMES ]] || printf 'run\tstep\ttest\tresult\tseconds\tcpu_seconds\n' >"$TIMES"
  # Outcomes are kept in files, because some steps run in other processes.
  STATE="$(mktemp -d)"
  touch "$STATE"/{failed,failed-tests,skipped,group-times}
  # The process groups that run in the background.
  background=()
  # The step that runs in the foreground, and when it began.
  running=()
  is_interrupted=
  # nextest turns Ctrl-C into an exit code, after which bash would continue with the next step.
  trap 'is_interrupted=yes' INT
  trap clean_up EXIT
}

exit_if_interrupted() {
  [[ -n $is_interrupted ]] || return 0
  cat "$STATE/failed-tests"
  printf 'FAIL  after %d s: interrupted. Steps that had failed: %s\n' "$SECONDS" "$(xargs <"$STATE/failed")"
  exit 130
}

clean_up() {
  local group children=() until=$((SECONDS + 10))
  if ((${#running[@]} > 0)); then
    # A signal that was sent only to this process has not reached the step.
    read -ra children <"/proc/$$/task/$$/children" || true
    kill -TERM "${children[@]}" 2>/dev/null || true
    keep_times "${running[0]}" INTERRUPTED $((SECONDS - running[1])) ''
  fi
  # As with Ctrl-C: Python removes its hosts on SIGINT, and the first process of a namespace ignores SIGTERM.
  for group in "${background[@]}"; do
    kill -TERM "$group" || true
    kill -INT -- "-$group" || true
  done 2>/dev/null
  # A script that was started in the background ignores SIGINT, and so do its children.
  for group in "${background[@]}"; do
    while ((SECONDS < until)) && kill -0 -- "-$group"; do sleep 0.1; done
    kill -TERM -- "-$group" || true
  done 2>/dev/null
  rm -rf "$STATE"
}

stop() {
  printf 'FAIL  %s\n' "$1" >&2
  exit 1
}

# in_background COMMAND...: starts the command in a process group of its own.
in_background() {
  set -m
  "$@" </dev/null &
  background+=($!)
  set +m
}

await_background() {
  local group code=0
  exit_if_interrupted
  for group in "${background[@]}"; do
    wait "$group" || code=$?
    exit_if_interrupted
    ((code == 0)) || stop "the steps in the background ended with exit code $code"
  done
  background=()
}

# step NAME ABOUT COMMAND...: runs the command once in a run, and prints its output if it fails. Bash ignores `set -e`
# in the command, so a function must return its own failures.
step() {
  local name=$1 log="$LOGS/$1.log" began=$SECONDS code=0 cpu TIMEFORMAT='%0U + %0S'
  exit_if_interrupted
  mkdir "$STATE/$name.taken" 2>/dev/null || return 0
  forget_pass "$name"
  printf 'run           %s: %s\n' "$name" "$2"
  running=("$name" "$began")
  { time "${@:3}" >"$log" 2>&1 </dev/null {run_lock}>&-; } 2>"$STATE/$name.cpu" || code=$?
  exit_if_interrupted
  running=()
  # The CPU time of a step in the foreground includes that of background steps which ended during it.
  cpu=$(($(tail -n 1 "$STATE/$name.cpu")))
  if ((code == 0)); then
    keep_times "$name" PASS $((SECONDS - began)) "$cpu"
    printf 'ok    %4d s  %s (CPU %d s)\n' $((SECONDS - began)) "$name" "$cpu"
  else
    keep_times "$name" FAIL $((SECONDS - began)) "$cpu"
    echo "$name" >>"$STATE/failed"
    print_failure "$log"
    test_results "$log" | awk -F '\t' -v step="$name" '$2 != "PASS" && $2 != "LEAK" {
      printf "FAIL          %s: %s (%s)\n", step, $1, $2 }' | sort -u >>"$STATE/failed-tests"
    printf 'FAIL  %4d s  %s (exit %d; the log is %s)\n' $((SECONDS - began)) "$name" "$code" "$log"
  fi
  LC_ALL=C sed -n "s/^note  */note          $name: /p" "$log"
  local what is_complete=yes
  while IFS= read -r what; do
    skip "$name" "$what"
    is_complete=
  done < <(LC_ALL=C sed -n -e 's/^ *skipped: //p' -e 's/^skip  *//p' "$log" | sort -u)
  if ((code == 0)) && [[ -n $is_complete ]]; then record_pass "$name"; fi
}

has_failed() { grep -qxF "$1" "$STATE/failed"; }

# fail_step NAME WHY: records that a step could not start.
fail_step() {
  forget_pass "$1"
  echo "$1" >>"$STATE/failed"
  printf 'FAIL          %s: %s\n' "$1" "$2"
}

# skip STEP WHAT: records that a step, or a part of it, was left out.
skip() {
  forget_pass "$1"
  printf 'skip          %s: %s\n' "$1" "$2" | tee -a "$STATE/skipped"
}

# test_results LOG: prints the name, the result and the seconds of each test in nextest's output, separated by tabs.
# Failures are repeated after the summary.
test_results() {
  LC_ALL=C sed -nE -e '/^ *Summary \[/q' \
    -e 's/^ *(PASS|LEAK|FAIL|FAIL \+ LEAK|TIMEOUT|SIG[A-Z]+) \[ *([0-9.]+)s\] (\[[^]]*\] )?(\([^)]*\) )?(.*)/\5\t\1\t\2/p' "$1"
}

# keep_times STEP RESULT SECONDS CPU_SECONDS: appends a row for the step, and one for each of its tests.
keep_times() {
  printf '%s\t%s\t\t%s\t%s\t%s\n' "$RUN" "$@" >>"$TIMES"
  test_results "$LOGS/$1.log" | LC_ALL=C sed "s/.*/$RUN\t$1\t&\t/" >>"$TIMES"
}

# keep_group_time GROUP EXTENT SECONDS: appends a row for the group, and a line to the summary.
keep_group_time() {
  printf '%s\tgroup %s\t%s\t\t%s\t\n' "$RUN" "$@" >>"$TIMES"
  printf 'time  %4d s  group %s (%s)\n' "$3" "$1" "$2" >>"$STATE/group-times"
}

# after_summary LOG: prints nextest's summary and what follows it, which is the output of the tests that failed.
after_summary() { sed -n '/^ *Summary \[.*\(failed\|timed out\)/,$p' "$1"; }

# print_failure LOG: prints the output of the tests that failed, or else the end of the log. Panics come first, because
# a node's panic lies deep in the output.
print_failure() {
  after_summary "$1" | grep -a --max-count 10 --after-context 1 ' panicked at ' || true
  after_summary "$1" | grep -a . || tail -n 200 "$1"
}

# end_run USER_ID [LEFT_COUNT]: prints the summary. It returns 1 if the run has failed, and otherwise 3 if steps are left.
end_run() {
  local failed skipped
  await_background
  mapfile -t failed <"$STATE/failed"
  skipped=$(wc -l <"$STATE/skipped")
  printf '\nThe times of groups, steps and tests are in %s\n' "$TIMES"
  cat "$STATE/group-times" "$STATE/skipped" "$STATE/failed-tests"
  if ((${#failed[@]} > 0)); then
    printf 'FAIL  after %d s, %d skipped: %s\n' "$SECONDS" "$skipped" "${failed[*]}"
    return 1
  elif ((skipped > 0 && $1 == 0)); then
    printf 'FAIL  after %d s, %d skipped: a run as root must skip nothing\n' "$SECONDS" "$skipped"
    return 1
  elif ((${2:-0} > 0)); then
    printf 'LEFT  after %d s, %d skipped, %d left: run this again to continue\n' "$SECONDS" "$skipped" "$2"
    return 3
  fi
  printf 'PASS  in %d s, %d skipped\n' "$SECONDS" "$skipped"
}
