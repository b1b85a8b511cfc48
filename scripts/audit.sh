#!/usr/bin/env bash
# Check the pinned requirements for conflicts and known vulnerabilities: audit.sh VENV
#
# pip-audit requires internet access. When offline, the script exits with status 75 (EX_TEMPFAIL).
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$venv/bin/python" -m pip check
"$venv/bin/python" -m pip install --quiet --no-deps --no-index --dry-run --requirement requirements/dev.txt

"$venv/bin/python" -m venv "$work/venv" # separate, so that pip-audit's own requirements are not checked
if ! "$work/venv/bin/python" -m pip install --quiet pip-audit 2>"$work/errors"; then
    echo "audit: SKIPPED the vulnerability check: cannot install pip-audit; check the network" >&2
    exit 75
fi
# pip-audit rejects duplicate entries, and the two files may have different markers for the same pin.
sort --unique --key=1,1 requirements/{dev,docs}.txt >"$work/pins.txt"
status=0
timeout 120 "$work/venv/bin/pip-audit" --requirement "$work/pins.txt" --no-deps --disable-pip --format json \
    --output "$work/report.json" 2>"$work/errors" || status=$?
if [ ! -s "$work/report.json" ]; then
    echo "audit: SKIPPED the vulnerability check: no response from the database; check the network" >&2
    tail -n 1 "$work/errors" >&2
    exit 75
fi
cat "$work/errors" >&2
"$venv/bin/python" - "$work/report.json" <<'PYTHON'
import json
import sys

with open(sys.argv[1]) as file:
    for package in json.load(file)["dependencies"]:
        for fault in package.get("vulns", []):
            print(f"{package['name']} {package['version']}: {fault['id']}, fixed in {fault['fix_versions'] or 'no release'}")
PYTHON

# No vulnerability database covers conda packages, so any newer build of the bundled Python or its C libraries is reported.
"$work/venv/bin/python" -m pip install --quiet --requirement requirements/runtime/bootstrap.txt
"$work/venv/bin/python" packaging/runtime/conda.py --check || status=1
# The same applies to SQLite, which comes from the APSW wheel.
"$work/venv/bin/python" -m pip install --quiet --only-binary=:all: apsw
newest=$("$work/venv/bin/python" -m pip freeze | grep '^apsw==')
if ! grep --quiet --fixed-strings "$newest " requirements/runtime/sqlite.txt; then
    echo "a newer SQLite is available in $newest; run make lock to use it" >&2
    status=1
fi
exit $status
