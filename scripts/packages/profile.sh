# shellcheck shell=bash
# Part of scripts/release.sh: records the profile by which the native programs are optimized.
#
# An instrumented node runs the benchmarks. The compiler then knows which branches are taken, and the linker puts the
# functions in the order of their first call. That order matters for memory: the kernel maps a program 64 kB at a time,
# so code that is scattered keeps most of the program resident.

source scripts/lib/testbed.sh

# A node calls far more functions than the 10,000 whose order llvm-profdata keeps by default.
ORDERED_FUNCTIONS_MAX_COUNT=1000000
# By this, scripts/bench/features.sh says that all answers were right, but a time grew too fast. Training ignores times.
GROWTH_EXIT_CODE=3

# find_profdata: sets the array PROFDATA to a command that runs the llvm-profdata of rustc's version of LLVM.
find_profdata() {
  local major unpacked libraries
  PROFDATA=("$(rustc --print target-libdir)/../bin/llvm-profdata")
  [[ ! -x ${PROFDATA[0]} ]] || return 0
  major="$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')"
  # shellcheck disable=SC2153 # scripts/release.sh sets it.
  unpacked="$TARGET/tools/llvm-$major"
  libraries="$unpacked/usr/lib/$(uname -m)-linux-gnu"
  install_missing curl:curl
  [[ -e $unpacked/complete ]] || {
    unpack_debian sid "$unpacked" "llvm-$major" "libllvm$major" libc6 libstdc++6 libgcc-s1 libedit2 libtinfo6 libbsd0 \
      libmd0 libffi8 libxml2-16 libz3-4 libzstd1 zlib1g && touch "$unpacked/complete"
  } || stop "there is no llvm-profdata of LLVM $major. Run: rustup component add llvm-tools"
  # It needs the newer C library that was unpacked with it.
  PROFDATA=("$libraries"/ld-linux-*.so.? --library-path "$libraries" "$unpacked/usr/lib/llvm-$major/bin/llvm-profdata")
}

# counting_into FILE PROGRAM: prints a script that runs an instrumented program, which writes its counts into FILE.
counting_into() { printf '#!/usr/bin/env bash\nLLVM_PROFILE_FILE=%q exec %q "$@"\n' "$1" "$2"; }

# train DIR RAW: runs the benchmarks on the instrumented programs in DIR, whose nodes write their counts into RAW.
train() {
  local programs="$WORK/training"
  mkdir "$programs"
  counting_into "$2/%p.profraw" "$1/aspen-node" >"$programs/aspen-node"
  # The command runs hundreds of times, and each run would leave a large file.
  counting_into /dev/null "$1/aspen" >"$programs/aspen"
  chmod +x "$programs"/*
  # Text compresses as most real values do. These are the repository's own manifests and pages.
  git ls-files -z '*.yaml' '*.yml' '*.json' '*.md' |
    while read -rd '' file; do head -c 6000 "$file" | base64 --wrap=0 && echo; done >"$WORK/values.txt"
  "$TESTBED_BINARIES/compare-etcd" --aspen "$programs" --data-dir "$TARGET" --system aspen --quick --no-costs \
    --objects 4000 --values "$WORK/values.txt"
  ASPEN_BINARIES="$programs" ETCD='' scripts/bench/features.sh --scale 0.1 || (($? == GROWTH_EXIT_CODE))
}

# record_profile ARCH FILE
record_profile() {
  local raw="$WORK/counts"
  # What training needs is looked for before the long build.
  find_profdata
  (prepare_grpc_scenario)
  find_benchmarks compare-etcd
  # The last crate's level is that of the link-time optimization, which would take minutes and change no count.
  # This build is not static: its counters keep unused functions, some of which name symbols of the shared glibc.
  RUSTFLAGS="${RUSTFLAGS:-} -Cprofile-generate -Cllvm-args=-pgo-temporal-instrumentation" \
    compile_programs "$1" -C opt-level=0
  train "$(built_programs "$1")" "$raw" >&2
  "${PROFDATA[@]}" merge --temporal-profile-max-trace-length="$ORDERED_FUNCTIONS_MAX_COUNT" --output "$2" "$raw"
  "${PROFDATA[@]}" show "$2" | grep '^Maximum function count: [1-9]' >&2 || stop "the nodes have left no counts in $raw"
}
