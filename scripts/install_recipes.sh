#!/usr/bin/env bash
# Install the programs that tests/third_party/recipes needs, from Debian or into build/recipes. Requires root.
# PYTHON must be the interpreter that runs the tests, because their child processes import these libraries.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$PWD/build/recipes

scripts/apt_install.sh postgresql
"$PYTHON" -m pip install -qq --upgrade --target "$to/outbox" django 'psycopg[binary]'

scripts/apt_install.sh nginx-light chromium chromium-driver
# With Authlib 1.10, the provider's sign-in form fails with status 500.
"$PYTHON" -m pip install -qq --upgrade --target "$to/provider" oidc-provider-mock==0.3.4 'authlib==1.6.*'
[ -x "$to/proxy/bin/oauth2-proxy" ] || micromamba create --quiet --yes --prefix "$to/proxy" --channel conda-forge oauth2-proxy

scripts/apt_install.sh prometheus prometheus-alertmanager
