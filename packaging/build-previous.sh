#!/usr/bin/env bash
# Build the previous release's Debian packages into build/deb-previous for the upgrade tests, using that release's
# scripts.
set -euo pipefail
cd "$(dirname "$0")/.."
mkdir -p build
exec 9>build/deb-previous.lock
flock 9 # Molecule scenarios run in parallel

commit=$(packaging/previous-release.sh)
[ "$(cat build/deb-previous/commit 2>/dev/null)" != "$commit" ] || exit 0

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git clone --quiet --no-checkout . "$work"
git -C "$work" checkout --quiet "$commit"
"$work/packaging/build-deb.sh"
rm -rf build/deb-previous
mv "$work/build/deb" build/deb-previous
echo "$commit" >build/deb-previous/commit
