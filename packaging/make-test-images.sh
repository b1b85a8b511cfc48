#!/usr/bin/env bash
# Create the images of the test hosts if they are missing or outdated: make-test-images.sh RELEASE...
#
# Prints the directory of each image.
set -euo pipefail
cd "$(dirname "$0")/.."
. packaging/debian-roots.sh
debian_tools
scripts/apt_install.sh systemd-container iptables iproute2 openssh-client procps gpg gpg-agent curl >&2

jobs=()
for release; do
    host_root "$release" &
    jobs+=($!)
done
for job in "${jobs[@]}"; do
    wait "$job"
done
