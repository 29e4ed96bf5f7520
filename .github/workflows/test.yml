name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-latest
    # Debian has packages of the other tools that the tests need.
    container:
      image: rust:1.100-trixie
      options: --init
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v6
        with:
          node-version-file: state-service/package.json
      # actions/setup-python has no builds for Debian. uv installs the version in .python-version.
      - uses: astral-sh/setup-uv@v10.4.2
      - run: uv python install && dirname "$(uv python find --managed-python)" >>"$GITHUB_PATH"
      - run: make --keep-going test test-operations

  area:
    strategy:
      fail-fast: false
      matrix:
        area: [api, commands, deployment, failover, integrations, kafka, notifications, page, reports, services, units]
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-trixie
      # The tests of firewalls and mail servers create namespaces.
      options: --init --privileged
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v6
        with:
          node-version-file: state-service/package.json
      # actions/setup-python has no builds for Debian. uv installs the version in .python-version.
      - uses: astral-sh/setup-uv@v10.4.2
      - run: uv python install && dirname "$(uv python find --managed-python)" >>"$GITHUB_PATH"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      # The tests can unpack all other tools themselves.
      - if: matrix.area == 'notifications'
        run: apt-get update && apt-get install --yes --no-install-recommends ntfy
      - run: make test-area AREA=${{ matrix.area }}
