"""Simulate hosts with network namespaces that are connected by a bridge."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from contextlib import suppress
from types import TracebackType
from typing import Literal, Self

from tests.faults.cable import Cable

Direction = Literal["in", "out"]
_CHAINS = {"in": ("INPUT", "-s"), "out": ("OUTPUT", "-d")}


def run(*command: str) -> str:
    """Run a command, shielded from Ctrl-C, and return its output. Raises CalledProcessError."""
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True, process_group=0).stdout


def _shaping(device: str, kbit: int) -> list[str]:
    return [
        "tc",
        "qdisc",
        "add",
        "dev",
        device,
        "root",
        "tbf",
        "rate",
        f"{kbit}kbit",
        "burst",
        "16kb",
        "latency",
        "400ms",
    ]


class Network:
    """One network namespace per host, joined by a bridge. Clients connect from ``client_ip``, the bridge address."""

    def __init__(self, names: Sequence[str], *, number: int) -> None:
        """``number`` (0 to 255) must be unique among the networks that exist at the same time."""
        self._bridge, self._prefix = f"rfault{number}", f"10.87.{number}"
        self.client_ip = f"{self._prefix}.254"
        self.ip = {name: f"{self._prefix}.{index}" for index, name in enumerate(names, start=1)}
        self._namespace = {name: f"rfault{number}-{name}" for name in names}
        self._cable = {name: f"rf{number}-{index}" for index, name in enumerate(names, start=1)}
        self._long: dict[str, Cable] = {}

    def __enter__(self) -> Self:
        self._remove()  # clean up after a killed run
        run("ip", "link", "add", self._bridge, "type", "bridge")
        run("ip", "addr", "add", f"{self.client_ip}/24", "dev", self._bridge)
        run("ip", "link", "set", self._bridge, "up")
        for name, namespace in self._namespace.items():
            run("ip", "netns", "add", namespace)
            run("ip", "link", "add", self._cable[name], "type", "veth", "peer", "name", "eth0", "netns", namespace)
            run("ip", "link", "set", self._cable[name], "master", self._bridge, "up")
            run("ip", "-n", namespace, "addr", "add", f"{self.ip[name]}/24", "dev", "eth0")
            for link in ("lo", "eth0"):
                run("ip", "-n", namespace, "link", "set", link, "up")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._remove()

    def _remove(self) -> None:
        for name in list(self._long):
            self._shorten(name)
        for cable in self._cable.values():
            for end in (f"{cable}a", cable):  # deleting the namespace would remove these only asynchronously
                with suppress(subprocess.CalledProcessError):
                    run("ip", "link", "del", end)
        for namespace in self._namespace.values():
            with suppress(subprocess.CalledProcessError):
                run("ip", "netns", "del", namespace)
        with suppress(subprocess.CalledProcessError):
            run("ip", "link", "del", self._bridge)

    def command(self, name: str, *command: str) -> list[str]:
        """Wrap ``command`` so that it runs on the named host. The wrapper calls exec, so the PID is preserved."""
        return ["ip", "netns", "exec", self._namespace[name], *command]

    def pull(self, name: str, *, back: bool = False) -> None:
        """Disconnect the host, or reconnect it if ``back`` is set."""
        run("ip", "link", "set", self._cable[name], "up" if back else "down")

    def drop(self, name: str, ip: str, *directions: Direction) -> None:
        """Drop all packets between the host and ``ip`` in the specified directions."""
        for direction in directions:
            chain, option = _CHAINS[direction]
            run(*self.command(name, "iptables", "-A", chain, option, ip, "-j", "DROP"))

    def close_ports(self, name: str, ports: Sequence[int], caller: str = "", *, only_new: bool = False) -> None:
        """Block incoming packets to ``ports``, from ``caller`` or all hosts. Outgoing connections still work."""
        match = [*(("-s", self.ip[caller]) if caller else ()), "-p", "tcp", *(("--syn",) if only_new else ())]
        for port in ports:
            run(*self.command(name, "iptables", "-A", "INPUT", *match, "--dport", str(port), "-j", "DROP"))

    def drop_large(self, source: str, target: str) -> None:
        """Drop full-size packets from ``source`` to ``target``, simulating an MTU mismatch."""
        large = ("-m", "length", "--length", "1450:65535")
        run(*self.command(target, "iptables", "-A", "INPUT", "-s", self.ip[source], *large, "-j", "DROP"))

    def lose(self, name: str, share: float) -> None:
        """Drop each of the host's incoming packets with probability ``share``."""
        lost = ("-m", "statistic", "--mode", "random", "--probability", f"{share}")
        run(*self.command(name, "iptables", "-A", "INPUT", *lost, "-j", "DROP"))

    def slow_down(self, name: str, kbit: int) -> None:
        """Limit the rate at which the host sends."""
        run(*self.command(name, *_shaping("eth0", kbit)))

    def receive_slowly(self, name: str, kbit: int) -> None:
        """Limit the rate at which the host receives."""
        run(*_shaping(self._cable[name], kbit))

    def lengthen(self, name: str, *, delay_s: float, jitter_s: float, twice: float) -> None:
        """Route the host's traffic through a :class:`Cable` that delays, reorders and duplicates it."""
        cable = self._cable[name]
        ends = (f"{cable}a", f"{cable}b")
        run("ip", "link", "add", ends[0], "type", "veth", "peer", "name", ends[1])
        run("ip", "link", "set", ends[1], "master", self._bridge, "up")
        for each in (ends[0], cable):  # once off the bridge, these are local interfaces and must not reply to ARP
            run("ip", "link", "set", each, "nomaster", "arp", "off", "up")
        self._long[name] = Cable((cable, ends[0]), delay_s=delay_s, jitter_s=jitter_s, twice=twice)

    def _shorten(self, name: str) -> None:
        cable = self._cable[name]
        self._long.pop(name).close()
        run("ip", "link", "del", f"{cable}a")
        run("ip", "link", "set", cable, "master", self._bridge, "arp", "on", "up")

    def heal(self) -> None:
        """Remove all network faults."""
        for name in list(self._long):
            self._shorten(name)
        for name in self._namespace:
            self.pull(name, back=True)
            run(*self.command(name, "iptables", "-F"))
            with suppress(subprocess.CalledProcessError):
                run(*self.command(name, "tc", "qdisc", "del", "dev", "eth0", "root"))
            with suppress(subprocess.CalledProcessError):
                run("tc", "qdisc", "del", "dev", self._cable[name], "root")
