#!/usr/bin/env bash
# Run `make run`, `make test` and `make test-extended` as if from a source download: test_portability.sh PYTHON-VERSION
#
# They run as a non-root user, in a copy without .git whose path contains a space. Python is installed with micromamba.
# If ARGS is set, it is passed to pytest through `make test` and the extended tests are skipped.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$1

home=$(mktemp -d)
trap 'rm -rf "$home"' EXIT
download="$home/my downloads/replicad"
mkdir -p "$download"
git ls-files -z --cached --others --exclude-standard |
    tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$download"

# Use --always-copy so that chown cannot affect micromamba's cache through hard links.
micromamba create --quiet --yes --always-copy --prefix "$home/python" --channel conda-forge "python=$version"

as_user=()
if [ "$(id -u)" -eq 0 ]; then
    chown -R nobody: "$home"
    as_user=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups env HOME="$home" USER=nobody LOGNAME=nobody)
fi

cd "$download"
export PATH="$home/python/bin:/usr/local/bin:/usr/bin:/bin"
unset MAKEFLAGS MAKELEVEL PYTHON VENV
"${as_user[@]}" make run ARGS= </dev/null
"${as_user[@]}" make test
if [ -z "${ARGS-}" ]; then
    "${as_user[@]}" make test-extended
fi
