#!/usr/bin/env bash
# Print the last commit of the previous release, which the upgrade tests start from.
#
# In a shallow clone, fetch the missing history first.
set -euo pipefail
cd "$(dirname "$0")/.."

# Release 0.9.0. Change this when you start a new release.
commit=c986ccb407a38c13d8136b9de1c70f3bf97f8f8f

has_commit() { git cat-file -e "$commit^{commit}" 2>/dev/null; }

if ! has_commit && [ "$(git rev-parse --is-shallow-repository)" = true ]; then
    remote=$(git remote | sed -n 1p)
    if [ -n "$remote" ]; then
        echo "fetching the history from $remote to find the previous release" >&2
        GIT_TERMINAL_PROMPT=0 git fetch --quiet --unshallow "$remote" >&2 || true
    fi
    if ! has_commit; then
        echo "this clone is shallow and does not include the previous release; run: git fetch --unshallow" >&2
        exit 1
    fi
fi
if ! has_commit; then
    echo "the previous release, commit $commit, is not in this history" >&2
    exit 1
fi
echo "$commit"
