# Tests a tag, and then publishes its images and Debian packages at the repository in which it runs.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  soak:
    uses: ./.github/workflows/soak.yml

  images:
    needs: [test, soak]
    runs-on: ubuntu-latest
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: scripts/publish.sh check "$GITHUB_REF_NAME"
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - run: scripts/publish.sh images "ghcr.io/$GITHUB_REPOSITORY"

  packages:
    needs: [test, soak]
    runs-on: ubuntu-latest
    timeout-minutes: 180
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: scripts/publish.sh check "$GITHUB_REF_NAME"
      # Packages run on the release of Debian on which they were built. The checkout belongs to another user than the container's.
      - run: >-
          docker run --rm --volume "$PWD:/src" --workdir /src rust:1.100-bookworm
          sh -c 'git config --global --add safe.directory /src && make package'
      - run: scripts/publish.sh packages
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
