"""Provide Docker or Podman for tests, using either the local engine or Debian's in private namespaces.

The namespaces leave all loopback ports free and keep the engine's firewall rules from affecting other tests. All their
processes exit when the test finishes. packaging/container/root.sh builds the root file systems.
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
LAB_NUMBERS = {"docker": 14, "podman": 16}  # network numbers, unique among the labs on this machine

#: Make $1 the root of this mount namespace, keeping directory $2 at the same path. The engine stores its data in
#: memory. A chroot is not sufficient, because `docker exec` would end up in the namespace's root.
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

#: Wrapper script, installed on PATH, that runs a program inside the mount namespace.
_PROGRAM = """#!/bin/sh
exec nsenter --target={pid} --mount env --chdir="$PWD" {command} "$@"
"""

#: Lets Podman run without systemd and without permission to raise resource limits.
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
    """Runs shell commands with access to a container engine. The ``enter`` prefix joins the engine's namespaces."""

    directory: Path  # for files that the engine can see
    enter: Sequence[str] = ()

    def sh(self, command: str, *, cwd: Path | None = None, check: bool = True) -> str:
        """Run a shell command with replicad-cli on PATH, and return its standard output.

        Raises AssertionError, including the full output, if the command fails.
        """
        done = subprocess.run(
            [*self.enter, "bash", "-c", command],
            cwd=cwd or self.directory,
            env=programs_env(self.directory / "bin"),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=10 * RUN_S,  # long enough to build the packages for two architectures
            check=False,
        )
        assert not check or done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()


@contextmanager
def machine_with_docker(directory: Path) -> Iterator[Machine]:
    """Yield the local machine if Docker is running and Compose is installed; otherwise start a private engine."""
    here = Machine(directory)
    if here.sh("docker info >&2 && docker compose version", check=False):
        yield here
        return
    with _in_namespaces("docker", directory, {"docker": "/usr/bin/docker"}) as (made, inside):
        made.sh(f"{inside} sh -c 'dockerd --data-root /mnt/docker >{directory}/dockerd.log 2>&1 &'")
        is_up = "docker info >&2 && echo yes"  # `docker info` prints client details even if the engine is down
        eventually_true(lambda: made.sh(is_up, check=False), what=f"Docker to start, see {directory}/dockerd.log")
        made.sh(f"docker import - debian:13-slim <{_root('base')}")
        made.sh(f"docker import - debian:12-slim <{_root('build')}")
        yield made


@contextmanager
def machine_with_podman(directory: Path) -> Iterator[Machine]:
    """Yield a machine with Debian 12's Podman and podman-compose."""
    (directory / "containers.conf").write_text(_PODMAN_CONFIG)
    settings = f"PATH=/usr/sbin:/usr/bin CONTAINERS_CONF={directory}/containers.conf BUILDAH_ISOLATION=chroot"
    programs = {name: f"{settings} {name}" for name in ("podman", "podman-compose")}
    with _in_namespaces("podman", directory, programs) as (made, inside):
        # crun does not run if both cgroup v1 and v2 are mounted.
        made.sh(f"{inside} sh -ec 'umount --lazy /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup'")
        made.sh(f"{inside} sh -ec 'mount -t tmpfs tmpfs /var/lib; mount -t tmpfs tmpfs /dev/shm'")
        made.sh(f"podman import - docker.io/library/debian:13-slim <{_root('base')}")
        made.sh(f"podman import - docker.io/library/debian:12-slim <{_root('build')}")
        yield made


def _root(name: str) -> str:
    return run(str(ROOT_SH), name).stdout.strip()


@contextmanager
def _in_namespaces(engine: str, directory: Path, programs: Mapping[str, str]) -> Iterator[tuple[Machine, str]]:
    """Yield a machine in new namespaces, and the command prefix that enters the engine's root file system.

    ``programs`` maps names to put on the machine's PATH to the commands that they run inside that root.
    """
    # The namespace's init process exits on EOF from standard input, so it cannot outlive this process.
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
    """Attach the machine to the lab's bridge."""
    link = f"vb-{lab.bridge}"
    run("ip", "link", "add", link, "master", lab.bridge, "type", "veth", "peer", "name", "host0", "netns", pid)
    run("ip", "link", "set", link, "up")
    machine.sh(
        f"ip link set lo up && ip link set host0 up && ip address add {lab.subnet}.2/24 dev host0"
        f" && ip route add default via {lab.subnet}.1"
    )
