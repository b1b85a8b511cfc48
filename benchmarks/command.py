"""The command line of ``python -m benchmarks``."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import click

from benchmarks import events, workloads, wrk
from benchmarks.report import TITLES, Report, size_text
from benchmarks.rig import Rig, own_rig
from benchmarks.workloads import Measured
from replicad.cli.connect import node_addresses
from replicad.cli.options import (
    FilePath,
    Session,
    common_options,
    duration,
    epilog,
    size,
)
from replicad.net import event_loop

DEFAULT_DIR = Path("/var/tmp")  # noqa: S108 - /tmp is often in memory; the directory is private
KIB = 1 << 10

_OVER_HTTP = ("W8/1", "W8/64", "W9/batch")


class _Workload(click.Choice):  # type: ignore[type-arg,unused-ignore]  # generic in newer releases only
    """Accept W1 and w1. With case_sensitive=False, click would show the names in lower case."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(str(value).capitalize(), param, ctx)


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of a run."""

    names: tuple[str, ...]
    sizes: tuple[int, ...]  # bytes of payload
    seconds: float  # of W1, W2, W6, W7 and W8
    messages: int  # of W3, W4 and W9
    missed: int  # of W5


@click.command(
    "python -m benchmarks",
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=epilog(
        """\
Workloads, all with write concern majority, everything synced and signed:
  W1  one client, one message in flight
  W2  64 concurrent calls of post in one process
  W3  bulk, batching allowed
  W4  read the whole log from one node
  W5  one worker is stopped for 200,000 messages: the time from its start
      until it is in sync
  W6  as W2, with unary calls of a stock gRPC client to the master
  W7  as W1, with the client of W6
  W8  wrk posts through the gateway, on 1 and on 64 connections
  W9  bulk, audit events of about 300 bytes with random ids and two headers:
      with the library, and through the gateway's /v1/batch
The warm-up of each is not counted. Percentiles are nearest-rank.
JSON, one per line: workload, size, messages, seconds, msg_per_s, p50_ms and
  p99_ms (null where messages are not waited for one by one), mb_per_s
  (payload, in 10^6 bytes), rss_mib (by node, afterwards), filesystem.""",
        """\
