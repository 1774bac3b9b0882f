#!/bin/bash
# Usage: aspen-check-credentials UNIT
#
# Before version 260, a reload may leave old secrets valid: systemd 257 copies a unit's credentials only at its start,
# and systemd 252 copies them again, but keeps deleted ones. This last step of a reload fails if a credential differs
# from its file. It runs as root, outside the sandbox, and writes nothing. It cannot check a credential that comes from
# a socket, a directory, or a path with a specifier.
set -euo pipefail
shopt -s nullglob

unit=$1
[[ $(systemctl show --value --property=Version) =~ [0-9]+ ]]
version=${BASH_REMATCH[0]}
((version < 260)) || exit 0

# Some versions hide /run/credentials from the steps of a reload: https://github.com/systemd/systemd/issues/35227
ROOT=/proc/1/root
LOADED=$ROOT/run/credentials/$unit
STORES=(/run/credentials/@system /run/host/credentials {/etc,/run,/usr/local/lib,/usr/lib}/credstore)
ENCRYPTED_STORES=(/run/credentials/@encrypted {/etc,/run,/usr/local/lib,/usr/lib}/credstore.encrypted)

# Each of these maps has the credential's name as its key. A source is a path, or the name of a file in a store.
declare -A sources=() is_encrypted=() has_fallback=()

# add_imports PATTERN[:NEW_NAME]: adds the credentials of ImportCredential=, which override no others.
add_imports() {
  local store file name
  for store in "${STORES[@]}" "${ENCRYPTED_STORES[@]}"; do
    for file in "$ROOT$store"/${1%%:*}; do
      name=${file##*/}
      [[ $1 != *:* ]] || name=${1#*:}${name#"${1%%[*:]*}"}
      [[ -f $file && -z ${sources[$name]:-} ]] || continue
      sources[$name]=${file#"$ROOT"}
      [[ $store != *encrypted ]] || is_encrypted[$name]=yes
    done
  done
}

read_unit() {
  local text directive value name imports=()
  text=$(systemctl cat "$unit")
  while IFS='= ' read -r directive value; do
    name=${value%%:*}
    case $directive=$value in
      LoadCredential= | LoadCredentialEncrypted=) sources=() is_encrypted=() ;;
      LoadCredential=*) sources[$name]=${value#*:} is_encrypted[$name]= ;;
      LoadCredentialEncrypted=*) sources[$name]=${value#*:} is_encrypted[$name]=yes ;;
      SetCredential*=?*) has_fallback[$name]=yes ;;
      ImportCredential=) imports=() ;;
      ImportCredential=*) ((version < 254)) || imports+=("$value") ;;
    esac
  done <<<"$text"
  for value in "${imports[@]}"; do
    add_imports "$value"
  done
}

# find_file NAME: prints the path from which a start would load the credential, or nothing if there is no such file.
find_file() {
  local source=${sources[$1]} path
  local paths=("${STORES[@]/%//$source}")
  [[ -z ${is_encrypted[$1]:-} ]] || paths=("${ENCRYPTED_STORES[@]/%//$source}" "${paths[@]}")
  [[ $source != /* ]] || paths=("$source")
  for path in "${paths[@]}"; do
    if [[ -e $ROOT$path ]]; then
      echo "$ROOT$path"
      return
    fi
  done
}

is_current() {
  local name=$1 file
  file=$(find_file "$name")
  if [[ -z $file ]]; then
    # Deleting a used join ticket changes nothing for the node.
    [[ ! -e $LOADED/$name || -n ${has_fallback[$name]:-} || ${sources[$name]} == *%* || $name == join-ticket ]]
  elif [[ ! -f $file ]]; then
    true
  elif [[ ! -e $LOADED/$name ]]; then
    false
  elif [[ -n ${is_encrypted[$name]:-} ]]; then
    [[ $(systemd-creds decrypt --name= "$file" -) == "$(<"$LOADED/$name")" ]]
  else
    [[ $(<"$file") == "$(<"$LOADED/$name")" ]]
  fi
}

read_unit
code=0
for name in "${!sources[@]}"; do
  if ! is_current "$name"; then
    echo "<3>The credential ${sources[$name]} has changed, but systemd $version applies that only at a start," \
      "so the node still uses the old secret. Run 'systemctl restart $unit', on one member at a time." >&2
    code=1
  fi
done
exit "$code"
