"""Run all checks, each within a time limit.

A *finding* is one line of the report. The *site* holds what has been read of the node's files on this host.
"""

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
    """Return the findings for the node of a config file, causes before their effects.

    ``timeout_s`` limits each wait for the disk or the network, not the whole run.
    """
    site = Site(config_file)
    files = await _check_files(site, timeout_s)
    if site.config is None:
        return [*files, host.check_time_sync(), skipped("others", "all other checks need a valid config")]
    service, network = await asyncio.gather(
        _check_service(site, files, timeout_s), _check_network(site, site.config, timeout_s)
    )
    return [*files, *service, *network, host.check_time_sync()]


def check_answers(site: Site, answers: ProbeResults) -> list[Finding]:
    """Return the findings that follow from the answers of the nodes. Does no I/O."""
    return [
        *check_local_node(site, answers),
        *check_outbound(site, answers),
        *check_peers(answers),
        *check_cluster(answers),
    ]


async def _check_files(site: Site, timeout_s: float) -> list[Finding]:
    """Check the node's files, which fills in ``site``. If a read hangs, return the findings so far and a failure."""
    findings: list[Finding] = []

    def collect() -> None:
        for finding in check_files(site):
            findings.append(finding)

    try:
        await _in_thread(collect, timeout_s)
    except TimeoutError:
        text = f"reading the node's files takes more than {timeout_s:g} s; the remaining files are not checked"
        remedy = "look for disk errors: journalctl -k; if the disk is only busy, raise --timeout"
        return [*findings, failed("disk", text, remedy)]
    return findings


async def _check_service(site: Site, file_findings: list[Finding], timeout_s: float) -> list[Finding]:
    """Check the files again with the rights of the systemd unit, if there is one."""
    if not site.unit:
        return []
    if any(finding.result is Result.FAILED for finding in file_findings):
        return [skipped("service", "correct the failures above first")]
    if os.geteuid() != 0:
        return [skipped("service", f"only root can check the unit {site.unit}", "run this command as root")]
    return await host.check_service(site, timeout_s=timeout_s)


async def _check_network(site: Site, config: Config, timeout_s: float) -> list[Finding]:
    """Check the host names and the local ports; then ask all nodes at once, and evaluate their answers."""
    targets, name_findings = await host.check_names(config)
    try:
        # This can hang, because it tries the lock in the data directory.
        runs, port_findings = await _in_thread(lambda: host.check_ports(config, targets), timeout_s)
    except TimeoutError:
        runs = None
        port_findings = [skipped("listen", "the data directory does not answer")]
    prober = Prober(site, config, targets, timeout_s=timeout_s)
    probes = await asyncio.gather(*(prober.probe(node) for node in config.nodes))
    return [*name_findings, *port_findings, *check_answers(site, ProbeResults(config, probes, runs=runs))]


async def _in_thread(work: Callable[[], T], timeout_s: float) -> T:
    """Return the result of ``work``, or raise TimeoutError.

    Unlike :func:`asyncio.to_thread`, this uses a daemon thread, so the program can end while ``work`` still hangs.
    """
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as exc:  # the caller gets it
            result.set_exception(exc)

    result.set_running_or_notify_cancel()  # so a timeout cannot cancel it, and a late result is no error
    Thread(target=run, name="doctor", daemon=True).start()
    return await asyncio.wait_for(asyncio.wrap_future(result), timeout_s)
