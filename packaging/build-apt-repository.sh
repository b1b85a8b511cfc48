#!/usr/bin/env bash
# Create an apt repository from a directory of packages:
#
#   packaging/build-apt-repository.sh OUT DEBS [--key FINGERPRINT]
#
# OUT can be served by any web server. An earlier repository in it is replaced. With --key, the repository is signed with gpg
# and the public key is written to OUT/replicad.asc. apt accepts an unsigned repository only with `Trusted: yes`.
set -euo pipefail

usage() {
    echo "usage: build-apt-repository.sh OUT DEBS [--key FINGERPRINT]" >&2
    exit 2
}
[ $# -eq 2 ] || { [ $# -eq 4 ] && [ "$3" = --key ]; } || usage
out=${1:?} debs=$2 key=${4-}
if [[ -e $out/pool || -e $out/dists ]] && ! grep -qsx 'Origin: replicad' "$out/dists/stable/Release"; then
    echo "build-apt-repository: $out is not a replicad repository; choose a new directory" >&2
    exit 1
fi
tools=(apt-utils xz-utils)
[ -z "$key" ] || tools+=(gpg gpg-agent)
"$(dirname "$0")/../scripts/apt_install.sh" "${tools[@]}"
compgen -G "$debs/*.deb" >/dev/null || { echo "build-apt-repository: $debs has no .deb files" >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/pool"
cp "$debs"/*.deb "$work/pool"
cd "$work"
architectures=(amd64 arm64)
for architecture in "${architectures[@]}"; do
    index=dists/stable/main/binary-$architecture
    mkdir -p "$index"
    apt-ftparchive --arch "$architecture" packages pool >"$index/Packages"
    xz --keep "$index/Packages"
done
field=APT::FTPArchive::Release
apt-ftparchive -o $field::Origin=replicad -o $field::Label=replicad -o $field::Suite=stable -o $field::Codename=stable \
    -o $field::Architectures="${architectures[*]}" -o $field::Components=main \
    -o $field::Date="$(LC_ALL=C date --utc --rfc-email --date="@${SOURCE_DATE_EPOCH:-$(date +%s)}")" \
    release dists/stable >Release
mv Release dists/stable/Release
if [ -n "$key" ]; then
    gpg --batch --quiet --local-user "$key" --clearsign --output dists/stable/InRelease dists/stable/Release
    gpg --batch --quiet --export --armor "$key" >replicad.asc
fi
chmod -R u=rwX,go=rX "$work"
cd "$OLDPWD"
rm -rf "$out/dists/stable" "$out"/pool/*replicad*.deb "$out/replicad.asc"
mkdir -p "$out"
cp --recursive "$work"/* "$out"
