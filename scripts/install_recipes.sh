#!/usr/bin/env bash
# Install the programs that tests/third_party/recipes needs, from Debian or into build/recipes. Requires root.
# PYTHON must be the interpreter that runs the tests, because their child processes import these libraries.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$PWD/build/recipes

scripts/apt_install.sh postgresql
"$PYTHON" -m pip install -qq --upgrade --target "$to/outbox" django 'psycopg[binary]'
