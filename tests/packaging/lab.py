"""A lab of test hosts that run a real systemd, share a private network and are accessed over SSH.

Each host is a systemd-nspawn container whose root is an overlay on the base image for its Debian release. A host keeps
its state in a directory, so other processes can control it too (see labctl.py). This module requires root but no
third-party Python packages.

Docker and Podman would silently drop parts of the units' sandbox, and virtual machines need nested virtualization.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.waiting import eventually_true

BOOT_S = 60.0  # booting takes about 3 s, but two releases may boot concurrently on a small machine
RUN_S = 180.0  # command timeout; the slowest command is an apt-get install with downloads

#: With a longer name, the machine's network interface names would be truncated.
MACHINE_NAME_LENGTH = 12

#: Lab numbers for the packaging tests, by Debian release.
NETWORKS = {"bullseye": 11, "bookworm": 12, "trixie": 13}


def run(*command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    """Run a command on this machine."""
    return subprocess.run(command, capture_output=True, text=True, timeout=RUN_S, check=check)


#: Join the cgroups listed before "--", then exec the command after it. If a cgroup cannot be joined (such as a cpuset
#: with no CPUs assigned), the guest runs without it.
_ENTER = 'while [ "$1" != -- ]; do echo $$ >"$1/cgroup.procs"; shift; done; shift; exec "$@"'


def mounts() -> list[list[str]]:
    """Return the device, mount point, type and options of each local mount."""
    lines = Path("/proc/mounts").read_text().splitlines()
    return [[field.replace("\\040", " ") for field in line.split()] for line in lines]


def control_groups() -> list[Path]:
    """Return the control group of this process in each mounted hierarchy."""
    within = {
        controllers.removeprefix("name="): path.lstrip("/")
        for _, controllers, path in (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    }
    found = []
    for _, directory, kind, options, *_ in mounts():
        names = [""] if kind == "cgroup2" else [option.removeprefix("name=") for option in options.split(",")]
        inside = next((within[name] for name in names if name in within), None)
        if kind in ("cgroup", "cgroup2") and inside is not None and (Path(directory) / inside).is_dir():
            found.append(Path(directory) / inside)
    return found


def own_control_groups(machine: str) -> list[Path]:
    """Return a machine's control groups, innermost first."""
    hierarchies = (directory for _, directory, kind, *_ in mounts() if kind in ("cgroup", "cgroup2"))
    # Unlike Path.rglob, os.walk tolerates other hosts' cgroups disappearing during the walk.
    tops = [
        Path(path, machine) for each in hierarchies for path, directories, _ in os.walk(each) if machine in directories
    ]
    return [Path(path) for top in tops for path, _, _ in os.walk(top, topdown=False)]


