#!/usr/bin/env bash
# Update requirements/runtime, which pins every input of the Debian packages by hash. `make lock` runs this last.
#
# Libraries are constrained to the versions in requirements/dev.txt, so that hosts run the versions that were tested.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
locks=requirements/runtime
python=$(sed -n 's/^PYTHON = "\(.*\)"$/\1/p' packaging/runtime/conda.py)
scripts/make_venv.sh "$work/venv" uv >/dev/null

lock() { # lock NAME PYTHON-VERSION UV-ARGUMENTS...
    "$work/venv/bin/uv" pip compile --quiet --system-certs --upgrade --generate-hashes --no-annotate \
        --python "$work/venv/bin/python" --python-version "$2" --python-platform x86_64-manylinux_2_28 \
        --constraint requirements/dev.txt --custom-compile-command "make lock" --output-file "$locks/$1.txt" "${@:3}"
}

lock bootstrap 3.10 --group runtime-bootstrap # runs on the build machine's Python; Ubuntu 22.04 has 3.10
lock build "$python" --group runtime-build
lock sqlite "$python" --group runtime-sqlite
lock main "$python" pyproject.toml --extra gateway --extra rules
# shellcheck disable=SC2046
lock archive "$python" pyproject.toml --extra archive $(sed -n 's/^\(.*\)==.*/--no-emit-package=\1/p' $locks/main.txt)

"$work/venv/bin/python" -m pip install --quiet --requirement $locks/bootstrap.txt
"$work/venv/bin/python" packaging/runtime/conda.py
