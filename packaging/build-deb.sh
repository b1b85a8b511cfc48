#!/usr/bin/env bash
# Build Debian packages from the working tree into build/deb: build-deb.sh [amd64] [arm64]
#
# The default is this machine's architecture. The build requires Debian or Ubuntu and access to PyPI and conda-forge,
# but not root. Packages are rebuilt only if their sources have changed.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
out=$PWD/build/deb
export XDG_CACHE_HOME=${XDG_CACHE_HOME:-$PWD/build/cache}
# Keep in sync with .dockerignore.
sources=(CHANGELOG.md LICENSE README.md SECURITY.md docs packaging proto pyproject.toml replicad requirements scripts)

fail() {
    echo "build-deb: $*" >&2
    exit 1
}

in_container="docker build --file packaging/container/Dockerfile --target packages --output build/deb ."
[ -e /etc/debian_version ] || fail "this is not Debian or Ubuntu; build the packages in a container: $in_container"
[ $# -gt 0 ] || set -- "$(dpkg --print-architecture)"
for architecture; do
    [[ $architecture =~ ^(amd64|arm64)$ ]] || fail "architecture $architecture is not supported; use amd64 or arm64"
done
scripts/apt_install.sh ca-certificates debhelper python3-venv
/usr/bin/python3 -c 'import sys; sys.exit(sys.version_info < (3, 10))' ||
    fail "the build needs Debian 12, Ubuntu 22.04 or later; build the packages in a container: $in_container"

# Avoid /tmp, which may be small or mounted noexec, unless debhelper would trip over a space or quote in our path.
mkdir -p "$out"
parent=$(realpath build)
[[ $parent =~ ^[A-Za-z0-9/._+-]+$ ]] || parent=${TMPDIR:-/tmp}
work=$(mktemp -d "$parent/deb-work.XXXXXX")
trap 'rm -rf "$work"' EXIT

# The changelog's date, unlike the commit's, is also available in a container or a downloaded source tree.
SOURCE_DATE_EPOCH=$(dpkg-parsechangelog --file packaging/debian/changelog --show-field Timestamp)
export SOURCE_DATE_EPOCH
tar --create --file "$work/source.tar" --exclude='.*' --exclude='*~' --exclude=__pycache__ --sort=name \
    --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX,a-s --mtime="@$SOURCE_DATE_EPOCH" "${sources[@]}"
checksum=$(sha256sum <"$work/source.tar")
if [ "$(cat "$out/made-of" 2>/dev/null)" != "$checksum" ]; then
    rm -f "$out"/*.{deb,buildinfo,changes}
    echo "$checksum" >"$out/made-of"
fi

# is_built ARCHITECTURE: whether all files of an earlier build are intact.
is_built() (
    cd "$out"
    awk 'NF == 3 && length($1) == 64 { print $1, $3 }' ./*_"$1".changes | sha256sum --check --status
) 2>/dev/null

for architecture; do
    ! is_built "$architecture" || continue
    echo "building the packages for $architecture takes about two minutes; the log is build/deb.log"
    mkdir "$work/replicad"
    tar --extract --file "$work/source.tar" --directory "$work/replicad"
    mv "$work/replicad/packaging/debian" "$work/replicad/debian"
    # Nothing is compiled, so build-essential is not needed.
    if ! env --chdir="$work/replicad" --unset=MAKEFLAGS dpkg-buildpackage --no-sign --build=binary \
        --ignore-builtin-builddeps --host-arch "$architecture" >build/deb.log 2>&1; then
        tail -n 30 build/deb.log >&2
        fail "the build failed; see build/deb.log"
    fi
    mv "$work"/*.{deb,buildinfo,changes} "$out"
    rm -r "$work/replicad"
done
echo "built: build/deb"
(cd "$out" && du --apparent-size --si -- *.deb)
