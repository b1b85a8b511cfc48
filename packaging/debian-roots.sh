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
        echo "creating a root file system of Debian $release ($name), which takes about a minute" >&2
        mmdebstrap --quiet --format="$format" --dpkgopt=force-unsafe-io "$@" "$release" "$roots/new-$name-$release" \
            ${mirror:+"$mirror"} >&2
        mv "$roots/new-$name-$release" "$root"
    fi
    echo "$root"
}

# host_root RELEASE: a bare server with SSH and Python. It deliberately has no Python libraries, not even python3-apt, so
# that tests notice when a package or a role starts to need one.
host_root() {
    keep_root directory "$1" host "$(declare -f host_root)" --variant=minbase \
        --include=systemd,systemd-sysv,dbus,libpam-systemd,iproute2,procps,ca-certificates,openssh-server \
        --include=python3,sudo,wget,curl --aptopt='Acquire::Languages "none"' \
        --customize-hook='rm -f "$1"/etc/ssh/ssh_host_* "$1/etc/hostname" "$1/etc/resolv.conf"; : >"$1/etc/machine-id"' \
        --customize-hook='mkdir -p "$1/etc/systemd/system/ssh.service.d" && printf "%s\n" "[Service]" "ExecStartPre=" \
            "ExecStartPre=/usr/bin/ssh-keygen -A" "ExecStartPre=/usr/sbin/sshd -t" \
            >"$1/etc/systemd/system/ssh.service.d/keys.conf"'
}

# logging_root: current versions of the programs whose logs replicad parses, for tests/third_party/sources.
logging_root() {
    keep_root directory trixie logging "$(declare -f logging_root)" --variant=minbase \
        --include=systemd,iproute2,procps,curl,openssh-server,sudo,sudo-rs,auditd,audispd-plugins,rsyslog,nginx-light
}
