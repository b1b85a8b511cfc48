#!/usr/bin/env bash
# Build all release artifacts from HEAD into dist/:
#
#   apt/                                                          apt repository with the Debian packages
#   replicad-VERSION-py3-none-any.whl, replicad-VERSION.tar.gz    Python packages
#   replicad-VERSION-image.tar.gz, replicad-archive-VERSION-...   container images
#   replicad-cluster-VERSION.tar.gz                               Ansible collection
#   verify.html                                                   checks a receipt in a browser
#   FILE.cdx.json                                                 software bill of materials of FILE (CycloneDX)
#   SHA256SUMS                                                    checksums of all files
#
# Requires root, and the tools from requirements/release.txt on PATH. Set KEY to an OpenPGP key to sign the repository
# and the checksums. The build is reproducible, except for the signatures.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' replicad/__init__.py)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
dist=$work/dist wheel=replicad-$version-py3-none-any.whl image=replicad-$version-image.tar.gz
mkdir "$work/source" "$dist"
git archive HEAD | tar --extract --directory "$work/source"

(cd "$work/source" && hatchling build --directory "$dist")
# Run build-deb.sh from the exported tree to exclude uncommitted changes. It reuses packages that are up to date.
mkdir -p build/deb
ln -s "$PWD/build" "$work/source/build"
"$work/source/packaging/build-deb.sh" amd64 arm64
packaging/build-apt-repository.sh "$dist/apt" build/deb ${KEY:+--key "$KEY"}
for deb in build/deb/replicad-{runtime,archive}_*.deb; do
    dpkg-deb --fsys-tarfile "$deb" | tar --extract --to-stdout --wildcards './usr/share/*/sbom.cdx.json' >"$dist/${deb##*/}.cdx.json"
done
packaging/build-collection.sh "$dist"
packaging/container/build.sh build/deb "$dist/$image" "$dist/replicad-archive-$version-image.tar.gz"

# The wheel's SBOM lists its dependencies, including the gateway extra, at the versions that the tests use.
python3 -m venv --without-pip "$work/venv"
python3 -m pip --python "$work/venv/bin/python" install --quiet --constraint requirements/dev.txt "$dist/${wheel}[gateway]"
sed -i "s/^dynamic = .*/version = \"$version\"/" "$work/source/pyproject.toml"
cyclonedx-py environment --output-reproducible --pyproject "$work/source/pyproject.toml" \
    --output-file "$dist/$wheel.cdx.json" "$work/venv/bin/python"

# Use the installed wheel: -I keeps Python from importing from the working directory.
"$work/venv/bin/python" -I -m replicad.gateway.verifier >"$dist/verify.html"

# The image's SBOM lists its Debian packages. The contents of replicad-runtime are covered by its own SBOM, above.
mkdir "$work/image"
tar --extract --file "$dist/$image" --directory "$work/image"
layer=$(jq --raw-output '.[0].Layers[0]' "$work/image/manifest.json") # this layer contains all files
debsbom generate --sbom-type cdx --root "$work/image/$layer" --distro-name replicad --distro-version "$version" \
    --timestamp "$(date --utc --iso-8601=seconds --date="@$SOURCE_DATE_EPOCH")" \
    --cdx-serialnumber "$(python3 -c 'import sys, uuid; print(uuid.uuid5(uuid.NAMESPACE_OID, sys.argv[1]))' "$(git rev-parse HEAD)")" \
    --out - >"$dist/$image.cdx.json"

cd "$dist"
# shellcheck disable=SC2094 # find skips the output file
find . -type f ! -name InRelease ! -name SHA256SUMS -printf '%P\0' | sort --zero-terminated | xargs --null sha256sum >SHA256SUMS
[ -z "${KEY-}" ] || gpg --batch --quiet --local-user "$KEY" --armor --detach-sign SHA256SUMS
cd "$OLDPWD"
rm -rf dist
cp --recursive "$dist" dist
echo "built: dist"
(cd dist && find . -type f -printf '  %10s %P\n' | sort --key=2)
