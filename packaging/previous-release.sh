#!/usr/bin/env bash
# Print the last commit of the previous release: the parent of the commit that added the current version to Debian's changelog.
# Package revisions do not count as releases.
#
# In a shallow clone, fetch the missing history first.
set -euo pipefail
cd "$(dirname "$0")/.."
log=packaging/debian/changelog

# Print the newest version in a commit's changelog, without the revision.
newest_in() {
    git show "$1:$log" | sed -n '1s/^replicad (\([^-)]*\).*/\1/p'
}

# -S finds the commits that added or removed the entry; the oldest one added it.
previous() {
    local added before
    added=$(git log --format=%H --pickaxe-regex -S"^replicad \(${newest}[-)]" -- "$log" | tail -n 1)
    before=$(git rev-parse --quiet --verify "$added^1^{commit}") || return 1
    [ "$(newest_in "$before")" != "$newest" ] && echo "$before"
}

newest=$(newest_in HEAD)
if commit=$(previous); then
    echo "$commit"
    exit
fi
if [ "$(git rev-parse --is-shallow-repository)" != true ]; then
    echo "there is no release before $newest in this history" >&2
    exit 1
fi
remote=$(git remote | sed -n 1p)
if [ -n "$remote" ]; then
    echo "fetching the history from $remote to find the release before $newest" >&2
    if GIT_TERMINAL_PROMPT=0 git fetch --quiet --unshallow "$remote" >&2 && commit=$(previous); then
        echo "$commit"
        exit
    fi
fi
echo "this clone is shallow and does not include the release before $newest; run: git fetch --unshallow" >&2
exit 1
