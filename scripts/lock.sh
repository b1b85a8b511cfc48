#!/usr/bin/env bash
# Update requirements/*.txt to the newest releases that pyproject.toml allows.
#
# The pins omit hashes so that the same file works on all platforms and Python versions.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/make_venv.sh "$work/venv" uv >/dev/null

lock() { # lock NAME UV-ARGUMENTS...
    echo "updating requirements/$1.txt"
    "$work/venv/bin/uv" pip compile --quiet --system-certs --upgrade --universal --no-annotate \
        --python "$work/venv/bin/python" --python-version 3.11 \
        --custom-compile-command "make lock" --output-file "requirements/$1.txt" "${@:2}"
}

# With the default strategy, Python 3.15 would have its own versions of other packages besides grpcio.
lock dev pyproject.toml --extra gateway --extra rules --group dev --fork-strategy fewest
lock docs pyproject.toml --extra gateway --group docs --constraint requirements/dev.txt # the docs import every program
lock ansible --group ansible --constraint requirements/dev.txt # installed with replicad
lock release --group release

# apt and the upgrade playbook compare versions, so rebuilt packages need a new revision or hosts would ignore them.
bundled() { cat requirements/runtime/{conda.json,sqlite.txt,main.txt,archive.txt}; }
before=$(bundled)
packaging/runtime/lock.sh
[ "$(bundled)" = "$before" ] || packaging/new-revision.sh "Update the bundled dependencies."
