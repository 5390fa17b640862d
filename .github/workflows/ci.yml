# This workflow has never run. It has only been checked with actionlint, and the tests have never run on
# macOS, on Windows or on ARM hardware. The steps are defined in .ci/run, testing/nightly and testing/windows, so that
# each job can be repeated locally.
#
# According to the lists in actions/runner-images, all four images have rustup and a C compiler, and both Ubuntu images have
# Maven, PHP and ShellCheck. testing/install adds the servers and the smaller tools.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  check:
    name: ${{ matrix.group }} on ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04]
        group: [lint, tests]
        include:
          - { os: ubuntu-24.04-arm, group: tests }
          - { os: macos-15, group: serverless }
    env:
      GROUP: ${{ matrix.group }}
      CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
    steps:
      # The compatibility tests read the releases from git history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # The images' default toolchains are too old.
      - if: runner.os == 'Linux'
        run: |
          sudo apt-get install -y --no-install-recommends gcc-14
          sudo ln -s /usr/bin/gcc-14 /usr/local/bin/cc
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - if: runner.os == 'Linux'
        uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - if: runner.os == 'Linux'
        uses: actions/setup-node@v6
        with:
          node-version: 26
      - if: runner.os == 'Linux'
        uses: actions/setup-go@v6
        with:
          go-version-file: ${{ matrix.group == 'lint' && 'bench/workers/go' || 'testing/interop/peers/go' }}/go.mod
          cache: false
      # A saved cache never changes, so its key covers the files that decide what ~/.cache/fencelock holds.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.group }}-${{ hashFiles('crates/python/tests/requirements*.txt') }}
          cache-directories: ~/.cache/fencelock
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # GitHub sets CI=true, under which the tests need root and user namespaces. Some run as other users.
      - if: runner.os == 'Linux'
        run: |
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          sudo git config --system --add safe.directory "$PWD"
          chmod a+x "$HOME"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run "$GROUP"
      # The cache is pruned and saved by the runner's user, who must therefore own what root has built.
      # Pruning would leave broken conda and Python environments in `target`, so only Cargo's build stays.
      - if: runner.os == 'Linux'
        run: |
          sudo mkdir -p ~/.cache/fencelock
          sudo find target -mindepth 1 -maxdepth 1 -type d ! -name debug -exec rm -rf {} +
          sudo chown -R "$(id -u):$(id -g)" target ~/.cargo ~/.cache
      # The other groups need Bash 4 and GNU tools.
      - if: runner.os == 'macOS'
        run: |
          cargo run --locked -- run hello -- echo held
          .ci/run "$GROUP"

  windows:
    name: serverless on windows-2025
    runs-on: windows-2025
    timeout-minutes: 60
    env:
      CARGO_BUILD_TARGET: x86_64-pc-windows-msvc
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # The image's default Python may be older than the module's minimum.
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: cargo build --locked --package fencelock --all-features
      - run: cargo build --locked --package fencelock-python
      - run: testing/windows rust

  dependencies:
    name: licences, advisories, the public API and the oldest dependencies
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      # `public_api` reads the last release from git history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      # This keeps cargo-deny, whose version is in testing/nightly, but not the advisory database.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ hashFiles('testing/nightly') }}
          cache-targets: false
          cache-directories: ~/.cache/fencelock
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # Only the time limit of `deny` allows for building cargo-deny.
      - run: testing/nightly deny advisories public_api host_manifests minimum_crates
      # testing/nightly reports "not run", and succeeds, if it cannot fetch the database.
      - name: Require that the advisories were checked
        run: grep '^ok .* advisories$' target/nightly/summary
