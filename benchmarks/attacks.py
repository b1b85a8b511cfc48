"""``python -m benchmarks attacks``: measure what honest clients experience while one host attacks the cluster.

Run each attack against a new local cluster with three nodes, TLS and default settings. Meanwhile, another host logs
failed SSH logins, and a runner applies the starter rules. Exit with 1 if an honest post fails, the master changes or
the alert is not sent during the attack. Requires root for the full-disk attack.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import redirect_stdout
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.command import DEFAULT_DIR
from benchmarks.rig import signals_interrupt
from tests.support.alerting import Receiver, running_receiver
from tests.support.attacked_cluster import AttackedCluster, Outcome, attacked_cluster
from tests.support.commandline import CommandLine
from tests.support.hostile_clients import ATTACKS, STREAM
from tests.support.programs import ROOT
from tests.support.results import all_posted_async

ONSET_S = 5.0  # the defenses need this long to react
GUESSER = "192.0.2.66"
FAILED = "{:%FT%TZ} web-2 sshd[7]: Failed password for mira from {} port 4022 ssh2"
POLL_INTERVAL_S = 0.2
ATTACK_S = 25
#: These attacks leave records to search, so a pass takes as long as it may, and the attack must outlast two.
LONG_ATTACK_S = {"costly-records": 120, "full-disk": 120}
DISK_BYTES = {"full-disk": 600 << 20}


async def measure(
    site: AttackedCluster, receiver: Receiver, name: str, *, node: str, seconds: float
) -> tuple[Outcome, float | None]:
    """Return the attack's outcome, and the seconds from the failed logins to their alert if it fired."""
    attack = asyncio.create_task(site.attack(name, seconds=seconds, node=node))
    await asyncio.sleep(seconds / 3)
    async with site.client(site.tokens["honest"]) as client:
        await all_posted_async(client.post_many([FAILED.format(datetime.now(UTC), GUESSER)] * 30, stream=STREAM))
    logged_at = time.monotonic()
    alert_s = None
    while alert_s is None and not attack.done():
        if any(f"source.ip={GUESSER}" in message for message in receiver.messages):
            alert_s = time.monotonic() - logged_at
        await asyncio.sleep(POLL_INTERVAL_S)
    return await attack, alert_s


def run(name: str, directory: Path, *, node: str) -> bool:
    """Run one attack, print its row, and return whether the cluster withstood it."""
    rules = (ROOT / "replicad/rules/starter.yaml").read_text().replace("notify: []", "notify: [HOOK]")
    (directory / "rules.yaml").write_text(rules)
    with (
        redirect_stdout(io.StringIO()),
        attacked_cluster(directory, DISK_BYTES.get(name, 0)) as site,
        running_receiver() as receiver,
    ):
        cli = CommandLine.of(site.cluster).with_env(HOOK=f"json://{receiver.address}")
        arguments = ["rules", "run", str(directory / "rules.yaml")]
        assert cli.run(*arguments).code == 0
        command = [sys.executable, "-m", "replicad.cli", *arguments, "--every=2s"]
        with subprocess.Popen(command, env=cli.env, stdout=sys.stderr) as runner:
            try:
                seconds = LONG_ATTACK_S.get(name, ATTACK_S)
                outcome, alert_s = asyncio.run(measure(site, receiver, name, node=node, seconds=seconds))
            finally:
                runner.terminate()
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
