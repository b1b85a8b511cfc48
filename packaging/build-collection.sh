#!/usr/bin/env bash
# Build the Ansible collection of the last commit: packaging/build-collection.sh OUTPUT-DIRECTORY
#
# Two builds of a commit are equal byte by byte. SOURCE_DATE_EPOCH is the time of all files (default: the commit's). Needs
# ansible-galaxy and distlib on PATH, as in .venv-release.
set -euo pipefail
export LC_ALL=C.UTF-8 # for the order of files
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")/.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

date=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
# ansible/ has links to the other files, which ansible-galaxy replaces with copies.
git archive HEAD ansible CHANGELOG.md LICENSE packaging/monitoring | tar --extract --directory "$work"
ansible-galaxy collection build "$work/ansible" --output-path "$work" >/dev/null
archive=$(basename "$work"/*.tar.gz)

# Pack it again: ansible-galaxy gives MANIFEST.json, FILES.json and the gzip header the time of the build.
mkdir "$work/collection"
cd "$work/collection"
tar --extract --file "$work/$archive"
tar --create --format=ustar --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$date" -- * |
    gzip --no-name --best >"$out/$archive"
echo "built: $out/$archive"
