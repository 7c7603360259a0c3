# SPDX-License-Identifier: Apache-2.0
# The targets that .ci/run makes one after another, as separate jobs, with real Windows in the place of Wine.
# No job sets PART, so each run has all the long tests.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  test:
    name: make test
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: sudo apt-get update && sudo apt-get install -y fish zsh # the tests paste advised commands into them
      - run: make test

  check:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-latest
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        target: [check, docs, test-portable]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make ${{ matrix.target }}

  deep:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        target: [test-lowest, compat, test-no-gil, unit, long, deep]
    # .ci/run installs Debian's packages as root, and tests make network namespaces and leave orphans to be reaped.
    container:
      image: python:3.15-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests take the earlier releases from the history
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3 # .ci/run fetches the interpreter without the GIL with it
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.target }}

  laptops:
    name: tests (${{ matrix.system }})
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: python -m pip install --constraint constraints.txt --editable '.[test]'
      - run: python -m pytest -m "not deep" tests/system/laptops @.ci/client-tests.txt
      - if: ${{ !cancelled() && runner.os == 'macOS' }}
        run: python -m pytest -m "not deep" @.ci/client-tests-unix.txt
