"""Run all checks, each within a time limit."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from threading import Thread
from typing import TypeVar

from replicad.admin.doctor import host
from replicad.admin.doctor.cluster import Cluster
from replicad.admin.doctor.files import Site, check_files
from replicad.admin.doctor.finding import Finding, Result, failed, skipped
from replicad.admin.doctor.probe import Prober
from replicad.config.model import Config

T = TypeVar("T")


async def diagnose(config_file: Path, *, timeout_s: float) -> list[Finding]:
    """Return the findings for the node of a config file, causes before their effects."""
    site, findings = Site(config_file), list[Finding]()

    def collect() -> None:
        for finding in check_files(site):
            findings.append(finding)  # one by one: those before a file that hangs are reported

    try:
        await _blocking(collect, timeout_s)
        files = list(findings)
    except TimeoutError:
        files = [*findings, _disk_timeout(timeout_s)]
    if site.config is None:
        return [*files, host.check_time_sync(), skipped("others", "all other checks need a valid config")]
    service, network = await asyncio.gather(_service(site, files, timeout_s), _network(site, site.config, timeout_s))
    return [*files, *service, *network, host.check_time_sync()]


async def _service(site: Site, files: list[Finding], timeout_s: float) -> list[Finding]:
    if not site.unit:
        return []
    if any(each.result is Result.FAILED for each in files):
        return [skipped("service", "correct the failures above first")]
    if os.geteuid() != 0:
        return [skipped("service", f"only root can check the unit {site.unit}", "run this command as root")]
    return await host.check_service(site, timeout_s=timeout_s)


async def _network(site: Site, config: Config, timeout_s: float) -> list[Finding]:
    targets, names = await host.check_names(config)
    try:
        runs, ports = await _blocking(lambda: host.check_ports(config, targets), timeout_s)
    except TimeoutError:
        runs, ports = None, [skipped("listen", "the data directory does not answer")]
    probes = await asyncio.gather(*map(Prober(site, config, targets, timeout_s=timeout_s).probe, config.nodes))
    return [*names, *ports, *Cluster(site, config, probes, runs=runs).findings()]


def _disk_timeout(timeout_s: float) -> Finding:
    text = f"reading the node's files takes more than {timeout_s:g} s; the remaining files are not checked"
    return failed("disk", text, "look for disk errors: journalctl -k; if the disk is only busy, raise --timeout")


async def _blocking(work: Callable[[], T], timeout_s: float) -> T:
    """Return the result of ``work``. Raises TimeoutError; its thread then does not keep the program from ending."""
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as exc:  # the caller gets it
            result.set_exception(exc)

    result.set_running_or_notify_cancel()
    Thread(target=run, name="doctor", daemon=True).start()
    return await asyncio.wait_for(asyncio.wrap_future(result), timeout_s)
