#!/usr/bin/env bash
# Build the release images from HEAD: build.sh DEBS OUT.tar.gz ARCHIVE-OUT.tar.gz
#
# `docker load` or `podman load` imports the files as the replicad and replicad-archive images. The base image is built
# from Debian packages, so no registry is needed. The build is reproducible until Debian updates a package. Requires
# root.
set -euo pipefail
debs=$(realpath "$1") out=$(realpath "$2") archive_out=$(realpath "$3")
cd "$(dirname "$0")/../.."
scripts/apt_install.sh buildah jq >&2
base=$(packaging/container/root.sh base)

work=$(mktemp -d)
buildah() { command buildah --root "$work/storage" --runroot "$work/run" --storage-driver overlay "$@"; }
trap 'buildah rm --all >/dev/null; buildah rmi --all --force >/dev/null; rm -rf "$work"' EXIT

container=$(buildah from scratch)
buildah add --quiet "$container" "$base" / >&2
buildah commit --quiet "$container" docker.io/library/debian:13-slim >&2
mkdir "$work/source"
git -c tar.umask=0022 archive HEAD | tar --extract --directory "$work/source"
date=$(git log -1 --format=%ct)
version=$(sed -n 's/^__version__ = "\(.*\)"/\1/p' replicad/__init__.py)

# Substitute the prebuilt packages in DEBS for the build stage.
architecture=$(dpkg --print-architecture)
install -D --target-directory "$work/build/source/build/deb" "$debs"/replicad-runtime_*_"$architecture".deb
dpkg-deb --extract "$debs"/replicad-archive_*_"$architecture".deb "$work/build/archive"

build() { # build NAME TARGET OUT
    buildah build --pull-never --isolation chroot --network host --format docker \
        --timestamp "$date" --label "org.opencontainers.image.version=$version" \
        --build-context "build=$work/build" --target "$2" \
        --tag "$1" --file "$work/source/packaging/container/Dockerfile" "$work/source" >&2
    buildah push --quiet "$1" "docker-archive:$work/$1.tar:docker.io/library/$1:latest" >&2

    # Repack the archive to remove the build containers' random names, and the IDs of intermediate images, which depend
    # on those names. Buildah also records such an ID in a history comment when one stage is based on another.
    mkdir "$work/$1"
    cd "$work/$1"
    tar --extract --file "$work/$1.tar"
    config=$(jq --raw-output '.[0].Config' manifest.json)
    mapfile -t layers < <(jq --raw-output '.[0].Layers[]' manifest.json)
    jq --compact-output 'del(.container, .container_config, .config.Hostname, .parent, .history[].comment)' \
        "$config" >config.json
    jq --compact-output --arg tag "$1:latest" '.[0].Config = "config.json" | .[0].RepoTags = [$tag]' manifest.json >new.json
    mv new.json manifest.json
    tar --create --owner 0 --group 0 --numeric-owner --mode 644 --mtime "@$date" manifest.json config.json "${layers[@]}" |
        gzip --no-name >"$3"
}
build replicad replicad "$out"
build replicad-archive archive "$archive_out"
