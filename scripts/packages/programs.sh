# shellcheck shell=bash
# Part of scripts/release.sh: builds and checks the static programs.
#
# They link glibc rather than musl, because Aspen's speed and memory are measured with glibc's allocator.

source scripts/packages/profile.sh

PROGRAMS=(aspen-node aspen)
# Debian and OCI share these names.
declare -A PACKAGE_ARCH=([x86_64]=amd64 [aarch64]=arm64)
declare -A ELF_MACHINE=([x86_64]=X86-64 [aarch64]=AArch64)

is_native() { [[ $1 == "$(uname -m)" ]]; }

# require_compiler ARCH
require_compiler() {
  [[ -n ${PACKAGE_ARCH[$1]:-} ]] || stop "there are no packages for $1. Pass --arch x86_64 or --arch aarch64"
  if is_native "$1"; then
    install_missing "$1-linux-gnu-gcc:gcc" "/usr/lib/$1-linux-gnu/libc.a:libc6-dev"
  else
    install_missing "$1-linux-gnu-gcc:gcc-${1/_/-}-linux-gnu" \
      "/usr/$1-linux-gnu/lib/libc.a:libc6-dev-${PACKAGE_ARCH[$1]}-cross"
  fi
}

# require_rust_target ARCH
require_rust_target() {
  local triple=$1-unknown-linux-gnu
  [[ -d $(rustc --print target-libdir --target "$triple") ]] ||
    stop "Rust has no standard library for $1. Run: rustup target add $triple"
}

# compile_programs ARCH [FLAG...]: only the last crate gets the flags, so both programs share all others.
compile_programs() {
  local triple=$1-unknown-linux-gnu cross=() program
  is_native "$1" || cross=(--config "target.$triple.linker='$1-linux-gnu-gcc'")
  for program in "${PROGRAMS[@]}"; do
    # With --target, RUSTFLAGS leave build scripts and macros alone.
    cargo rustc --profile packages --locked --target "$triple" "${cross[@]}" --package aspen --bin "$program" -- "${@:2}"
  done
}

# build_programs ARCH: a profile takes a run, so the programs of another architecture are built without one.
build_programs() {
  local resolver profile static
  # Cargo does not watch the object. The checksum in its name makes cargo link again after a change.
  resolver="$(realpath -m "$TARGET")/resolver-$1-$(cksum <scripts/packages/resolver.c | cut -d ' ' -f 1).o"
  mkdir -p "$TARGET"
  "$1-linux-gnu-gcc" -O2 -Wall -Werror -fPIE -c scripts/packages/resolver.c -o "$resolver"
  # Packed relocations save 1.5 MB. A linker that lacks them ignores the option.
  static=(-C target-feature=+crt-static -C "link-arg=$resolver" -C "link-arg=-Wl,-z,pack-relative-relocs")
  if ! is_native "$1"; then
    compile_programs "$1" "${static[@]}"
    return
  fi
  profile="$(realpath -m "$TARGET")/packages.profdata"
  record_profile "$1" "$profile"
  # Only LLVM's linker reads a profile, and on ARM it is not Rust's default.
  # The profile does not match the few functions of the last crate, which was recorded unoptimized.
  RUSTFLAGS="${RUSTFLAGS:-} -Cprofile-use=$profile" compile_programs "$1" "${static[@]}" \
    -C "link-arg=-B$(rustc --print target-libdir)/../bin/gcc-ld" -C link-arg=-fuse-ld=lld \
    -C "link-arg=-Wl,--irpgo-profile=$profile,--bp-startup-sort=function" -C llvm-args=-no-pgo-warn-mismatch
}

# built_programs ARCH: prints the directory that compile_programs writes to.
built_programs() { echo "$TARGET/$1-unknown-linux-gnu/packages"; }

# install_programs ARCH FROM PREFIX
install_programs() {
  local arch=$1 from=$2 prefix=$3 program headers bytes
  for program in "${PROGRAMS[@]}"; do
    headers="$("$arch-linux-gnu-readelf" --file-header --program-headers --dynamic "$from/$program")"
    grep -q "Machine:.*${ELF_MACHINE[$arch]}" <<<"$headers" ||
      stop "$from/$program is not built for $arch. Check --arch and ASPEN_BINARIES"
    ! grep -qE 'INTERP|NEEDED' <<<"$headers" ||
      stop "$from/$program needs shared libraries. Unset ASPEN_BINARIES to build a static program"
    install -D --strip --strip-program="$arch-linux-gnu-strip" "$from/$program" "$prefix/bin/$program"
    bytes="$(stat --format=%s "$prefix/bin/$program")"
    printf '%s for %s: static, %d bytes\n' "$program" "$arch" "$bytes"
  done
}
