#!/usr/bin/env bash
# Build the Ansible collection from HEAD: packaging/build-collection.sh OUTPUT-DIRECTORY
#
# The build is reproducible. SOURCE_DATE_EPOCH sets all file timestamps and defaults to the commit time. Requires
# ansible-galaxy on PATH and distlib; .venv-release provides both.
set -euo pipefail
export LC_ALL=C.UTF-8 # makes the file order deterministic
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")/.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

date=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
# ansible/ contains symlinks to the other files, which ansible-galaxy replaces with copies.
git archive HEAD ansible CHANGELOG.md LICENSE packaging/monitoring | tar --extract --directory "$work"
ansible-galaxy collection build "$work/ansible" --output-path "$work" >/dev/null
archive=$(basename "$work"/*.tar.gz)

# Repack the archive, because ansible-galaxy puts the build time on MANIFEST.json, FILES.json and the gzip header.
mkdir "$work/collection"
cd "$work/collection"
tar --extract --file "$work/$archive"
tar --create --format=ustar --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$date" -- * |
    gzip --no-name --best >"$out/$archive"
echo "built: $out/$archive"
