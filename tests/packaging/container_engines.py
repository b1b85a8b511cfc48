"""A machine with Docker or Podman: this one, or Debian's engine in namespaces of its own.

In the namespaces all ports of loopback addresses are free, and no firewall rule of the engine reaches the other tests.
All processes in them end with the test. packaging/container/root.sh creates the root file systems.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.packaging.lab import RUN_S, Lab, run
from tests.support.programs import programs_env
from tests.support.waiting import eventually_true

ROOT_SH = Path(__file__).parents[2] / "packaging/container/root.sh"
LAB_NUMBERS = {"docker": 14, "podman": 16}  # of the networks, among those of all labs on this machine

#: Make $1 the root of this mount namespace, with the directory $2 at its usual path. The engine's data are in memory.
#: A chroot would not do: `docker exec` then gets the root of the namespace.
_ENTER_ROOT = """
set -e
mount --make-rprivate /
mount --bind "$1" "$1"
for each in sys dev; do mount --rbind /$each "$1/$each"; done
mount -t proc proc "$1/proc"
for each in run tmp mnt; do mount -t tmpfs tmpfs "$1/$each"; done
mkdir -p "$1$2" "$1/mnt/old"
mount --bind "$2" "$1$2"
cat /etc/resolv.conf >"$1/run/resolv.conf"
touch "$1/etc/resolv.conf"
mount --bind "$1/run/resolv.conf" "$1/etc/resolv.conf"
cd "$1"
pivot_root . mnt/old
umount --lazy /mnt/old
echo ready
exec cat
"""

#: In a directory of PATH, so that shell commands find it.
_PROGRAM = """#!/bin/sh
exec nsenter --target={pid} --mount env --chdir="$PWD" {command} "$@"
"""

#: Podman without systemd, and without the right to raise limits.
_PODMAN_CONFIG = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
cgroups = "disabled"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
"""


@dataclass(frozen=True, slots=True)
class Machine:
    """Runs shell commands beside a container engine. ``enter`` is the command that enters its namespaces."""

    directory: Path  # for files that the engine can see
    enter: Sequence[str] = ()

    def sh(self, command: str, *, cwd: Path | None = None, check: bool = True) -> str:
        """Return the output of a shell command. Raises AssertionError with all output if it fails.

        It finds replicad-cli, as on a host that has replicad.
        """
        done = subprocess.run(
            [*self.enter, "bash", "-c", command],
            cwd=cwd or self.directory,
            env=programs_env(self.directory / "bin"),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=10 * RUN_S,  # a build of the packages for two architectures takes longest
            check=False,
        )
        assert not check or done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()


@contextmanager
def machine_with_docker(directory: Path) -> Iterator[Machine]:
    """Return this machine if it has a running engine and Docker Compose, else one with an engine of its own."""
    here = Machine(directory)
    if here.sh("docker info >&2 && docker compose version", check=False):
        yield here
        return
    with _in_namespaces("docker", directory, {"docker": "/usr/bin/docker"}) as (made, inside):
        made.sh(f"{inside} sh -c 'dockerd --data-root /mnt/docker >{directory}/dockerd.log 2>&1 &'")
        is_up = "docker info >&2 && echo yes"  # it prints the client's part even without an engine
        eventually_true(lambda: made.sh(is_up, check=False), what=f"Docker to start, see {directory}/dockerd.log")
        made.sh(f"docker import - debian:13-slim <{_root('base')}")
        made.sh(f"docker import - debian:12-slim <{_root('build')}")
        yield made


@contextmanager
def machine_with_podman(directory: Path) -> Iterator[Machine]:
    """Return a machine with Debian 12's Podman and podman-compose."""
    (directory / "containers.conf").write_text(_PODMAN_CONFIG)
    settings = f"PATH=/usr/sbin:/usr/bin CONTAINERS_CONF={directory}/containers.conf BUILDAH_ISOLATION=chroot"
    programs = {name: f"{settings} {name}" for name in ("podman", "podman-compose")}
    with _in_namespaces("podman", directory, programs) as (made, inside):
        # crun refuses a machine that has both versions of control groups.
        made.sh(f"{inside} sh -ec 'umount --lazy /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup'")
        made.sh(f"{inside} sh -ec 'mount -t tmpfs tmpfs /var/lib; mount -t tmpfs tmpfs /dev/shm'")
        made.sh(f"podman import - docker.io/library/debian:13-slim <{_root('base')}")
        made.sh(f"podman import - docker.io/library/debian:12-slim <{_root('build')}")
        yield made


def _root(name: str) -> str:
    return run(str(ROOT_SH), name).stdout.strip()


@contextmanager
def _in_namespaces(engine: str, directory: Path, programs: Mapping[str, str]) -> Iterator[tuple[Machine, str]]:
    """Return a machine with the engine's root file system, and the command that enters that.

    ``programs`` maps the names that the machine's shell finds to commands in the root.
    """
    # The first process of the namespaces ends with this one, because it then reads the end of its input.
    command = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child"]
    command += ["sh", "-c", _ENTER_ROOT, "sh", _root(engine), str(directory)]
    lab = Lab(LAB_NUMBERS[engine], directory)
    lab.connect()
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as namespaces:
        try:
            assert namespaces.stdout is not None
            assert namespaces.stdout.readline() == b"ready\n"
            [pid] = Path(f"/proc/{namespaces.pid}/task/{namespaces.pid}/children").read_text().split()
            made = Machine(directory, ("nsenter", f"--target={pid}", "--net", "--pid", "--"))
            _connect(made, lab, pid)
            for name, inner in programs.items():
                (directory / "bin" / name).write_text(_PROGRAM.format(pid=pid, command=inner))
                (directory / "bin" / name).chmod(0o755)
            yield made, f"nsenter --target={pid} --mount"
        finally:
            namespaces.kill()
            lab.disconnect()


def _connect(machine: Machine, lab: Lab, pid: str) -> None:
    """Connect the machine's network with the lab's."""
    link = f"vb-{lab.bridge}"
    run("ip", "link", "add", link, "master", lab.bridge, "type", "veth", "peer", "name", "host0", "netns", pid)
    run("ip", "link", "set", link, "up")
    machine.sh(
        f"ip link set lo up && ip link set host0 up && ip address add {lab.subnet}.2/24 dev host0"
        f" && ip route add default via {lab.subnet}.1"
    )
