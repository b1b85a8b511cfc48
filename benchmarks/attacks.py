"""``python -m benchmarks attacks``: measure what honest clients experience while one host attacks the cluster.

Run each attack against a new local cluster with three nodes, TLS and default settings. Meanwhile, another host logs
failed SSH logins, and Prometheus runs the packaged jobs and alerts. Exit with 1 if an honest post fails, the master
changes or the alert does not fire during the attack. Requires Prometheus, and root for the full-disk attack.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import statistics
import tempfile
import time
from contextlib import redirect_stdout
from pathlib import Path

from benchmarks.command import DEFAULT_DIR
from benchmarks.rig import signals_interrupt
from tests.support.attacked_cluster import AttackedCluster, Outcome, attacked_cluster
from tests.support.hostile_clients import ATTACKS, STREAM
from tests.support.prometheus import POLL_INTERVAL_S, SECURITY_RULES, Prometheus, running_prometheus
from tests.support.results import all_posted_async
from tests.third_party.recipes.test_security_alerts import FAILED, count_jobs

ONSET_S = 5.0  # the defenses need this long to react
GUESSER = "192.0.2.66"
ALERT = f'ALERTS{{alertname="ReplicadSshBruteForce", alertstate="firing", value="{GUESSER}"}}'
SCRAPE_S = 5
#: These attacks leave records to search, so their scrapes need the packaged timeout, and the attack must outlast two.
SLOW_SCRAPE_S = {"costly-records": 35, "full-disk": 35}
DISK_BYTES = {"full-disk": 600 << 20}


async def measure(
    site: AttackedCluster, prometheus: Prometheus, name: str, *, node: str, seconds: float
) -> tuple[Outcome, float | None]:
    """Return the attack's outcome, and the seconds from the failed logins to their alert if it fired."""
    attack = asyncio.create_task(site.attack(name, seconds=seconds, node=node))
    await asyncio.sleep(seconds / 3)
    async with site.client(site.tokens["honest"]) as client:
        await all_posted_async(client.post_many([FAILED.format(GUESSER)] * 30, stream=STREAM))
    logged_at = time.monotonic()
    alert_s = None
    while alert_s is None and not attack.done():
        if await asyncio.to_thread(prometheus.query, ALERT):
            alert_s = time.monotonic() - logged_at
        await asyncio.sleep(POLL_INTERVAL_S)
    return await attack, alert_s


def run(name: str, directory: Path, *, node: str) -> bool:
    """Run one attack, print its row, and return whether the cluster withstood it."""
    scrape_s = SLOW_SCRAPE_S.get(name, SCRAPE_S)
    (directory / "security.yml").write_text(SECURITY_RULES.read_text().replace("for: 1m", "for: 1s"))
    with redirect_stdout(io.StringIO()), attacked_cluster(directory, DISK_BYTES.get(name, 0)) as site:
        (directory / "count.token").write_text(site.tokens["counts"])
        jobs = count_jobs(site.gateway.port, interval_s=scrape_s)
        with running_prometheus(directory, {}, scrape_configs=jobs, rule_files=["security.yml"]) as prometheus:
            outcome, alert_s = asyncio.run(measure(site, prometheus, name, node=node, seconds=ONSET_S + 3 * scrape_s))
    later_s = [latency_s for at_s, latency_s in outcome.latencies_s.items() if at_s >= ONSET_S]
    latencies = f"{statistics.median(later_s):.2f} | {max(later_s):.2f} | {max(outcome.latencies_s.values()):.2f}"
    alert = "never" if alert_s is None else f"{alert_s:.0f}"
    row = f"| {name} | {latencies} | {len(outcome.failures)} | {outcome.elections} | {alert} | {outcome.peak_mib} |"
    print(row, *outcome.failures, sep="\n", flush=True)
    return not outcome.failures and not outcome.elections and alert_s is not None


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks attacks", description=__doc__.split("\n\n")[1])
    parser.add_argument("--attack", nargs="+", choices=ATTACKS, default=list(ATTACKS), help="default: all")
    parser.add_argument("--worker", action="store_true", help="send the gRPC attacks to a worker")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="data directory (default: %(default)s)")
    options = parser.parse_args(argv)
    print("| Attack | Median post, s | Slowest after 5 s | Slowest | Failed | Elections | Alert, s | Peak MiB |")
    print("|---|--:|--:|--:|--:|--:|--:|--:|")
    results = []
    for name in options.attack:
        with signals_interrupt(), tempfile.TemporaryDirectory(prefix="replicad-bench-", dir=options.dir) as directory:
            results.append(run(name, Path(directory), node="node-2" if options.worker else "node-1"))
    return 0 if all(results) else 1
