#!/usr/bin/env bash
# Writes the test certificates that rcgen cannot make with ring. Their keys protect nothing.
set -euo pipefail
cd "$(dirname "$0")"

new() {
  faketime=(/usr/lib/*/faketime/libfaketime.so.1)
  LD_PRELOAD=${faketime[0]} FAKETIME="2020-01-01 00:00:00" \
    openssl req -x509 -newkey ec -pkeyopt "ec_paramgen_curve:$2" -sha512 -noenc -days 36500 -subj "/CN=$1" \
    -addext subjectAltName=IP:127.0.0.1 -keyout "$1.key" -out "$1" "${@:3}"
}
signed() { new "$1" P-256 -CA "$2" -CAkey "$2.key" -addext basicConstraints=CA:FALSE; }

new server P-521
new ca-384 P-384
signed issuer-521 server
signed sha-512 ca-384
rm ca-384.key

# Before OpenSSL 3.2, `x509 -req` without extensions writes X.509 version 1.
version_1() {
  faketime=(/usr/lib/*/faketime/libfaketime.so.1)
  openssl ecparam -genkey -name prime256v1 -noout -out "$1.key"
  openssl req -new -key "$1.key" -subj "/CN=$1" |
    LD_PRELOAD=${faketime[0]} FAKETIME="2020-01-01 00:00:00" openssl x509 -req -days 36500 -out "$1" "${@:2}"
  new "of-$1" P-256 -CA "$1" -CAkey "$1.key" -config /dev/null -addext authorityKeyIdentifier=none
}
version_1 v1-root -key v1-root.key
version_1 v1 -CA v1-root -CAkey v1-root.key
rm v1-root.key of-v1-root.key of-v1.key
