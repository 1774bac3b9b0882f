#!/bin/sh
# Takes a backup into $BACKUP_DIRECTORY and removes all but the latest $BACKUP_KEEP of them.
#
# `aspen backup` gives a file its name once it is whole and on the disk, so every file of that name counts,
# and older ones are removed only behind a new one. The node is found by ASPEN_ADDR.
set -eu

cd "$BACKUP_DIRECTORY"
# What a backup that was cut off has left behind: the unit runs once at a time.
rm -f aspen-*.backup.partial

# Another cluster's backups, such as those of a node that lost its data directory, must not replace these.
export XDG_STATE_HOME="$PWD/.state"

credentials="${CREDENTIALS_DIRECTORY:-/nonexistent}"
[ ! -e "$credentials/http-token" ] || export ASPEN_TOKEN_FILE="$credentials/http-token"
[ ! -e "$credentials/ca-cert" ] || export ASPEN_CA_CERT="$credentials/ca-cert"
[ ! -e "$credentials/client-cert" ] || export ASPEN_CERT="$credentials/client-cert"
aspen backup "aspen-$(date -u +%Y-%m-%dT%H-%M-%S.%3NZ).backup"

# The names sort by time.
set -- aspen-*.backup
while [ "$#" -gt "$BACKUP_KEEP" ]; do
  rm -f "$1"
  shift
done
