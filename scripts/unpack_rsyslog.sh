#!/usr/bin/env bash
# Unpack rsyslog into build/shippers for the tests. It cannot be installed, because it conflicts with syslog-ng.
set -euo pipefail
cd "$(dirname "$0")/.."

scripts/apt_install.sh libestr0 libfastjson4 liblognorm5
mkdir -p build/shippers
cd build/shippers
if [ ! -x rsyslog/usr/sbin/rsyslogd ]; then
    apt-get download -qq rsyslog || { apt-get update -qq && apt-get download -qq rsyslog; }
    dpkg-deb --extract rsyslog_*.deb rsyslog
    rm rsyslog_*.deb
fi
