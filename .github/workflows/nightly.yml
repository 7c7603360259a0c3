# SPDX-License-Identifier: Apache-2.0
# Every scenario of the simulator on new seeds. ci.yml has only fixed seeds, so that a commit's result can be repeated.
name: Nightly simulations

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  sim:
    name: make sim
    runs-on: ubuntu-latest
    timeout-minutes: 120 # failures are shrunk after the hour
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make sim MINUTES=60 JOBS="$(nproc)"
