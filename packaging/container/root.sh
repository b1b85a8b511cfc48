#!/usr/bin/env bash
# Create a root file system if it is missing, and print its path: root.sh base|build|docker|podman
#
# base    a tar file with the contents of the image debian:13-slim, for machines that cannot pull it
# build   the same for debian:12-slim, for tests; it also trusts this machine's CAs, which a proxy may need
# docker  a directory with Debian 13's Docker, for tests on machines without it
# podman  a directory with Debian 12's Podman, the oldest that is supported, for tests
set -euo pipefail
cd "$(dirname "$0")/../.."
. packaging/debian-roots.sh

case $1 in
    # The excluded files are those that the official image excludes. The date makes builds of the image equal.
    base)
        export SOURCE_DATE_EPOCH=0
        keep_root tar trixie slim "$(cat "$0")" --variant=minbase \
            --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
            --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
            --customize-hook='rm "$1/etc/hostname" "$1/etc/resolv.conf"'
        ;;
    build)
        keep_root tar bookworm slim "$(cat "$0")" --variant=minbase \
            --customize-hook='install -D -m 644 /etc/ssl/certs/ca-certificates.crt "$1/usr/local/share/ca-certificates/host.crt"'
        ;;
    docker)
        tar=$(packaging/container/root.sh base)
        keep_root directory trixie docker "$(cat "$0")" --variant=custom \
            --setup-hook="tar --extract --numeric-owner --file='$tar' --directory=\"\$1\"" \
            --customize-hook='chroot "$1" apt-get update --quiet' \
            --customize-hook='chroot "$1" apt-get install --yes --quiet --no-install-recommends \
                docker.io docker-cli docker-compose docker-buildx ca-certificates iptables'
        ;;
    podman)
        keep_root directory bookworm podman "$(cat "$0")" --variant=minbase \
            --include=podman,podman-compose,catatonit,netavark,aardvark-dns,ca-certificates,iptables
        ;;
esac