Examples:
  python -m benchmarks
  python -m benchmarks --workload W1 --workload W3 --size 100 --output json
  python -m benchmarks --workload W3 --messages 1000000 --dir /srv/ssd
  python -m benchmarks --address 127.0.0.1:50052 --workload W1""",
    ),
)
@click.option(
    "--workload",
    "names",
    type=_Workload(sorted({*TITLES, "W8", "W9"})),
    multiple=True,
    metavar="W1|...|W9",
    help="Run only this workload, or a variant such as W8/64; may be repeated.  [default: all]",
)
@click.option(
    "--size",
    "sizes",
    type=size,
    multiple=True,
    metavar="BYTES",
    help="Payload size of a message; may be repeated.  [default: 100 and 1KiB]",
)
@click.option(
    "--seconds",
    type=duration,
    default="5s",
    show_default=True,
    metavar="DURATION",
    help="Duration of W1, W2, W6, W7 and W8.",
)
@click.option(
    "--messages",
    type=click.IntRange(min=workloads.WARM_UP_PART),
    default=200_000,
    show_default=True,
    metavar="N",
    help="Number of messages for W3, W4 and W9.",
)
@click.option(
    "--missed",
    type=click.IntRange(min=1),
    default=200_000,
    show_default=True,
    metavar="N",
    help="Number of messages that the worker of W5 misses.",
)
@click.option(
    "--dir",
    "parent",
    type=FilePath(directory=True),
    default=DEFAULT_DIR,
    show_default=True,
    metavar="DIR",
    help="Directory for the cluster's data. Use a real disk, not tmpfs.",
)
@click.option("--tls", is_flag=True, help="Use TLS for all connections.")
@partial(common_options, address_help="a cluster of its own")
@click.pass_obj
def command(
    session: Session,
    *,
    names: tuple[str, ...],
    sizes: tuple[int, ...],
    seconds: float,
    messages: int,
    missed: int,
    parent: Path,
    tls: bool,
) -> None:
    """Measure nine workloads with messages of 100 bytes and 1 KiB. This takes about three minutes.

    Starts a temporary cluster of three nodes on this machine. With --address, it measures an existing cluster: the
    posted messages STAY in its log, and the workloads that stop a node or start a gateway are skipped. REPLICAD_ADDRESS
    is ignored, to avoid this by accident.
    """
    plan = Plan(
        names=tuple(name for name in TITLES if not names or name in names or name.partition("/")[0] in names),
        sizes=tuple(dict.fromkeys(sizes)) or (100, KIB),
        seconds=seconds,
        messages=messages,
        missed=missed,
    )
    event_loop.run(_bench(session, plan, parent, tls=tls))


async def _bench(session: Session, plan: Plan, parent: Path, *, tls: bool) -> None:
    """Run all workloads in one event loop, because gRPC does not support a second one."""
    report = Report(session)
    for size_bytes in plan.sizes:
        with _rig(session, parent, report, tls=tls) as rig:
            report.begin(rig.filesystem)
            await _measure(rig, plan, size_bytes, report)


@contextmanager
def _rig(session: Session, parent: Path, report: Report, *, tls: bool) -> Iterator[Rig]:
    if session.addresses:
        yield Rig(node_addresses(session), None, None, "", (session.ca, session.certificate, session.key))
        return
    with ExitStack() as stack:
        with report.busy("starting a cluster of three nodes"):
            rig = stack.enter_context(own_rig(parent, tls=tls))
        yield rig


async def _measure(rig: Rig, plan: Plan, size_bytes: int, report: Report) -> None:
    """Run all workloads with one payload size."""
    payload = bytes(32 + n % 95 for n in range(size_bytes))
    for name in plan.names:
        if reason := _why_skipped(name, rig):
            report.skipped(name, reason)
            continue
        if name.startswith("W9") and size_bytes != plan.sizes[0]:  # its events have a size of their own
            continue
        with report.busy(f"{name} {TITLES[name]}, {size_text(size_bytes)}"):
            measured = await (_over_http if name in _OVER_HTTP else _drive)(name, rig, plan, payload)
            rss_mib = await rig.rss_mib()
        report.result(name, events.EVENT_BYTES if name.startswith("W9") else size_bytes, measured, rss_mib)


def _why_skipped(name: str, rig: Rig) -> str:
    if name == "W5" and rig.cluster is None:
        return "it stops a node, so it runs only on its own cluster"
    if name in _OVER_HTTP and rig.cluster is None:
        return "it starts a gateway, so it runs only on its own cluster"
    if name in _OVER_HTTP and find_spec("aiohttp") is None:
        return "aiohttp is missing; run: pip install '.[gateway]'"
    return "wrk is missing; run: apt install wrk" if name.startswith("W8") and not wrk.is_installed() else ""


async def _over_http(name: str, rig: Rig, plan: Plan, payload: bytes) -> Measured:
    with rig.gateway() as (address, token):
        if name == "W9/batch":
            return await asyncio.to_thread(events.through_the_gateway, address, token, plan.messages)
        headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": wrk.UNIQUE}
        load = partial(wrk.post, f"http://{address}/v1/messages", headers, payload.decode(), seconds=plan.seconds)
        return await asyncio.to_thread(load, connections=int(name.removeprefix("W8/")))


async def _drive(name: str, rig: Rig, plan: Plan, payload: bytes) -> Measured:
    if name == "W5":
        return await rig.catch_up(payload, messages=plan.missed)
    if name in ("W6", "W7"):
        workload = workloads.many_callers if name == "W6" else workloads.one_at_a_time
        async with rig.stock_channel() as (channel, token):
            return await workload(workloads.unary_post(channel, token, payload), seconds=plan.seconds)
    if name == "W4":
        await _fill(rig, payload, plan.messages)
    async with rig.client(*rig.addresses[:1] if name == "W4" else ()) as client:
        match name:
            case "W1" | "W2":
                workload = workloads.many_callers if name == "W2" else workloads.one_at_a_time
                return await workload(workloads.library_post(client, payload), seconds=plan.seconds)
            case "W9/library":
                return await events.through_the_library(client, plan.messages)
            case "W3":
                return await workloads.bulk(client, payload, messages=plan.messages)
            case _:
                return await workloads.read_all(client)


async def _fill(rig: Rig, payload: bytes, messages: int) -> None:
    """Post messages until the log has at least this number, without measuring."""
    async with rig.client() as client:
        missing = messages - (await client.status()).commit_size
        if missing > 0:
            await workloads.bulk(client, payload, messages=missing, warm_up=False)
        end = (await client.status()).size
    async with rig.client(rig.addresses[0]) as client:
        await workloads.wait_for_size(client, end)
