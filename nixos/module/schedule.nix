# Fails to build if systemd does not understand a schedule. At run time it would only ignore the timer's line.
{
  runCommand,
  systemd,
  tzdata,
  schedule,
}:
runCommand "aspen-backup-schedule"
  {
    nativeBuildInputs = [ systemd ];
    inherit schedule;
  }
  # bash
  ''
    read -r event <<<"$schedule"
    # systemd looks for time zones in a directory that the sandbox lacks.
    if [[ -f ${tzdata}/share/zoneinfo/''${event##* } ]]; then event=''${event% *}; fi
    if ! systemd-analyze calendar -- "$event" >/dev/null; then
      echo "services.aspen.backup.schedule is \"$schedule\". Write it as systemd.time(7) does, such as daily or Mon *-*-* 03:00." >&2
      exit 1
    fi
    touch $out
  ''
