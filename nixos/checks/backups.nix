# The checks of services.aspen.backup take calendar events and keys of age, and refuse other words and a mistyped key.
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

  checkRecipient = recipient: callPackage ../module/recipient.nix { inherit recipient; };
  recipient = checkRecipient "age1y7qmav4e6vjltlpx7a3zaknddf24fd2ugt8tkqra6e38d25329uqsr8ynz";
  mistyped = testers.testBuildFailure (
    checkRecipient "age17yqmav4e6vjltlpx7a3zaknddf24fd2ugt8tkqra6e38d25329uqsr8ynz"
  );
in
runCommand "aspen-backups" { inherit accepted recipient; } ''
  ${lib.concatMapStringsSep "\n" (
    failure: "grep services.aspen.backup.schedule ${failure}/testBuildFailure.log"
  ) refused}
  grep services.aspen.backup.recipients ${mistyped}/testBuildFailure.log
  touch $out
''
