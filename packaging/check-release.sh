#!/usr/bin/env bash
# Check that HEAD is a release: it is tagged, the working tree is clean, and all version numbers agree.
#
# Prints the tag without the "v", such as 1.2.0 for the first package revision or 1.2.0-2 for the second. All errors are
# reported together.
set -euo pipefail
cd "$(dirname "$0")/.."
errors=()

version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' replicad/__init__.py)
debian=$(sed -n '1s/^replicad (\(.*\)) .*/\1/p' packaging/debian/changelog)
[ "${debian%-*}" = "$version" ] ||
    errors+=("packaging/debian/changelog begins with version $debian, but replicad/__init__.py has $version; add an entry")
heading=$(grep --max-count=1 '^## \[' CHANGELOG.md)
[[ $heading =~ ^"## [$version] - "[0-9]{4}-[0-9]{2}-[0-9]{2}$ ]] ||
    errors+=("CHANGELOG.md begins with \"$heading\"; change it to \"## [$version] - $(date +%F)\"")
[ -z "$(git status --porcelain)" ] ||
    errors+=("there are uncommitted changes; commit or remove them: git status")
tag=$version
[[ $debian != "$version"-* ]] || tag=${debian%-1}
git tag --points-at HEAD | grep --quiet --line-regexp --fixed-strings "v$tag" ||
    errors+=("the last commit has no tag v$tag; after all other changes, run: git tag -s v$tag")

if [ ${#errors[@]} -gt 0 ]; then
    printf 'not a release: %s\n' "${errors[@]}" >&2
    exit 1
fi
echo "$tag"