def processes(*words: str) -> list[int]:
    """Return the PIDs of the processes whose command line contains all of ``words``."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # the process has already exited
            if set(words) <= set(path.read_text(errors="replace").split("\0")):
                found.append(int(path.parent.name))
    return found


class Failed(AssertionError):
    """A command on a host failed."""


@dataclass(slots=True)
class Host:
    """A test host."""

    name: str
    machine: str  # container name, unique across all labs
    address: str
    directory: Path
    ssh_options: list[str]
    _console: subprocess.Popen[bytes] | None = None

    @property
    def root(self) -> Path:
        return self.directory / "root"

    @property
    def upper(self) -> Path:
        """The directory with the host's changes to its base image."""
        return self.directory / "upper"

    @property
    def pids(self) -> list[int]:
        """The PIDs of the host's systemd-nspawn processes. There may be several during startup."""
        return processes("systemd-nspawn", f"--directory={self.root}")

    def ssh(self, command: str, *, check: bool = True, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell command on the host as root. Raises Failed on a nonzero exit code or a timeout."""
        try:
            done = subprocess.run(
                ["ssh", *self.ssh_options, f"root@{self.address}", command],
                input=stdin,
                capture_output=True,
                text=True,
                timeout=RUN_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise Failed(f"{self.machine}: no end within {RUN_S:g} s of: {command}") from None
        if check and done.returncode != 0:
            raise Failed(f"{self.machine}: exit code {done.returncode} of: {command}\n{done.stdout}{done.stderr}")
        return done

    def output(self, command: str) -> str:
        """Return the output of a shell command on the host."""
        return self.ssh(command).stdout.strip()

    def write(self, path: str, text: str, *, mode: int = 0o644) -> None:
        """Write a file on the host."""
        quoted = shlex.quote(path)
        self.ssh(f"mkdir -p $(dirname {quoted}) && cat >{quoted} && chmod {mode:o} {quoted}", stdin=text)

    def boot(self, bridge: str) -> None:
        """Start the host with its existing data and wait for SSH."""
        self.start(bridge)
        self.wait()

    def start(self, bridge: str) -> None:
        """Start the host without waiting for it to boot. Raises Failed if its root file system is missing."""
        if not (self.root / "etc").is_dir():
            raise Failed(
                f"{self.machine} has no root in {self.root}: it was removed, or this machine has booted since;"
                " create the lab again: molecule create"
            )
        # Each host needs separate cgroups; otherwise its systemd would kill and remove another host's.
        groups = [group / self.machine for group in control_groups()]
        for group in groups:
            group.mkdir(exist_ok=True)
        command = ["sh", "-c", _ENTER, "sh", *map(str, groups), "--"]
        command += ["systemd-nspawn", "--quiet", f"--directory={self.root}", f"--machine={self.machine}", "--boot"]
        command += ["--register=no", "--keep-unit", f"--network-bridge={bridge}", "--resolv-conf=off", "--console=pipe"]
        with (self.directory / "console.log").open("ab") as log:
            self._console = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT, start_new_session=True
            )

    def wait(self) -> None:
        """Wait until SSH is available and systemd has finished booting."""
        eventually_true(self._answers, within_s=BOOT_S, what=f"SSH of {self.machine}, see {self.directory}/console.log")
        # Retry, because is-system-running fails instead of waiting until D-Bus is up. The timeout covers services that
        # never become ready, such as a node that was removed from the cluster.
        state = f"timeout {BOOT_S:g} systemctl is-system-running --wait 2>/dev/null; true"
        try:
            eventually_true(
                lambda: self.output(state) in ("running", "degraded"),
                within_s=BOOT_S,
                what=f"{self.machine} to have booted",
            )
        except AssertionError as exc:
            jobs = self.output("systemctl list-jobs --no-legend --no-pager")
            raise Failed(f"{exc}; its systemd waits for:\n{jobs}") from exc

    def _answers(self) -> bool:
        assert self._console is not None
        assert self._console.poll() is None, f"{self.machine} did not boot: {self.directory}/console.log"
        with contextlib.suppress(OSError), socket.create_connection((self.address, 22), timeout=1) as connection:
            return connection.recv(16).startswith(b"SSH-")
        return False

    def shut_down(self) -> None:
        """Shut the host down. It stays off until it is started again."""
        self.ssh("systemctl poweroff", check=False)  # the connection may close before the command returns
        eventually_true(lambda: not self.pids, within_s=BOOT_S, what=f"{self.machine} to shut down")
        self.die()

    def die(self) -> None:
        """Simulate a power failure by killing the host's PID 1. Killing nspawn would leave the guest running."""
        run("ssh", *self.ssh_options, "-O", "exit", f"root@{self.address}", check=False)
        eventually_true(self._is_dead, within_s=BOOT_S, what=f"end of {self.machine}")
        if self._console is not None:
            self._console.wait(timeout=BOOT_S)
            self._console = None
        for path in own_control_groups(self.machine):
            with contextlib.suppress(OSError):  # some of the cgroup's processes may still be exiting
                path.rmdir()
        run("ip", "link", "delete", f"vb-{self.machine}", check=False)  # a leftover interface would block the next boot

    def _is_dead(self) -> bool:
        """Return whether the host is off; if not, kill its PID 1."""
        pids = self.pids
        for pid in pids:
            with contextlib.suppress(OSError):  # the process has already exited
                for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                    os.kill(int(child), signal.SIGKILL)
        return not pids


@dataclass(slots=True)
class Lab:
    """A group of hosts that share a network bridge."""

    number: int  # unique on this machine; used as the third octet of the hosts' addresses
    directory: Path
    hosts: dict[str, Host] = field(default_factory=dict)

    @property
    def bridge(self) -> str:
        return f"rl{self.number}"

    @property
    def subnet(self) -> str:
        return f"198.18.{self.number}"  # from RFC 2544's block for test networks

    def add(self, name: str, address: str = "") -> Host:
        """Register a host's name and address without creating the host."""
        machine = f"{self.bridge}-{name}"
        if len(machine) > MACHINE_NAME_LENGTH:
            raise ValueError(f"{name}: a host's name may have {MACHINE_NAME_LENGTH - len(self.bridge) - 1} characters")
        address = address or f"{self.subnet}.{len(self.hosts) + 11}"
        self.hosts[name] = Host(name, machine, address, self.directory / name, ssh_options(self.directory / "id"))
        return self.hosts[name]

    def lay_out(self, host: Host, base: Path, *, on: Host | None = None) -> Host:
        """Create the host's root file system, optionally as a copy of the stopped host ``on``."""
        for part in ("upper", "work", "root"):
            (host.directory / part).mkdir(parents=True)
        lower = f"{on.upper}:{base}" if on else str(base)
        # "volatile" skips syncs to disk, which is safe because the kernel outlives every host.
        options = f"volatile,lowerdir={lower},upperdir={host.upper},workdir={host.directory / 'work'}"
        run("mount", "-t", "overlay", "overlay", "-o", options, str(host.root))
        self._make_its_own(host)
        return host

    def _make_its_own(self, host: Host) -> None:
        etc = host.root / "etc"
        for key in etc.glob("ssh/ssh_host_*"):
            key.unlink()
        (etc / "machine-id").write_text("")
        (etc / "hostname").write_text(f"{host.name}\n")
        names = "".join(f"{each.address} {each.name}\n" for each in self.hosts.values())
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        (etc / "resolv.conf").write_text(Path("/etc/resolv.conf").read_text())
        network = f"[Match]\nName=host0\n[Network]\nAddress={host.address}/24\nGateway={self.subnet}.1\n"
        (etc / "systemd/network").mkdir(parents=True, exist_ok=True)
        (etc / "systemd/network/10-host0.network").write_text(network + "LinkLocalAddressing=no\n")
        wanted = etc / "systemd/system/multi-user.target.wants/systemd-networkd.service"
        if not wanted.is_symlink():
            wanted.symlink_to("/lib/systemd/system/systemd-networkd.service")
        shells = host.root / "root/.ssh"
        shells.mkdir(mode=0o700, exist_ok=True)
        shutil.copyfile(self.directory / "id.pub", shells / "authorized_keys")
        (shells / "authorized_keys").chmod(0o600)

    def make_key(self) -> None:
        """Create the SSH key for all hosts."""
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(self.directory / "id"))

    @property
    def _net(self) -> str:
        return f"{self.subnet}.0/24"

    @property
    def _nat(self) -> Sequence[str]:
        return ("POSTROUTING", "-s", self._net, "!", "-o", self.bridge, "-j", "MASQUERADE")

    def connect(self) -> None:
        """Create the bridge, with internet access for apt."""
        self.disconnect()  # clean up after a killed run
        run("ip", "link", "add", self.bridge, "type", "bridge")
        run("ip", "address", "replace", f"{self.subnet}.1/24", "dev", self.bridge)
        run("ip", "link", "set", self.bridge, "up")
        run("ip", "route", "replace", "unreachable", self._net, "metric", "9999")
        # Forwarding stays enabled after teardown, because another lab may still need it.
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        run("iptables", "--wait", "-t", "nat", "-A", *self._nat)

    def disconnect(self) -> None:
        """Remove the bridge."""
        while run("iptables", "--wait", "-t", "nat", "-D", *self._nat, check=False).returncode == 0:
            pass
        run("ip", "link", "delete", self.bridge, check=False)
        run("ip", "route", "delete", "unreachable", self._net, "metric", "9999", check=False)

    def remove(self) -> None:
        """Stop and remove all hosts, skipping anything that no longer exists."""
        for host in self.hosts.values():
            host.die()
        for _, mounted, *_ in reversed(mounts()):
            if Path(mounted).is_relative_to(self.directory):
                run("umount", mounted)
        self.disconnect()
        if self.directory.exists():
            shutil.rmtree(self.directory)


