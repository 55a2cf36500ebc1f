#!/bin/sh
# Builds the Dockerfile with docker, podman or buildah, tags the image slotwise:VERSION and slotwise:latest, and saves it.
#
#   tools/image.sh                     compiles inside the build; writes target/slotwise-image.tar
#   tools/image.sh --program PATH      uses this slotwise and the slotwise-dump beside it; they must run on Debian 12. Needs cargo
#   tools/image.sh -- OPTION...        passes options to the build, such as --no-cache
#
# BUILDER selects the tool. On another machine: docker load -i slotwise-image.tar
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root"

fail() {
    echo "$*" >&2
    exit 1
}

program=""
if [ "${1:-}" = --program ]; then
    program=${2:?--program requires a path}
    shift 2
fi
if [ "${1:-}" = -- ]; then
    shift
elif [ $# -gt 0 ]; then
    sed -n '2,8s/^# \{0,1\}//p' "tools/${0##*/}"
    exit 2
fi
builder=${BUILDER:-$(command -v docker || command -v podman || command -v buildah)} ||
    fail "Building the image requires docker, podman or buildah. Install one of them."

context=.
if [ -n "$program" ]; then
    # A context with only the last stage: Docker 20.10 has no --build-context, and runs even the stages that nothing uses.
    context=$(mktemp -d "${TMPDIR:-/tmp}/slotwise-image.XXXXXX")
    trap 'rm -rf "$context"' EXIT
    trap 'exit 1' INT TERM
    install -D -m755 "$program" "$context/binaries/slotwise"
    install -m755 "$(dirname "$program")/slotwise-dump" "$context/binaries/"
    tools/notices.sh >"$context/binaries/THIRD-PARTY-NOTICES"
    cp -RL --parents --preserve=mode LICENSE config/slotwise.conf deploy/docker "$context"
    last_stage=$(grep -n '^FROM ' Dockerfile | tail -n 1 | cut -d : -f 1)
    { printf 'FROM scratch AS binaries\nCOPY binaries/ /\n\n' && tail -n "+$last_stage" Dockerfile; } >"$context/Dockerfile"
fi

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
name=docker.io/library/slotwise # what "slotwise" means to Docker and containerd; Podman would prefix localhost/
"$builder" build --tag "$name:$version" --tag "$name:latest" --label "org.opencontainers.image.version=$version" "$@" "$context"

archive=target/slotwise-image.tar
mkdir -p target
rm -f "$archive"
case ${builder##*/} in
buildah) "$builder" push --quiet "$name:latest" "docker-archive:$archive:$name:latest" ;;
*) "$builder" save --output "$archive" "$name:latest" "$name:$version" ;;
esac
echo "$archive"
