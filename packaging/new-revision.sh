#!/usr/bin/env bash
# Add a Debian changelog entry that bumps the package revision, for example from 0.6.0-1 to 0.6.0-2: new-revision.sh
# TEXT
set -euo pipefail
text=${1:?usage: new-revision.sh TEXT}
cd "$(dirname "$0")/debian"

current=$(sed -n '1s/^replicad (\(.*\)) .*/\1/p' changelog)
[[ $current =~ ^(.*[^0-9])([0-9]+)$ ]] || {
    echo "new-revision: version $current does not end in a number; add an entry to $PWD/changelog by hand" >&2
    exit 1
}
next=${BASH_REMATCH[1]}$((10#${BASH_REMATCH[2]} + 1))
cat - changelog >changelog.new <<TEXT
replicad ($next) unstable; urgency=medium

  * $text

 -- $(sed -n 's/^Maintainer: //p' control)  $(LC_ALL=C date -u '+%a, %d %b %Y %T +0000')

TEXT
mv changelog.new changelog
echo "the Debian packages now have version $next"
