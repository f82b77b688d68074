# Runs the gate. `.ci/run` does the same on any machine with Debian 12.
name: Gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95.0-bookworm
      # Some tests create network and mount namespaces, and some leave orphans for the first process to collect.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
          package-manager-cache: false
      # The gate fetches Redis, Valkey and mdBook with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
          micromamba-binary-path: /usr/local/bin/micromamba
      # The runner's user owns the checkout, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: gate-logs
          path: |
            target/steps
            target/lints.log
            target/tests.log

  # The tests need Linux, so on macOS only the README's commands run.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo run --locked --release -- up --detach
      - run: target/release/larder cli set greeting hello
      - run: test "$(target/release/larder cli get greeting)" = hello
      - run: target/release/larder cluster status
      - run: curl --fail --silent --show-error --output /dev/null http://127.0.0.1:8379/
      - run: target/release/larder down
      - if: failure()
        run: cat larder-cluster/up.log
