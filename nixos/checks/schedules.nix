# The check of services.aspen.backup.schedule takes calendar events, and refuses other words.
{
  lib,
  callPackage,
  runCommand,
  testers,
}:
let
  check = schedule: callPackage ../module/schedule.nix { inherit schedule; };
  accepted = map check [
    "daily"
    "Weekly Europe/Berlin"
    "Sat,Mon..Wed"
    "Monday *-*-* 03:00:00 UTC"
    "*:0/15"
    "2027-01~03 5:30"
    "@1700000000"
    "@1700000000 UTC"
    "biannually"
    "Wed, 17:48"
    "Mon  *-*-*  03:00 "
  ];
  refused = map (schedule: testers.testBuildFailure (check schedule)) [
    "every day"
    "25:00"
    "daily Europe/Berlim"
  ];
in
runCommand "aspen-schedules" { inherit accepted; } ''
  ${lib.concatMapStringsSep "\n" (
    failure: "grep services.aspen.backup.schedule ${failure}/testBuildFailure.log"
  ) refused}
  touch $out
''
