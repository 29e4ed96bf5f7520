name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: ./setup.sh
      - run: cargo fmt --check
      - run: cargo clippy --locked --all-targets -- -Dwarnings
      - run: cargo test --locked
