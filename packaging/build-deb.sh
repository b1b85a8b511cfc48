#!/usr/bin/env bash
# Build the Debian packages of the last commit in a clean root, and check them with lintian:
#
#   packaging/build-deb.sh [--previous]
#
# The packages in build/deb work on Debian 12 and 13. They are built only if the commit has changed. With --previous, build the
# last commit of the previous release in build/deb-previous, for tests of upgrades.
#
# RELEASE is the Debian release of the root: bookworm (default) or trixie. Set DEB_BUILD_OPTIONS="" to run the tests of
# debian/rules. Root is not required.
set -euo pipefail
cd "$(dirname "$0")/.."
. packaging/debian-roots.sh

release=${RELEASE:-bookworm}
out=$PWD/build/deb
commit=$(git rev-parse HEAD)
check="cd .. && lintian --fail-on error,warning ./*.changes"
if [ "${1-}" = --previous ]; then
    out=$PWD/build/deb-previous
    commit=$(packaging/previous-release.sh)
    check=true
fi

# As in build-release.sh, which reuses these packages.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct "$commit")
export SOURCE_DATE_EPOCH

# stage DIRECTORY: create a source tree of the commit for dpkg-buildpackage.
stage() {
    mkdir -p "$1"
    git archive "$commit" | tar --extract --directory "$1"
    mv "$1/packaging/debian" "$1/debian"
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work" # for mmdebstrap's user namespace
stage "$work/replicad"
kind=build
[ "$(source_paragraph <"$work/replicad/debian/control")" = "$(git show HEAD:packaging/debian/control | source_paragraph)" ] ||
    kind=build-previous
root=$(build_root "$release" "$work/replicad/debian" "$kind")
if [ "$(cat "$out/made-of" 2>/dev/null)" != "$commit $root" ]; then
    command="cd /build/replicad && DEB_BUILD_OPTIONS='${DEB_BUILD_OPTIONS-nocheck}' dpkg-buildpackage --no-sign --build=full && $check"
    rm -rf "$out"
    mkdir -p "$out"
    in_root "$release" "$root" \
        --customize-hook="mkdir \"\$1/build\"" \
        --customize-hook="copy-in '$work/replicad' /build" \
        --customize-hook="chroot \"\$1\" chown -R builder: /build" \
        --customize-hook="chroot \"\$1\" runuser -u builder -- sh -c \"$command\"" \
        --customize-hook="rm -r \"\$1/build/replicad\"" \
        --customize-hook="sync-out /build '$out'"
    echo "$commit $root" >"$out/made-of"
fi
echo "built: ${out#"$PWD"/}"
(cd "$out" && ls -l --human-readable ./*.deb | awk '{ print "  " $5, $9 }')
