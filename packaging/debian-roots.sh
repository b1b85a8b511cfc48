# shellcheck shell=bash
# Create root file systems of Debian releases with mmdebstrap and keep them in build/roots. Source this file in the project
# directory.

roots=$PWD/build/roots

# A root has tens of thousands of small files: create it in memory if there is enough space. Not in the machine's own /dev/shm:
# mmdebstrap mounts that inside the root, and an interrupted run deletes its contents with the root.
mmdebstrap() {
    if [ "$(df --output=avail --block-size=1G /dev/shm | tail -n 1)" -ge 6 ] && unshare --mount true 2>/dev/null; then
        TMPDIR=/dev/shm unshare --mount sh -ec 'mount -t tmpfs tmpfs /dev/shm; exec mmdebstrap "$@"' sh "$@"
    else
        command mmdebstrap "$@"
    fi
}

debian_tools() {
    local packages=(mmdebstrap)
    [ "$(id -u)" -eq 0 ] || packages+=(uidmap) # for the user namespace
    scripts/apt_install.sh "${packages[@]}" >&2
}

# Print the Debian mirror of this machine's apt sources. Without one, mmdebstrap uses its default.
debian_mirror() {
    apt-get indextargets --format '$(ORIGIN)/$(LABEL) $(REPO_URI)' 'Created-By: Packages' 2>/dev/null |
        awk '$1 == "Debian/Debian" { print $2; exit }'
}

# keep_root FORMAT RELEASE NAME KEY MMDEBSTRAP-ARGUMENTS...: print the path of a root, a tar file or directory. It is created if
# it is missing or if KEY, which describes its contents, has changed.
keep_root() {
    local format=$1 release=$2 name=$3 key=$4 root mirror
    shift 4
    root=$roots/$name-$release-$(sha256sum <<<"$key" | cut -c 1-12)
    if [ ! -e "$root" ]; then
        debian_tools
        mkdir -p "$roots"
        rm -rf "$roots/$name-$release-"* "$roots/new-$name-$release"
        mirror=$(debian_mirror)
        echo "creating a root file system of Debian $release ($name)" >&2
        mmdebstrap --quiet --format="$format" --dpkgopt=force-unsafe-io "$@" "$release" "$roots/new-$name-$release" \
            ${mirror:+"$mirror"} >&2
        mv "$roots/new-$name-$release" "$root"
    fi
    echo "$root"
}

# Print the paragraph of debian/control that has the build dependencies.
source_paragraph() {
    sed -n '1,/^$/p'
}

# build_root RELEASE DEBIAN NAME: a root with lintian and the build dependencies of DEBIAN/control.
build_root() {
    keep_root tar "$1" "$3" "$(source_paragraph <"$2/control")" --variant=buildd --include=lintian \
        --customize-hook='mkdir -p "$1/tmp/replicad/debian"' \
        --customize-hook="sync-in $2 /tmp/replicad/debian" \
        --customize-hook='chroot "$1" apt-get build-dep --yes --quiet --no-install-recommends /tmp/replicad' \
        --customize-hook='rm -r "$1/tmp/replicad"' \
        --customize-hook='chroot "$1" useradd builder'
}

# in_root RELEASE TAR MMDEBSTRAP-HOOKS...: run the hooks in a temporary copy of a root, with /proc and /sys.
in_root() {
    local release=$1 tar=$2 without=""
    shift 2
    [ "$(id -u)" -eq 0 ] || without="--exclude='./dev/*'" # only root may create device nodes; mmdebstrap provides them
    mmdebstrap --quiet --variant=custom --format=null \
        --skip=update,setup,cleanup,output/mknod \
        --setup-hook="tar --extract --numeric-owner $without --file='$tar' --directory=\"\$1\"" "$@" "$release"
}

# host_root RELEASE: the root of a test host, like a new server with SSH and Python. To save time, the dependencies of the
# packages in build/deb are installed; `apt-get autoremove` removes them, and apt's cache has the files to install them again.
host_root() {
    local debs=("$PWD"/build/deb/*.deb) depends deb
    [ -e "${debs[0]}" ] || { echo "build/deb has no packages: run make deb" >&2; return 1; }
    depends=$(for deb in "${debs[@]}"; do dpkg-deb --field "$deb" Depends Recommends | sed 's/ ([^)]*)//g'; done)
    keep_root directory "$1" host "$depends $(declare -f host_root)" --variant=minbase \
        --include=systemd,systemd-sysv,dbus,libpam-systemd,iproute2,procps,ca-certificates,openssh-server \
        --include=python3,python3-apt,sudo,nftables,wget,curl --skip=cleanup/apt --aptopt='Acquire::Languages "none"' \
        --customize-hook='rm -rf "$1"/var/cache/apt/archives/*.deb && mkdir "$1/tmp/debs"' \
        --customize-hook="copy-in ${debs[*]} /tmp/debs" \
        --customize-hook='chroot "$1" sh -ec "apt-get install --yes --quiet /tmp/debs/*.deb
            dpkg --purge replicad replicad-cli replicad-gateway python3-replicad
            userdel replicad; userdel replicad-gateway; rm -r /tmp/debs"' \
        --customize-hook='rm -f "$1"/etc/ssh/ssh_host_* "$1/etc/hostname" "$1/etc/resolv.conf"; : >"$1/etc/machine-id"' \
        --customize-hook='mkdir -p "$1/etc/systemd/system/ssh.service.d" && printf "%s\n" "[Service]" "ExecStartPre=" \
            "ExecStartPre=/usr/bin/ssh-keygen -A" "ExecStartPre=/usr/sbin/sshd -t" \
            >"$1/etc/systemd/system/ssh.service.d/keys.conf"'
}
