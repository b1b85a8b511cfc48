"""Run all doctor checks, each with a timeout."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from threading import Thread
from typing import TypeVar

from replicad.admin.doctor import host
from replicad.admin.doctor.cluster import check_cluster, check_peers
from replicad.admin.doctor.files import Site, check_files
from replicad.admin.doctor.finding import Finding, Result, failed, skipped
from replicad.admin.doctor.local_node import check_local_node
from replicad.admin.doctor.outbound import check_outbound
from replicad.admin.doctor.probe import Prober
from replicad.admin.doctor.probe_results import ProbeResults
from replicad.config.model import Config

T = TypeVar("T")


async def diagnose(config_file: Path, *, timeout_s: float) -> list[Finding]:
    """Check the node configured in ``config_file`` and return the findings, with causes listed before symptoms.

    ``timeout_s`` applies to each disk or network operation, not to the whole run.
    """
    site = Site(config_file)
    files = await _check_files(site, timeout_s)
    if site.config is None:
        return [*files, host.check_time_sync(), skipped("others", "all other checks need a valid config")]
    service, network = await asyncio.gather(
        _check_service(site, files, timeout_s), _check_network(site, site.config, timeout_s)
    )
    return [*files, *service, *network, host.check_time_sync()]


def check_probe_results(site: Site, results: ProbeResults) -> list[Finding]:
    """Derive findings from the probe results. Performs no I/O."""
    return [
        *check_local_node(site, results),
        *check_outbound(site, results),
        *check_peers(results),
        *check_cluster(results),
    ]


async def _check_files(site: Site, timeout_s: float) -> list[Finding]:
    """Check the node's files and populate ``site``. If a read hangs, return the findings so far plus a failure."""
    findings: list[Finding] = []

    def collect() -> None:
        for finding in check_files(site):
            findings.append(finding)

    try:
        await _in_thread(collect, timeout_s)
    except TimeoutError:
        text = f"reading the node's files took more than {timeout_s:g} s; the remaining files were not checked"
        remedy = "check `journalctl -k` for disk errors; if the disk is just busy, increase --timeout"
        return [*findings, failed("disk", text, remedy)]
    return findings


async def _check_service(site: Site, file_findings: list[Finding], timeout_s: float) -> list[Finding]:
    """If the node runs under systemd, check its files again with the unit's privileges."""
    if not site.unit:
        return []
    if any(finding.result is Result.FAILED for finding in file_findings):
        return [skipped("service", "fix the failures above first")]
    if os.geteuid() != 0:
        return [skipped("service", f"only root can check the {site.unit} unit", "run this command as root")]
    return await host.check_service(site, timeout_s=timeout_s)


async def _check_network(site: Site, config: Config, timeout_s: float) -> list[Finding]:
    """Check host names and local ports, then probe all nodes concurrently and evaluate the results."""
    targets, name_findings = await host.check_names(config)
    try:
        # This can hang because it tests the data directory lock.
        runs, port_findings = await _in_thread(lambda: host.check_ports(config, targets), timeout_s)
    except TimeoutError:
        runs = None
        port_findings = [skipped("listen", "timed out accessing the data directory")]
    prober = Prober(site, config, targets, timeout_s=timeout_s)
    probes = await asyncio.gather(*(prober.probe(node) for node in config.nodes))
    return [*name_findings, *port_findings, *check_probe_results(site, ProbeResults(config, probes, runs=runs))]


async def _in_thread(work: Callable[[], T], timeout_s: float) -> T:
    """Run ``work`` in a thread and return its result, or raise TimeoutError.

    Unlike :func:`asyncio.to_thread`, this uses a daemon thread, so the program can exit even if ``work`` hangs.
    """
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as exc:  # re-raised in the caller
            result.set_exception(exc)

    result.set_running_or_notify_cancel()  # prevents cancellation, so setting a result after a timeout is harmless
    Thread(target=run, name="doctor", daemon=True).start()
    return await asyncio.wait_for(asyncio.wrap_future(result), timeout_s)
