#!/usr/bin/env bash
# Run pytest with the interpreter and libraries bundled in build/deb: test_runtime.sh VENV [PYTEST-ARGUMENTS...]
#
# The packages are unpacked rather than installed, so root is not required. VENV provides pip.
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$1
shift
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work" # some tests run programs as another user

for deb in build/deb/*_"$(dpkg --print-architecture)".deb; do
    dpkg-deb --extract "$deb" "$work"
done
"$work/usr/lib/replicad/bin/python3" -m venv --system-site-packages --without-pip "$work/venv"
python=$work/venv/bin/python
# The bundled libraries already satisfy their pins, so this adds only the test tools.
"$venv/bin/python" -m pip --python "$python" install --quiet --no-compile --requirement requirements/dev.txt
"$venv/bin/python" -m pip --python "$python" install --quiet --no-deps --no-build-isolation --ignore-installed --editable .
# The interpreter would look for time zones under its installed location.
PYTHONTZPATH=/usr/share/zoneinfo "$python" -m pytest -n auto "$@"
