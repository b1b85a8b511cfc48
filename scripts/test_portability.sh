#!/usr/bin/env bash
# Run `make run`, `make test` and the simulations as somebody who has downloaded the source: test_portability.sh PYTHON-VERSION
#
# The copy has no .git and a space in its path, and the user is not root. micromamba installs the Python.
# ARGS goes to the pytest of `make test`, and leaves the simulations out.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$1

home=$(mktemp -d)
trap 'rm -rf "$home"' EXIT
download="$home/my downloads/replicad"
mkdir -p "$download"
git ls-files -z --cached --others --exclude-standard |
    tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$download"

# Copies, because chown must not reach micromamba's cache through hard links.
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
    "${as_user[@]}" make test-simulation
fi
