"""Check this host: name resolution, the node's ports, the synchronization of the clock, the systemd unit."""

from __future__ import annotations

import asyncio
import ctypes
import errno
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path

from replicad.address import is_loopback, split_address
from replicad.admin.doctor.files import Site
from replicad.admin.doctor.finding import Finding, failed, from_error, ok, skipped, warning
from replicad.config.model import Config
from replicad.core.health import SYNCHRONIZE
from replicad.errors import DataDirectoryError, DirectoryInUseError
from replicad.net.dial import resolve, unresolved
from replicad.storage.lock import DirectoryLock

SERVICE_TIMEOUT_S = 30.0  # the minimum: two programs start, one after the other
UNSYNCHRONIZED_US = 16_000_000  # the kernel's maximum error without synchronization; timedatectl(1) uses it too

_TIMEX = struct.Struct("@Illl")  # the first fields of struct timex: modes, offset, freq, maxerror
_TIMEX_BYTES = 256  # more than the whole struct

#: By address of the config: IP:PORT for each of its IP addresses, or why there is none.
Targets = Mapping[str, list[str] | ConnectionError]


def host_and_port(address: str) -> tuple[str, int]:
    """Return the parts of a valid HOST:PORT."""
    return split_address(address) or (address, 0)


def listen_addresses(config: Config) -> dict[str, str]:
    """Return the addresses that the node listens on, by config key."""
    mutual = {"tls.mutual_listen": config.tls.mutual_listen} if config.tls else {}
    metrics = {"metrics.listen": config.metrics.listen} if config.metrics else {}
    return {"listen": config.listen, **mutual, **metrics}


async def resolve_all(config: Config, *, timeout_s: float) -> Targets:
    """Resolve all addresses in the config."""

    async def one(address: str) -> list[str] | ConnectionError:
        try:
            return await asyncio.wait_for(resolve(address), timeout_s)
        except TimeoutError:
            return ConnectionError(unresolved(address, "no answer"))
        except ConnectionError as exc:
            return exc

    of_nodes = [address for node in config.nodes for address in (node.address, node.mutual_address) if address]
    addresses = [*listen_addresses(config).values(), *of_nodes]
    return dict(zip(addresses, await asyncio.gather(*map(one, addresses)), strict=True))


def check_names(targets: Targets) -> list[Finding]:
    """Return a failure for each host name that does not resolve."""
    errors = dict.fromkeys(str(each) for each in targets.values() if isinstance(each, ConnectionError))
    return [from_error("names", error) for error in errors] or [ok("names", "all addresses in the config resolve")]


def check_ports(config: Config, targets: Targets) -> tuple[bool | None, list[Finding]]:
    """Return whether the node runs, None if this user cannot know it, and a finding for each of its ports."""
    addresses = listen_addresses(config)
    errors = {key: _bind_errors(targets[address]) for key, address in addresses.items()}
    # The lock is tried only if a port is taken. Otherwise it could refuse a daemon that is just starting.
    runs = _is_locked(Path(config.data_dir)) if any(errno.EADDRINUSE in each for each in errors.values()) else False
    is_multi_host = not all(_is_loopback(targets[node.address]) for node in config.nodes)
    findings = []
    for key, address in addresses.items():
        finding = _port(key, address, errors[key], runs=runs)
        if is_multi_host and key != "metrics.listen" and errors[key] and _is_loopback(targets[address]):
            remedy = f"set `{key}` to 0.0.0.0:{host_and_port(address)[1]}, unless a proxy forwards the port"
            finding = warning("listen", f"{address} ({key}) is a loopback address: no other host reaches it", remedy)
        findings.append(finding)
    return runs, findings


def _is_loopback(targets: list[str] | ConnectionError) -> bool:
    return isinstance(targets, ConnectionError) or all(is_loopback(host_and_port(each)[0]) for each in targets)


def _bind_errors(targets: list[str] | ConnectionError) -> set[int]:
    """Return the errno of a bind to each target, 0 for success. The socket never listens, so it blocks no server."""
    errors = set()
    for host, port in map(host_and_port, [] if isinstance(targets, ConnectionError) else targets):
        try:
            [(family, kind, _, _, address), *_] = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            with socket.socket(family, kind) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(address)
            errors.add(0)
        except OSError as exc:
            errors.add(exc.errno or errno.EINVAL)
    return errors


def _is_locked(data_dir: Path) -> bool | None:
    try:
        with closing(DirectoryLock(data_dir, shared=True)):
            return False
    except DirectoryInUseError:
        return True
    except DataDirectoryError:
        return None


def _port(key: str, address: str, errors: set[int], *, runs: bool | None) -> Finding:
    what, port = f"{address} ({key})", host_and_port(address)[1]
    if not errors or errno.EACCES in errors:
        return skipped("listen", f"{what}: {'only root may use the port' if errors else 'the name does not resolve'}")
    if errno.EADDRINUSE in errors:
        if runs is False:
            remedy = f"find it: ss -ltnp 'sport = :{port}'; stop it, or change `{key}`"
            return failed("listen", f"another program uses {what}", remedy)
        return ok("listen", f"{what} is in use{' while the node runs' if runs else ''}")
    if 0 not in errors:
        return failed("listen", f"this host does not have the address {what}", f"set `{key}` to 0.0.0.0:{port}")
    if runs:
        return failed("listen", f"the node runs, but does not listen on {what}", f"restart it to apply `{key}`")
    return ok("listen", f"{what} is free")


def check_time_sync() -> Finding:
    """Ask the kernel whether a time service keeps the clock synchronized: adjtimex(2), which here only reads."""
    timex = ctypes.create_string_buffer(_TIMEX_BYTES)
    if ctypes.CDLL(None).adjtimex(timex) < 0:
        return skipped("time-sync", "this process may not read the state of the clock", "timedatectl")
    return time_sync_finding(max_error_us=_TIMEX.unpack_from(timex)[3])


def time_sync_finding(*, max_error_us: int) -> Finding:
    """Return the finding for the maximum error that the kernel reports."""
    if max_error_us >= UNSYNCHRONIZED_US:
        return warning("time-sync", "no time service synchronizes this host's clock", SYNCHRONIZE)
    return ok("time-sync", "this host's clock is synchronized")


async def check_service(site: Site, *, timeout_s: float) -> list[Finding]:
    """Run ``replicad --check-config``, which reads the files with the unit's user, credentials and sandbox."""
    arguments = ("--check-config", "--config", str(site.config_file))
    child = await asyncio.create_subprocess_exec(
        *(sys.executable, "-I" if sys.flags.isolated else "-P", "-m", "replicad", *arguments),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
    )
    try:
        _, errors = await asyncio.wait_for(child.communicate(), max(SERVICE_TIMEOUT_S, timeout_s))
    except TimeoutError:
        return [
            skipped("service", f"the check with the rights of {site.unit} hangs", f"replicad {' '.join(arguments)}")
        ]
    finally:
        with suppress(ProcessLookupError):
            child.kill()
    if child.returncode == 0:
        return [ok("service", f"the unit {site.unit} can use the config and its files")]
    return list(_service_errors(errors.decode(errors="replace"), f"replicad {' '.join(arguments)}"))


def _service_errors(text: str, command: str) -> Iterator[Finding]:
    for line in text.splitlines() or ["the check with the rights of the unit failed"]:
        yield from_error("service", line) if "; " in line else failed("service", line, command)
