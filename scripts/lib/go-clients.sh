# shellcheck shell=bash
# Sourced by scripts, after suite.sh: builds programs on etcd's Go client. Debian's packages of Go and of the client are
# unpacked in the target directory, so neither the system's Go nor a module proxy is needed.

GO_VERSION=1.24
GO_TOOLS="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/go-$GO_VERSION")"
# The client, and the sources that all its versions import.
GO_CLIENT_PACKAGES=(
  golang-etcd-server-dev golang-google-{genproto,grpc}-dev golang-golang-x-{net,sys,text}-dev
  golang-go.uber-{atomic,multierr,zap}-dev golang-github-{coreos-go-semver,coreos-go-systemd,gogo-protobuf}-dev
)
declare -A GO_CLIENT_ROOT=([3.4]="$GO_TOOLS/client-3.4" [3.5]="$GO_TOOLS")

# unpack_once SUITE DIR PACKAGE...
unpack_once() {
  [[ ! -e $2/unpacked ]] || return 0
  require unpack_debian "$@"
  touch "$2/unpacked"
}

# prepare_go: unpacks the compiler and the client 3.5 of Debian 13.
prepare_go() {
  unpack_once trixie "$GO_TOOLS" golang-"$GO_VERSION"-{go,src} "${GO_CLIENT_PACKAGES[@]}" \
    golang-google-protobuf-dev golang-github-golang-protobuf-1-5-dev
}

# prepare_older_go_client: unpacks the client 3.4 of Debian 12.
prepare_older_go_client() {
  unpack_once bookworm "${GO_CLIENT_ROOT[3.4]}" "${GO_CLIENT_PACKAGES[@]}" \
    golang-github-{coreos-pkg,golang-protobuf-1-3,google-uuid}-dev
}

# build_go_program NAME CLIENT_VERSION FILE...: builds $GO_TOOLS/NAME from files that import the client by 3.5's path.
build_go_program() {
  local gopath="${GO_CLIENT_ROOT[$2]}/usr/share/gocode" goroot="$GO_TOOLS/usr/lib/go-$GO_VERSION"
  local package="$gopath/src/$1"
  rm -rf "$package"
  install -D -m 644 -t "$package" "${@:3}"
  [[ $2 != 3.4 ]] || sed -i 's|"go.etcd.io/etcd/client/v3|"go.etcd.io/etcd/clientv3|' "$package"/*.go
  # Without modules, Go resolves an import with /v3 only for a package in the GOPATH that has a go.mod.
  echo "module $1" >"$package/go.mod"
  env -i "GOROOT=$goroot" "GOPATH=$gopath" "GOCACHE=$GO_TOOLS/cache" GO111MODULE=off CGO_ENABLED=0 \
    "$goroot/bin/go" build -o "$GO_TOOLS/$1" "$1"
}
