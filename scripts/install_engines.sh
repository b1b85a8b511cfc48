#!/usr/bin/env bash
# Install the programs that tests/third_party/archive needs, from Debian or into build/engines. Requires root.
# Pass "minio" to install only MinIO.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$PWD/build/engines

mkdir -p "$to"
[ -x "$to/minio/bin/minio" ] || micromamba create --quiet --yes --prefix "$to/minio" --channel conda-forge minio-server
[ "${1-}" != minio ] || exit 0

scripts/apt_install.sh faketime
command -v java >/dev/null || scripts/apt_install.sh default-jre-headless
[ -d "$to/python" ] || "${PYTHON:-python3}" -m venv "$to/python"
"$to/python/bin/pip" install -qq polars chdb pyspark
