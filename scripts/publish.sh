#!/usr/bin/env bash
# Publishes the release of this clone. .github/workflows/release.yml runs these steps for a tag; they also work by hand.
#
#   scripts/publish.sh check TAG                      fails unless TAG is that of this release, such as v1.2.0
#   scripts/publish.sh images REPOSITORY [TARGET...]  builds and pushes REPOSITORY:RELEASE-TARGET; run `docker login` first
#   scripts/publish.sh packages                       attaches the result of `make package` to the release at GitHub; needs gh
#
# The images are optimised, unless BUILD_PROFILE is first-look. They are for the processor of this machine.
set -euo pipefail
cd "$(dirname "$0")/.."

die() { printf 'publish: %s\n' "$*" >&2; exit 2; }

published=deploy/images/published.Dockerfile
release=$(sed -n 's/^ARG RELEASE=//p' $published)

check_tag() { [ "$1" = "v$release" ] || die "this commit is release $release, so its tag must be v$release, not $1"; }

publish_images() { # arguments: the repository, and targets of the Dockerfile
  local repository target labels=(--label "org.opencontainers.image.version=$release")
  # GitHub links an image to its repository by this label.
  if [ -n "${GITHUB_REPOSITORY:-}" ]; then
    labels+=(--label "org.opencontainers.image.source=${GITHUB_SERVER_URL:-https://github.com}/$GITHUB_REPOSITORY")
  fi
  # Names at GitHub can have capitals, which Docker refuses.
  repository=$(tr '[:upper:]' '[:lower:]' <<<"$1")
  shift
  # shellcheck disable=SC2046 # a target is one word
  if [ $# = 0 ]; then set -- $(sed -n 's/^FROM .* AS //p' $published); fi
  # Nothing is pushed unless all builds succeed.
  for target; do
    docker build --load "${labels[@]}" --build-arg "PROFILE=${BUILD_PROFILE:-release}" --target "$target" --tag "$repository:$release-$target" .
  done
  for target; do docker push --quiet "$repository:$release-$target"; done
  echo "publish: to use these images, set IMAGE_REPOSITORY=$repository"
}

publish_packages() {
  local packages=("${CARGO_TARGET_DIR:-target}"/debian/*_"$release"+*.deb)
  [ -e "${packages[0]}" ] || die "there are no packages of release $release: run \`make package\` first"
  # An immutable release takes files only while it is a draft. After a failed upload, the draft exists already.
  gh release view "v$release" >/dev/null 2>&1 ||
    gh release create "v$release" --draft --verify-tag --title "$release" --notes "CHANGELOG.md says what is new."
  gh release upload --clobber "v$release" "${packages[@]}"
  gh release edit "v$release" --draft=false
}

case ${1:-}:$# in
  check:2) check_tag "$2" ;;
  images:1) die "name the repository, such as registry.example.com/shared-state" ;;
  images:*) publish_images "${@:2}" ;;
  packages:1) publish_packages ;;
  *) die "usage: scripts/publish.sh check TAG | images REPOSITORY [TARGET...] | packages" ;;
esac
