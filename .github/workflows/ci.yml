# Each job calls a script of this repository, which runs by hand just the same.
name: ci

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    # The long runs.
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# A newer push to a pull request takes the place of an older one; everything else is finished.
concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_TERM_COLOR: never
  # Nothing is built twice in a job, so what would serve the next build only takes time and room.
  CARGO_INCREMENTAL: "0"

defaults:
  run:
    shell: bash

jobs:
  # Together with the jobs `long-suites` and `advisories`, these are both tiers. The second runs in parts, to save time.
  test:
    name: tests, ${{ matrix.tier }} ${{ matrix.group }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { group: short }
          - { tier: first-tier }
          - { tier: second-tier, group: processes }
          - { tier: second-tier, group: suites }
          - { tier: second-tier, group: hiqlite }
          - { tier: second-tier, group: systems }
          - { tier: second-tier, group: simulation }
          - { tier: second-tier, group: static }
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The scripts install nextest, cargo-deny, Kubernetes, docker-compose and SeaweedFS with it.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          post-cleanup: none
      # Only Debian's apt finds the packages that `turnover` unpacks. Its check for namespaces needs the privileges.
      - if: matrix.group == 'suites'
        run: docker run --rm --privileged --volume "$PWD:/aspen" debian:12 /aspen/tests/e2e/turnover/run.sh --prepare
      # This shows that the short tests need no root.
      - if: matrix.group == 'short'
        run: scripts/test.sh
      # As root, no test may skip itself. Ubuntu keeps namespaces from other users, which some tests become.
      - if: matrix.group != 'short'
        env:
          TIER: ${{ matrix.tier }}
          GROUP: ${{ matrix.group }}
        run: |
          sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
          logs=()
          [[ $GROUP != suites ]] || logs=("ASPEN_HOSTS_LOGS=$PWD/target/test-logs/hosts")
          sudo --preserve-env=CI,CARGO_HOME,RUSTUP_HOME env "HOME=$HOME" "PATH=$PATH" "${logs[@]}" \
            scripts/test.sh "--$TIER" ${GROUP:+"$GROUP"}
      - if: always()
        run: sudo chown -R "$USER" target/test-logs
      - if: always()
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: tests-${{ matrix.group || matrix.tier }}
          path: |
            target/test-logs
            target/test-times.tsv
          retention-days: 14

  # scripts/test.sh needs Linux, so this job builds both programs, writes through a node, and runs the library's examples.
  macos:
    name: macOS
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: |
          version="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          rustup toolchain install "$version" --profile minimal
          rustup default "$version"
      - run: cargo build --locked --bins
      - run: |
          PATH="$PWD/target/debug:$PATH"
          aspen-node --data-dir "$RUNNER_TEMP/data" --unix-socket "$RUNNER_TEMP/socket" &
          aspen wait-ready
          aspen put greeting hello
          test "$(aspen get greeting)" = hello
          aspen --addr "unix://$RUNNER_TEMP/socket" backup "$RUNNER_TEMP/backup"
          kill -TERM $!
          wait $!
      - run: |
          ulimit -n 10240
          cargo test --locked --doc

  # The slowest parts of the second tier, and the long forms of suites whose short forms are in it.
  long-suites:
    name: ${{ matrix.command }}
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        command:
          - scripts/test.sh --second-tier long-suites
          - scripts/test.sh --second-tier stress
          - tests/e2e/across-sites/run.sh bulk
          - tests/e2e/across-sites/run.sh catch-up
          - tests/e2e/across-sites/run.sh changing-paths
          - tests/e2e/across-sites/run.sh leaders
          - tests/e2e/fleet/run.sh
          - tests/e2e/healing/run.sh
          - tests/e2e/import/run.sh
          - tests/e2e/migration/run.sh
          # The full size needs more memory and disk space than a runner has.
          - tests/e2e/sizes/run.sh --scale 0.25
          - tests/e2e/soak/run.sh two-of-five long-dead clock-jump years --years 30
          - tests/e2e/soak/run.sh returns cannot-dial --addresses 1000
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          # `migration` and `upgrade` build earlier releases from the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          post-cleanup: none
      # Only Debian's apt finds the packages that `fleet` and `kubeadm` unpack. The check of `fleet` for namespaces needs the privileges.
      - if: contains(matrix.command, 'fleet') || contains(matrix.command, 'long-suites')
        run: docker run --rm --privileged --volume "$PWD:/aspen" debian:12 /aspen/tests/e2e/fleet/run.sh --prepare
      - if: contains(matrix.command, 'long-suites')
        run: docker run --rm --volume "$PWD:/aspen" debian:12 /aspen/tests/e2e/kubeadm/runtime.sh
      # Ubuntu keeps namespaces from users who are not root, and `packages` runs the image as such a user.
      - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo --preserve-env=CI,CARGO_HOME,RUSTUP_HOME,CARGO_INCREMENTAL env "HOME=$HOME" "PATH=$PATH" ${{ matrix.command }}

  advisories:
    name: security advisories
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: scripts/test.sh --second-tier advisories

  storage:
    name: storage and power cuts
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - env:
          CUTS: ${{ github.event_name == 'schedule' && '100000' || '20000' }}
        run: scripts/check/power-cuts.sh "$CUTS"

  simulation-nightly:
    name: simulation, thousands of seeds
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Other seeds each night.
      - run: >-
          scripts/simulate.sh --seeds 5000 --from "$((GITHUB_RUN_NUMBER * 5000))" --hours 4
          --artifacts artifacts
      - if: failure()
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: simulation-nightly
          path: artifacts
          retention-days: 14

  nix:
    name: nix flake check
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      # The virtual machines with Kubernetes need /dev/kvm for the build users, and the others are faster with it.
      - run: |
          echo 'KERNEL=="kvm", GROUP="kvm", MODE="0666", OPTIONS+="static_node=kvm"' |
            sudo tee /etc/udev/rules.d/99-kvm.rules
          sudo udevadm control --reload-rules
          sudo udevadm trigger --name-match=kvm
          sudo udevadm settle
      - uses: cachix/install-nix-action@c134e4c9e34bac6cab09cf239815f9339aaaf84e # v31.5.1
        with:
          extra_nix_config: |
            experimental-features = nix-command flakes
            system-features = nixos-test benchmark big-parallel kvm
      # Ubuntu keeps namespaces from users who are not root, and the checks `tests` and `units` run bubblewrap.
      - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - run: nix flake check --print-build-logs --keep-going
      # The scenarios that are not checks, Kubernetes among them. A process for each one limits the evaluation's memory.
      - run: |
          nix eval --json .#aspen-node.tests --apply builtins.attrNames >scenarios.json
          jq --raw-output '".#aspen-node.tests." + .[]' scenarios.json | xargs --max-args=1 nix build --print-build-logs

  fuzz:
    name: fuzz
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: rustup toolchain install nightly --profile minimal
      # What the tests replay is the corpus; this is for what is not in it yet.
      - env:
          FOR_S: ${{ github.event_name == 'schedule' && '600' || '30' }}
        run: scripts/fuzz.sh "$FOR_S"
      - if: failure()
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: fuzz
          path: fuzz/artifacts
          retention-days: 30

  coverage:
    name: coverage, as a report
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          components: llvm-tools
      # Without root the tests on hosts of their own are left out, and with them what they run.
      - run: >-
          sudo --preserve-env=CI,CARGO_HOME,RUSTUP_HOME,GITHUB_STEP_SUMMARY env "HOME=$HOME" "PATH=$PATH"
          scripts/check/coverage.sh

  benches:
    name: benches, as a report
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    if: github.event_name != 'pull_request'
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The machine is shared and its disk is not known: nothing fails here but what does not run.
      - run: scripts/bench/storage.sh bench.txt
      - if: always()
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: benches
          path: bench.txt
          retention-days: 14

  release:
    name: packages for ${{ matrix.arch }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    if: github.event_name != 'schedule'
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # libc6-dev is upgraded because the archive keeps only the source of its current version.
      - run: sudo apt-get install -y -qq minisign umoci libc6-dev protobuf-compiler
      - run: rustup component add llvm-tools
      # Ubuntu keeps namespaces from users who are not root. The training run and the image run as such a user.
      - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      # This key is only for the test. The release key stays away from jobs that run the build scripts of crates.
      - run: |
          minisign -G -W -p "$RUNNER_TEMP/test.pub" -s "$RUNNER_TEMP/test.key"
          scripts/release.sh --key "$RUNNER_TEMP/test.key" dist
      - run: sudo env "PATH=$PATH" tests/e2e/packages/run.sh "$RUNNER_TEMP/test.pub" dist
      - run: scripts/packages/glibc-source.sh dist
      - run: cargo package --locked -p aspen-model -p aspen-client
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: release-${{ matrix.arch }}
          path: |
            dist
            !dist/SHA256SUMS*
          retention-days: 14

  publish:
    name: publish a tag
    if: github.event_name == 'push' && startsWith(github.ref, 'refs/tags/v')
    needs: [test, storage, nix, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      # To fetch what the job `release` has built.
      actions: read
    environment: release
    env:
      PUBLIC_KEY: ${{ vars.MINISIGN_PUBLIC_KEY }}
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq minisign
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          for arch in x86_64 aarch64; do
            gh run download "$GITHUB_RUN_ID" --repo "$GITHUB_REPOSITORY" --name "release-$arch" --dir "$arch"
            cp -rT "$arch" dist
          done
      - env:
          SECRET_KEY: ${{ secrets.MINISIGN_SECRET_KEY }}
        run: |
          umask 077
          trap 'rm -f "$RUNNER_TEMP/release.key"' EXIT
          echo "${SECRET_KEY:?set the secret MINISIGN_SECRET_KEY}" >"$RUNNER_TEMP/release.key"
          scripts/release.sh --sign-only --key "$RUNNER_TEMP/release.key" dist
          minisign -V -m dist/SHA256SUMS -P "${PUBLIC_KEY:?set the variable MINISIGN_PUBLIC_KEY}"
      - env:
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag
          --notes "SHA256SUMS is signed with the minisign key $PUBLIC_KEY. See docs/install.md." dist/*