def ssh_options(key: Path) -> list[str]:
    """Return SSH options that share one connection per host."""
    options = {
        "BatchMode": "yes",
        "StrictHostKeyChecking": "no",
        "UserKnownHostsFile": "/dev/null",
        "LogLevel": "ERROR",
        "ControlMaster": "auto",
        "ControlPath": f'"{key.parent}/ssh-%h"',  # the path may contain spaces
        "ControlPersist": "60",
    }
    return ["-i", str(key), *(word for name, value in options.items() for word in ("-o", f"{name}={value}"))]


@dataclass(slots=True)
class ReleaseLab(Lab):
    """A lab whose hosts all run one release."""

    base: Path = Path()

    def boot(self, name: str, *, on: Host | None = None) -> Host:
        """Create a host and start it."""
        host = self.lay_out(self.add(name), self.base, on=on)
        host.boot(self.bridge)
        return host


@contextmanager
def running_lab(release: str, directory: Path, base: Path) -> Iterator[ReleaseLab]:
    """Create a lab whose hosts use ``base`` as their image, and remove it on exit."""
    assert os.geteuid() == 0, "test hosts are machines of systemd-nspawn, which only root may start"
    lab = ReleaseLab(NETWORKS[release], directory, base=base)
    lab.make_key()
    try:
        lab.connect()
        yield lab
    finally:
        lab.remove()


def properties(host: Host, unit: str) -> Mapping[str, str]:
    """Return a unit's properties from systemctl show."""
    lines = host.output(f"systemctl show {unit}").splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line)
