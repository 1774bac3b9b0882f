# shellcheck shell=bash
# Sourced by the benchmarks, after debian.sh: the etcd that they compare Aspen with.

# find_etcd: sets ETCD, unless it is set, to the etcd of Debian unstable, or else to the installed one.
find_etcd() {
  local unpacked="${CARGO_TARGET_DIR:-$PWD/target}/etcd-sid"
  if [[ -z ${ETCD:-} ]]; then
    ETCD="$unpacked/usr/bin/etcd"
    # It may need a newer C library than this system has.
    if ! { [[ -x $ETCD ]] || unpack_debian sid "$unpacked" etcd-server >&2; } || ! "$ETCD" --version >/dev/null; then
      echo "cannot get or run the etcd of Debian unstable; using the installed one" >&2
      ETCD=etcd
    fi
  fi
  # OpenSSL makes etcd's certificate.
  install_missing "$ETCD:etcd-server" openssl:openssl
}
