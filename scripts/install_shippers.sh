#!/usr/bin/env bash
# Install the programs that tests/third_party/sources needs, from Debian or into build/shippers. Requires root.
#
# apt replaces any existing syslog daemon with syslog-ng. If micromamba is missing, kube-apiserver is not installed and
# its test is skipped.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$PWD/build/shippers

scripts/apt_install.sh systemd systemd-journal-remote syslog-ng-core syslog-ng-mod-http openssl curl jq libseccomp2 libdevmapper1.02.1
mkdir -p "$to"
scripts/unpack_rsyslog.sh
# Docker is only unpacked, because installing it would start a daemon and change the firewall.
if [ ! -d "$to/docker" ]; then
    packages=(docker.io containerd runc busybox-static)
    if apt-cache show docker-cli 2>/dev/null | grep '^Package:' >/dev/null; then
        packages+=(docker-cli) # a separate package since Debian 13
    fi
    (cd "$to" && apt-get download -qq "${packages[@]}")
    for package in "$to"/*.deb; do
        dpkg-deb --extract "$package" "$to/docker"
        rm "$package"
    done
fi
[ -d "$to/python" ] || "${PYTHON:-python3}" -m venv "$to/python"
"$to/python/bin/pip" install -qq opentelemetry-sdk==1.46.2 opentelemetry-exporter-otlp-proto-http==1.46.1 \
    splunk-handler==3.0.0
command -v npm >/dev/null || scripts/apt_install.sh npm
npm install --silent --prefix "$to/node" --no-audit --ignore-scripts \
    @opentelemetry/sdk-logs@0.223.3 @opentelemetry/exporter-logs-otlp-http@0.223.3
if command -v micromamba >/dev/null && [ ! -x "$to/kubernetes/bin/kube-apiserver" ]; then
    micromamba create --quiet --yes --prefix "$to/kubernetes" --channel conda-forge kubernetes-server=1.34 etcd
fi
