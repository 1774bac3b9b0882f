#!/bin/sh
# Takes a backup into $BACKUP_S3_URL, or else into $BACKUP_DIRECTORY, and keeps the latest $BACKUP_KEEP of this cluster.
# A value such as 7d keeps the latest seven, and also the last backup of each of seven days.
# With --follow it keeps chains there instead, and starts a new one after each $BACKUP_FULL_EVERY.
#
# It is encrypted to the age public keys in $BACKUP_RECIPIENTS, if there are any. The node is found by ASPEN_ADDR, and
# the store by AWS_ENDPOINT_URL and AWS_REGION.
set -eu

# The errors of `aspen` advise flags and commands that do not reach this service. systemd sets EXIT_STATUS.
if [ "${1:-}" = --advise ]; then
  case "${EXIT_STATUS:-0}" in
    2 | 4)
      echo 'This service takes no flags. Its settings are services.aspen.backup on NixOS. Elsewhere they are variables' \
        "such as BACKUP_KEEP and BACKUP_RECIPIENTS (\`systemctl edit ${2:-aspen-backup.service}\`), and the files" \
        'aspen.http-token, aspen-backup.s3-credentials and aspen-backup.s3-ca-cert in /etc/credstore.' >&2
      ;;
    3) echo "If another cluster answered and you intend that, delete $BACKUP_DIRECTORY/.state." >&2 ;;
  esac
  exit 0
fi

cd "$BACKUP_DIRECTORY"

# A node that lost its data directory may answer as another cluster, whose backups must not pass for this one's.
export XDG_STATE_HOME="$PWD/.state"

credentials="${CREDENTIALS_DIRECTORY:-/nonexistent}"
[ ! -e "$credentials/http-token" ] || export ASPEN_TOKEN_FILE="$credentials/http-token"
[ ! -e "$credentials/ca-cert" ] || export ASPEN_CA_CERT="$credentials/ca-cert"
[ ! -e "$credentials/client-cert" ] || export ASPEN_CERT="$credentials/client-cert"
[ ! -e "$credentials/client-key" ] || export ASPEN_CERT_KEY="$credentials/client-key"
[ ! -e "$credentials/s3-credentials" ] || export AWS_SHARED_CREDENTIALS_FILE="$credentials/s3-credentials"
[ ! -e "$credentials/s3-ca-cert" ] || export AWS_CA_BUNDLE="$credentials/s3-ca-cert"

destination="${BACKUP_S3_URL:-$PWD}"
case "${BACKUP_S3_URL:-s3://}" in
  s3://*) ;;
  *) echo "BACKUP_S3_URL must be s3://BUCKET/DIRECTORY" >&2 && exit 2 ;;
esac

count="${BACKUP_KEEP%d}"
if [ "${1:-}" = --follow ]; then
  set -- --follow --full-every "${BACKUP_FULL_EVERY:-24h}"
  # Chains are only counted. Unless each lasts a day, `aspen` must get any d, and refuse it.
  [ "${BACKUP_FULL_EVERY:-24h}" = 24h ] || count="$BACKUP_KEEP"
elif [ "$count" != "$BACKUP_KEEP" ]; then
  set -- "$@" --keep-daily "$count"
fi
set -- "$@" "${destination%/}/" --keep "$count"
[ -z "${BACKUP_FORMAT:-}" ] || set -- "$@" --format "$BACKUP_FORMAT"
# systemd splits an unquoted value at its spaces, so commas separate keys too.
for recipient in $(echo "${BACKUP_RECIPIENTS:-}" | tr , ' '); do
  set -- "$@" --recipient "$recipient"
done
exec aspen backup "$@"
