"""``python -m benchmarks failover``: measure how long posts stall during a change of master.

Start a local three-node cluster with TLS, and post continuously while the master fails or is switched over. Any failed
post aborts the run.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import statistics
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from time import perf_counter

from benchmarks import workloads
from benchmarks.command import DEFAULT_DIR
from benchmarks.rig import MIB, Rig, own_rig
from replicad.admin.status import rows_of, survey, verdict_of
from replicad.client import AsyncClient
from replicad.dev import DevCluster
from replicad.errors import ServiceError

PACE_S = 0.005  # delay between posts; small relative to the pauses being measured
LOAD_S = 2.0  # duration of W1 and W2 in each --load round
LOAD_BYTES = 20_000_000  # W3 payload bytes per round, equivalent to 200,000 small messages

Event = Callable[[DevCluster, AsyncClient, str], Awaitable[object]]


def _restart_all(cluster: DevCluster) -> None:
    cluster.kill()
    cluster.start(wait=False)


#: The ways to disrupt the master. SIGSTOP simulates a power failure, because the process simply stops responding.
EVENTS: dict[str, Event] = {
    "kill": lambda cluster, client, master: asyncio.to_thread(cluster.kill, master),
    "silence": lambda cluster, client, master: asyncio.to_thread(cluster.send_signal, master, signal.SIGSTOP),
    "stop": lambda cluster, client, master: asyncio.to_thread(cluster.stop, master),
    "switchover": lambda cluster, client, master: client.switchover(),
    "kill-all": lambda cluster, client, master: asyncio.to_thread(_restart_all, cluster),
}


async def pause_s(cluster: DevCluster, client: AsyncClient, event: Event) -> float:
    """Trigger ``event``, restore the cluster, and return the latency of the slowest post in seconds."""
    await client.post("all nodes are in sync", write_concern="all")
    master = (await client.status()).master
    happening = asyncio.ensure_future(event(cluster, client, master))
    longest_s, over = 0.0, False
    try:
        while not over:
            over = happening.done()  # ensures that the last post starts after the event
            started_at = perf_counter()
            await client.post("posts continue", write_concern="majority")
            longest_s = max(longest_s, perf_counter() - started_at)
            await asyncio.sleep(PACE_S)
    finally:
        await happening
    if cluster.pid(master) is None:
        cluster.start(master)
    else:
        cluster.send_signal(master, signal.SIGCONT)
    return longest_s


async def print_pauses(rig: Rig, names: list[str], *, runs: int) -> None:
    """Print the median and the longest pause for each event."""
    assert rig.cluster is not None
    async with rig.client() as client:
        for name in names:
            times = [await pause_s(rig.cluster, client, EVENTS[name]) for _ in range(runs)]
            print(f"{name:10}  median {statistics.median(times):5.2f} s  longest {max(times):5.2f} s", flush=True)


async def changes_under_load(rig: Rig, *, until: float, disk_bytes: int) -> int:
    """Repeat W1 to W4 until the deadline or disk limit is reached, and return the number of new epochs."""
    assert rig.cluster is not None
    directory = rig.cluster.layout.directory
    async with rig.client() as client:
        first = await client.post("first", write_concern="all")
        verdicts = Counter[str]()
        watching = asyncio.create_task(_count_verdicts(client, [node.address for node in rig.cluster.nodes], verdicts))
        while True:
            for payload in (bytes(100), bytes(1024)):
                await workloads.one_at_a_time(workloads.library_post(client, payload), seconds=LOAD_S)
                await workloads.many_callers(workloads.library_post(client, payload), seconds=LOAD_S)
                await workloads.bulk(client, payload, messages=LOAD_BYTES // len(payload))
            await workloads.read_all(client)
            if perf_counter() >= until or sum(path.stat().st_size for path in directory.rglob("*")) >= disk_bytes:
                break
        watching.cancel()
        last = await client.post("last", write_concern="all")
        changes = (await client.outcome(last.id)).epoch - (await client.outcome(first.id)).epoch
    print(f"{last.offset:,} records, {changes} changes of master; verdicts: {dict(verdicts)}", flush=True)
    return changes


async def _count_verdicts(client: AsyncClient, addresses: list[str], verdicts: Counter[str]) -> None:
    """Poll the cluster's verdict about once per second and tally the reasons, until canceled."""
    while True:
        try:
            verdicts[verdict_of(rows_of(await survey(client.status, addresses))).reason or "ok"] += 1
        except ServiceError:
            verdicts["no response"] += 1
        await asyncio.sleep(1)


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks failover", description=__doc__.split("\n\n")[1])
    add = parser.add_argument
    add("--event", action="append", choices=EVENTS, help="measure only this event; can be repeated")
    add("--runs", type=int, default=20, help="runs per event (default: %(default)s)")
    add("--heartbeat", metavar="DURATION", help="value for timeouts.heartbeat")
    add("--failover", metavar="DURATION", help="value for timeouts.failover")
    add(
        "--load", type=float, metavar="SECONDS", help="count master changes under full load instead of causing failures"
    )
    add(
        "--disk",
        type=int,
        default=2048,
        metavar="MIB",
        help="disk usage at which --load starts a new cluster (default: %(default)s)",
    )
    add("--dir", type=Path, default=DEFAULT_DIR, help="data directory (default: %(default)s)")
    options = parser.parse_args(argv)
    settings = {"timeouts": {key: value for key in ("heartbeat", "failover") if (value := getattr(options, key))}}
    if options.load is None:
        with own_rig(options.dir, tls=True, settings=settings) as rig:
            asyncio.run(print_pauses(rig, options.event or list(EVENTS), runs=options.runs))
        return 0
    changes, loaded_s = 0, 0.0
    while loaded_s < options.load:
        with own_rig(options.dir, tls=True, settings=settings) as rig:
            started_at = perf_counter()
            until = started_at + options.load - loaded_s
            changes += asyncio.run(changes_under_load(rig, until=until, disk_bytes=options.disk * MIB))
            loaded_s += perf_counter() - started_at
    print(f"total: {changes} changes of master in {loaded_s:.0f} s")
    return 1 if changes else 0
