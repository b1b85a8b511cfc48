#!/usr/bin/env bash
# Test the client with the oldest libraries that pyproject.toml allows: test_oldest.sh [VENV]
#
# VENV (default: .venv, which `make test` creates) runs a node. Its Python must have wheels for those libraries.
set -euo pipefail
cd "$(dirname "$0")/.."
python=${1:-.venv}/bin/python
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$python" - >"$work/oldest.txt" <<'PYTHON'
import tomllib
with open("pyproject.toml", "rb") as file:
    print("\n".join(tomllib.load(file)["project"]["dependencies"]).replace(">=", "=="))
PYTHON
# tests/conftest.py needs zstandard.
grep -E '^(hypothesis|pytest|pytest-asyncio|pytest-timeout|zstandard)==' requirements/dev.txt >>"$work/oldest.txt"
PYTHON=$python scripts/make_venv.sh "$work/venv" --only-binary :all: --requirement "$work/oldest.txt"

"$python" - "$work" <<'PYTHON'
import sys
from pathlib import Path
from tests.support.client_only import check_client_only
from tests.support.nodes import PATIENT, running_cluster
work = Path(sys.argv[1])
with running_cluster(work / "cluster", nodes=1, tls=True, settings=PATIENT) as cluster:
    check_client_only([str(work / "venv/bin/python")], cluster)
PYTHON

# The omitted tests need the server extra.
"$work/venv/bin/python" -m pytest --maxfail=20 tests/unit/client --ignore=tests/unit/client/test_stale_nodes.py \
    tests/unit/logging tests/unit/cli/test_cli_{options,output,progress,queries,status,verify_receipt}.py
