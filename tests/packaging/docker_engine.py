"""A machine with Docker: this one, or Debian 13's engine in namespaces of its own.

In the namespaces all ports of loopback addresses are free, and no firewall rule of Docker reaches the other tests. All
processes in them end with the test. packaging/container/root.sh creates the root file systems.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.packaging.lab import RUN_S, Lab, run
from tests.support.programs import programs_env
from tests.support.waiting import eventually_true

ROOT_SH = Path(__file__).parents[2] / "packaging/container/root.sh"
LAB_NUMBER = 14  # of the network, among those of all labs on this machine

#: Make $1 the root of this mount namespace, with the directory $2 at its usual path. Docker's data are in memory.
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
_DOCKER = """#!/bin/sh
exec nsenter --target={pid} --mount env --chdir="$PWD" /usr/bin/docker "$@"
"""


@dataclass(frozen=True, slots=True)
class Machine:
    """Runs shell commands beside a Docker engine. ``enter`` is the command that enters its namespaces."""

    directory: Path  # for files that Docker can see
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
            timeout=2 * RUN_S,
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
    base, engine = (run(str(ROOT_SH), name).stdout.strip() for name in ("base", "engine"))
    lab = Lab(LAB_NUMBER, directory)
    lab.connect()
    # The first process of the namespaces ends with this one, because it then reads the end of its input.
    command = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child"]
    command += ["sh", "-c", _ENTER_ROOT, "sh", engine, str(directory)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as namespaces:
        try:
            assert namespaces.stdout is not None
            assert namespaces.stdout.readline() == b"ready\n"
            [pid] = Path(f"/proc/{namespaces.pid}/task/{namespaces.pid}/children").read_text().split()
            made = Machine(directory, ("nsenter", f"--target={pid}", "--net", "--pid", "--"))
            _connect(made, lab, pid)
            (directory / "bin/docker").write_text(_DOCKER.format(pid=pid))
            (directory / "bin/docker").chmod(0o755)
            daemon = f"dockerd --data-root /mnt/docker >{directory}/dockerd.log 2>&1 &"
            made.sh(f"nsenter --target={pid} --mount sh -c '{daemon}'")
            is_up = "docker info >&2 && echo yes"  # it prints the client's part even without an engine
            eventually_true(lambda: made.sh(is_up, check=False), what=f"Docker to start, see {directory}/dockerd.log")
            made.sh(f"docker import - debian:13-slim <{base}")
            yield made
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
