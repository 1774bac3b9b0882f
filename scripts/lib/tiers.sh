# shellcheck shell=bash
# Sourced by scripts/test.sh, after steps.sh: chooses the steps of a run, runs them by group, and reports what is left.
#
# It reads the lists ALL_GROUPS, STEPS_OF, OTHER_STEPS and FIRST_TIER. The second tier is every step that the first
# lacks, so each step is in exactly one.

# The tier to which this run is limited: first, second, or none.
tier=
# No step starts after so many seconds, if this is set.
budget_s=

# is_in WORD LIST
is_in() { [[ " ${2//$'\n'/ } " == *" $1 "* ]]; }

# steps_of NAME...: prints the steps of these groups or steps, each of them once.
steps_of() {
  local name each
  for name; do
    for each in ${STEPS_OF[$name]:-$name}; do echo "$each"; done
  done | awk '!seen[$0]++'
}

# steps_of_tier TIER [NAME...]: prints the steps of a tier. Names limit them to those groups or steps.
steps_of_tier() {
  local first each its_tier names=("${@:2}")
  ((${#names[@]} > 0)) || names=("${ALL_GROUPS[@]}" "${OTHER_STEPS[@]}")
  first="$(steps_of "${FIRST_TIER[@]}")"
  for each in $(steps_of "${names[@]}"); do
    if is_in "$each" "$first"; then its_tier=first; else its_tier=second; fi
    [[ $its_tier != "$1" ]] || echo "$each"
  done
}

# steps_left TIER [NAME...]: prints those of them that have not passed on this tree.
steps_left() {
  local each
  for each in $(steps_of_tier "$@"); do has_passed "$each" || echo "$each"; done
}

# steps_to_run NAME: only the second tier leaves out what has passed.
steps_to_run() {
  case $tier in
    first) steps_of_tier first "$1" ;;
    second) steps_left second "$1" ;;
    *) steps_of "$1" ;;
  esac
}

is_out_of_time() { [[ -n $budget_s ]] && ((SECONDS >= budget_s)); }

# run_step NAME: a step that begins in time runs to its end, together with the builds that it needs.
run_step() {
  ! is_out_of_time || return 0
  if declare -F "step_$1" >/dev/null; then "step_$1"; else run_suite "$1"; fi
}

# run_parts STEP COMMAND PART...: runs a step that consists of the steps STEP-PART, so that the second tier can continue
# in the middle of it. `COMMAND PART` runs one of those.
run_parts() {
  local part
  forget_pass "$1"
  for part in "${@:3}"; do
    [[ $tier == second ]] && has_passed "$1-$part" && continue
    "$2" "$part"
    ! is_out_of_time || break
  done
  for part in "${@:3}"; do has_passed "$1-$part" || return 0; done
  record_pass "$1"
}

# run_group GROUP STEP...: runs these steps of the group, and reports their wall time, which includes their builds.
run_group() {
  local each began=$SECONDS extent
  if [[ $1 == suites ]]; then
    run_suites "${@:2}"
  else
    for each in "${@:2}"; do run_step "$each"; done
  fi
  extent="$(($# - 1)) of $(steps_of "$1" | wc -l) steps"
  ! is_out_of_time || extent="at most $extent"
  keep_group_time "$1" "$extent" $((SECONDS - began))
}

# run_names NAME...: runs these groups or steps.
run_names() {
  local name chosen
  for name; do
    mapfile -t chosen < <(steps_to_run "$name")
    if ((${#chosen[@]} == 0)) || is_out_of_time; then continue; fi
    if [[ -v STEPS_OF[$name] ]]; then run_group "$name" "${chosen[@]}"; else run_step "$name"; fi
  done
}

# report_left TIER: prints the steps of the tier that have not passed on this tree.
report_left() {
  local left
  mapfile -t left < <(steps_left "$1")
  if ((${#left[@]} == 0)); then
    echo "The $1 tier has passed on this tree."
  else
    echo "Left of the $1 tier, ${#left[@]} of $(steps_of_tier "$1" | wc -l) steps: ${left[*]}"
  fi
}

# end_second_tier USER_ID NAME...: ends the run, which passes only if no step of these groups or steps is left.
end_second_tier() {
  await_background
  # The tree may have changed during the run.
  open_record "$RECORD_TARGET"
  echo
  report_left second
  end_run "$1" "$(steps_left second "${@:2}" | wc -l)"
}
