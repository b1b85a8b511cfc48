"""Host checks: name resolution, listening ports, clock synchronization and the systemd unit.

``Targets`` maps each configured address to its IP addresses or to a resolution error.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

from replicad.admin.doctor.files import Site
from replicad.admin.doctor.finding import Finding, failed, from_error, ok, skipped, warning
from replicad.config.model import Config
from replicad.core.health import SYNCHRONIZE
from replicad.errors import DataDirectoryError, DirectoryInUseError
from replicad.net.listening import bind_error
from replicad.server.transport.listeners import Targets, host_and_port, listen_addresses, loopback_ports, resolve_each
from replicad.storage.lock import DirectoryLock

SERVICE_TIMEOUT_S = 30.0  # minimum timeout; the check starts two programs in sequence
SLOW_NAMES_S = 4.0  # the resolver waits 5 s for a dead nameserver
UNSYNCHRONIZED_US = 16_000_000  # the kernel's maxerror for an unsynchronized clock, as used by timedatectl(1)

_BOUND = 0  # pseudo-errno for a successful bind
_TIMEX = struct.Struct("@Illl")  # the first fields of struct timex: modes, offset, freq, maxerror
_TIMEX_BYTES = 256  # larger than the full struct


async def check_names(config: Config) -> tuple[Targets, list[Finding]]:
    """Resolve all configured addresses. Return the results and a failure for each unresolvable host name."""
    addresses = list(listen_addresses(config).values())
    for node in config.nodes:
        addresses.append(node.address)
        if node.mutual_address:
            addresses.append(node.mutual_address)
    started = time.monotonic()
    targets = await resolve_each(addresses)
    took_s = time.monotonic() - started

    errors = [str(result) for result in targets.values() if isinstance(result, ConnectionError)]
    if errors:
        distinct_errors = dict.fromkeys(errors)  # a node's two addresses usually share a host name
        return targets, [from_error("names", error) for error in distinct_errors]
    if took_s >= SLOW_NAMES_S:
        remedy = "check that the first nameserver in /etc/resolv.conf is responding"
        return targets, [warning("names", f"the addresses in the config took {took_s:.0f} s to resolve", remedy)]
    return targets, [ok("names", "all addresses in the config resolve")]


def check_ports(config: Config, targets: Targets) -> tuple[bool | None, list[Finding]]:
    """Check the ports that the node is configured to listen on.

    Returns:
        A tuple of whether the node is running (None if this cannot be determined) and one finding per port.
    """
    addresses = listen_addresses(config)
    errors = {key: _bind_errors(targets[address]) for key, address in addresses.items()}
    # Test the lock only if a port is in use. Otherwise we could lock out a daemon that is just starting.
    is_any_port_taken = any(errno.EADDRINUSE in port_errors for port_errors in errors.values())
    runs = _is_locked(Path(config.data_dir)) if is_any_port_taken else False
    findings = {key: _port(key, address, errors[key], runs=runs) for key, address in addresses.items()}
    for port in loopback_ports(config, targets):
        report = failed if port.is_error else warning
        findings[port.key] = report("listen", port.problem, port.remedy)
    return runs, list(findings.values())


def _bind_errors(targets: list[str] | ConnectionError) -> set[int]:
    """Try to bind to each IP address and return the set of resulting errno values. ``_BOUND`` denotes success.

    If the host name did not resolve, there are no addresses to try, so the set is empty.
    """
    if isinstance(targets, ConnectionError):
        return set()
    return {bind_error(*host_and_port(target)) for target in targets}


def _is_locked(data_dir: Path) -> bool | None:
    """Return whether the data directory is locked, or None if the lock cannot be tested."""
    try:
        with closing(DirectoryLock(data_dir, shared=True)):
            return False
    except DirectoryInUseError:
        return True
    except DataDirectoryError:
        return None


def _port(key: str, address: str, errors: set[int], *, runs: bool | None) -> Finding:
    """Convert the result of :func:`_bind_errors` to a finding. ``key`` is the config key that sets ``address``."""
    what = f"{address} ({key})"
    _, port = host_and_port(address)
    if not errors or errno.EACCES in errors:
        why = "only root can bind this port" if errors else "the name does not resolve"
        return skipped("listen", f"{what}: {why}")
    if errno.EADDRINUSE in errors:
        if runs is False:
            remedy = f"identify the program with `ss -atnp 'sport = :{port}'` and stop it, or change `{key}`"
            return failed("listen", f"another program is using {what}", remedy)
        return ok("listen", f"{what} is in use{' and the node is running' if runs else ''}")
    if _BOUND not in errors:
        return failed("listen", f"this host does not have the address {what}", f"set `{key}` to 0.0.0.0:{port}")
    if runs:
        return failed("listen", f"the node is running but not listening on {what}", f"restart it to apply `{key}`")
    return ok("listen", f"{what} is free")


def check_time_sync() -> Finding:
    """Check whether the clock is synchronized, using a read-only adjtimex(2) call."""
    timex = ctypes.create_string_buffer(_TIMEX_BYTES)
    if ctypes.CDLL(None).adjtimex(timex) < 0:
        return skipped("time-sync", "this process is not permitted to read the clock status", "timedatectl")
    _modes, _offset, _frequency, max_error_us = _TIMEX.unpack_from(timex)
    return time_sync_finding(max_error_us=max_error_us)


def time_sync_finding(*, max_error_us: int) -> Finding:
    """Convert the kernel's maximum clock error into a finding."""
    if max_error_us >= UNSYNCHRONIZED_US:
        return warning("time-sync", "this host's clock is not synchronized by a time service", SYNCHRONIZE)
    return ok("time-sync", "this host's clock is synchronized")


async def check_service(site: Site, *, timeout_s: float) -> list[Finding]:
    """Run ``replicad --check-config`` with the systemd unit's user, credentials and sandbox settings."""
    arguments = ("--check-config", "--config", str(site.config_file))
    command = f"replicad {' '.join(arguments)}"
    # Both options keep the current directory out of sys.path. Match this process's isolation mode.
    isolation = "-I" if sys.flags.isolated else "-P"
    child = await asyncio.create_subprocess_exec(
        sys.executable,
        isolation,
        "-m",
        "replicad",
        *arguments,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
    )
    try:
        _, errors = await asyncio.wait_for(child.communicate(), max(SERVICE_TIMEOUT_S, timeout_s))
    except TimeoutError:
        return [skipped("service", f"timed out checking the config with the privileges of {site.unit}", command)]
    finally:
        with suppress(ProcessLookupError):
            child.kill()
    if child.returncode == 0:
        return [ok("service", f"the {site.unit} unit can use the config and its files")]
    return list(_service_errors(errors.decode(errors="replace"), command))


def _service_errors(text: str, command: str) -> Iterator[Finding]:
    """Yield a FAILED finding for each line of the config check's error output.

    If a line does not include a remedy, the finding suggests running ``command`` manually.
    """
    for line in text.splitlines() or ["the config check failed when run with the unit's privileges"]:
        yield from_error("service", line) if "; " in line else failed("service", line, command)
