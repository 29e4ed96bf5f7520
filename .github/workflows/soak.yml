# Breaks a cluster at random, with a new seed each night. A failed run prints the command that repeats it.
name: soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  soak:
    strategy:
      fail-fast: false
      matrix:
        flags: [--minutes 20, --minutes 10 --source-topic, --minutes 20 --chain]
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-trixie
      options: --init
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make soak SOAK_ARGS="${{ matrix.flags }}"
