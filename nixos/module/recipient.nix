# Fails to build if a recipient of backups is mistyped. At run time, every backup would fail.
{
  age,
  runCommand,
  recipient,
}:
runCommand "aspen-backup-recipient" { nativeBuildInputs = [ age ]; } ''
  if ! age --recipient ${recipient} </dev/null >/dev/null; then
    echo "services.aspen.backup.recipients has ${recipient}, which is no public key of age. Copy it from the output of 'age-keygen -y'." >&2
    exit 1
  fi
  touch $out
''
