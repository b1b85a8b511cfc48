#!/usr/bin/env bash
# Install missing Debian packages: apt_install.sh PACKAGE...
#
# When not run as root, print the required command and exit with status 1.
set -euo pipefail
exec 9<"$0"
flock 9 # serialize runs, because apt does not wait for its own locks

missing=()
for package in "$@"; do
    state=$(dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null || true)
    [ "$state" = installed ] || missing+=("$package")
done
[ ${#missing[@]} -gt 0 ] || exit 0

if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
    echo "missing packages; run: sudo apt install ${missing[*]}" >&2
    exit 1
fi
echo "installing with apt-get: ${missing[*]}" >&2
export DEBIAN_FRONTEND=noninteractive
log=$(mktemp)
trap 'rm -f "$log"' EXIT
install() { apt-get install --yes --quiet --no-install-recommends "${missing[@]}"; }
# On failure, update the package lists and retry, because they may be missing or outdated.
if ! install >"$log" 2>&1 && ! { apt-get update --quiet && install; } >>"$log" 2>&1; then
    cat "$log" >&2
    exit 1
fi
