"""The default benchmark, which runs workloads W1 to W9 when no subcommand is specified."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from itertools import product
from pathlib import Path
from typing import Any

import click

from benchmarks import SUBCOMMANDS, events, workloads, wrk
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
from replicad.client.ids import PROCESS_IDS
from replicad.net import event_loop

DEFAULT_DIR = Path("/var/tmp")  # noqa: S108 - /tmp is often in memory; the directory is private
KIB = 1 << 10

_OVER_HTTP = ("W8/1", "W8/64", "W9/batch")
_UNARY_CALLERS = {"W7": 1, "W6/4": 4} | dict.fromkeys(("W6", "W6/tokens", "W6/restarted"), workloads.CALLERS)
_NEEDS_OWN_CLUSTER = {
    "W5": "stops a node",
    "W6/tokens": "creates tokens",
    "W6/restarted": "restarts the nodes",
    **dict.fromkeys(_OVER_HTTP, "starts a gateway"),
}


class _Workload(click.Choice):  # type: ignore[type-arg,unused-ignore]  # generic in newer releases only
    """A case-insensitive workload name. click's own case_sensitive=False would display the names in lower case."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(str(value).capitalize(), param, ctx)


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters for a benchmark run."""

    names: tuple[str, ...]
    sizes: tuple[int, ...]  # payload sizes in bytes
    seconds: float  # duration of W1, W2, W6, W7 and W8
    messages: int  # message count for W3, W4 and W9
    missed: int  # messages that the stopped worker misses in W5


@click.command(
    "python -m benchmarks",
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=epilog(
        "Subcommands (see `python -m benchmarks SUBCOMMAND --help`):\n"
        + "\n".join(f"  {name:10}  {subcommand.summary}" for name, subcommand in SUBCOMMANDS.items()),
        """\
Workloads (every post is signed and synced to disk on a majority):
  W1  sequential posts from one client
  W2  64 concurrent posts from one process
  W3  bulk posts, with batching
  W4  a read of the entire log from one node
  W5  time for a restarted worker to catch up on 200,000 missed messages
  W6  like W2, using unary RPCs from a stock gRPC client to the master;
      W6/4 has 4 callers, W6/tokens uses 64 tokens, and W6/restarted posts
      random IDs to a restarted cluster, so that each requires a lookup
  W7  like W1, using the same client as W6
  W8  HTTP posts from wrk to the gateway, over 1 and 64 connections
  W9  bulk posts of audit events (about 300 bytes, random IDs, two headers),
      through the library, a stock client's PostStream, and /v1/batch
Results exclude the warm-up. Percentiles use the nearest-rank method.
JSON, one object per line: workload, size, messages, seconds, msg_per_s,
  p50_ms and p99_ms (null unless posts are awaited individually), mb_per_s
  (payload, in 10^6 bytes), rss_mib (per node, after the run), filesystem.""",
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
    help="Run only this workload, or a variant such as W8/64; can be repeated.  [default: all]",
)
@click.option(
    "--size",
    "sizes",
    type=size,
    multiple=True,
    metavar="BYTES",
    help="Payload size; can be repeated.  [default: 100 and 1KiB]",
)
@click.option(
    "--seconds",
    type=duration,
    default="10s",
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
    help="Number of messages that the stopped worker misses in W5.",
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
@partial(common_options, address_help="start a temporary cluster")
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
    """Run nine workloads with 100-byte and 1 KiB messages, which takes about ten minutes.

    By default, the benchmark starts a temporary three-node cluster on this machine. With --address, it uses an existing
    cluster and skips workloads that stop a node or start a gateway. The posted messages REMAIN in that cluster's log,
    so REPLICAD_ADDRESS is ignored to prevent accidents.

    To run a different benchmark, pass one of the subcommands below as the first argument. To run any benchmark on the
    packaged Python and libraries, begin with `--runtime FILE`, where FILE is a replicad-runtime package.
    """
    families = set(names) - TITLES.keys()  # W8 and W9 stand for all of their variants
    plan = Plan(
        names=tuple(name for name in TITLES if not names or name in names or name.partition("/")[0] in families),
        sizes=tuple(dict.fromkeys(sizes)) or (100, KIB),
        seconds=seconds,
        messages=messages,
        missed=missed,
    )
    event_loop.run(_bench(session, plan, parent, tls=tls))


async def _bench(session: Session, plan: Plan, parent: Path, *, tls: bool) -> None:
    """Run all workloads in one event loop, because gRPC does not support a second one."""
    report = Report(session)
    for size_bytes, name in product(plan.sizes, plan.names):
        if reason := _why_skipped(name, is_temporary=not session.addresses):
            report.skipped(name, reason)
            continue
        if name.startswith("W9") and size_bytes != plan.sizes[0]:  # W9 ignores the payload size, so run it only once
            continue
        # Each workload gets a new cluster, because it would otherwise pay for indexing the previous one's records.
        with _rig(session, parent, report, tls=tls, writers=workloads.CALLERS if name == "W6/tokens" else 0) as rig:
            report.begin(rig.filesystem)
            await _measure(name, rig, plan, size_bytes, report)


@contextmanager
def _rig(session: Session, parent: Path, report: Report, *, tls: bool, writers: int) -> Iterator[Rig]:
    if session.addresses:
        yield Rig(node_addresses(session), None, None, "", (session.ca, session.certificate, session.key))
        return
    with ExitStack() as stack:
        with report.busy("starting a three-node cluster"):
            rig = stack.enter_context(own_rig(parent, tls=tls, writers=writers))
        yield rig


async def _measure(name: str, rig: Rig, plan: Plan, size_bytes: int, report: Report) -> None:
    payload = bytes(32 + n % 95 for n in range(size_bytes))
    with report.busy(f"{name} {TITLES[name]}, {size_text(size_bytes)}"):
        if name == "W6/restarted":
            await rig.restart_with_random_ids()
        if rig.cluster is not None:
            await rig.warm_up()
        measured = await (_over_http if name in _OVER_HTTP else _drive)(name, rig, plan, payload)
        rss_mib = await rig.rss_mib()
    report.result(name, events.EVENT_BYTES if name.startswith("W9") else size_bytes, measured, rss_mib)


def _why_skipped(name: str, *, is_temporary: bool) -> str:
    if name in _NEEDS_OWN_CLUSTER and not is_temporary:
        return f"it {_NEEDS_OWN_CLUSTER[name]}, so it cannot be used with --address"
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


async def _with_stock_client(name: str, rig: Rig, plan: Plan, payload: bytes) -> Measured:
    async with rig.stock_channel() as (channel, token):
        if name == "W9/stream":
            return await events.through_post_stream(channel, token, plan.messages)
        new_id = workloads.random_id if name == "W6/restarted" else PROCESS_IDS.one
        post = workloads.unary_post(channel, rig.writer_tokens or [token], payload, new_id=new_id)
        return await workloads.many_callers(post, seconds=plan.seconds, callers=_UNARY_CALLERS[name])


async def _drive(name: str, rig: Rig, plan: Plan, payload: bytes) -> Measured:
    if name == "W5":
        return await rig.catch_up(payload, messages=plan.missed)
    if name in ("W9/stream", *_UNARY_CALLERS):
        return await _with_stock_client(name, rig, plan, payload)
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
    """Fill the log to at least ``messages`` records. This step is not timed."""
    async with rig.client() as client:
        missing = messages - (await client.status()).commit_size
        if missing > 0:
            await workloads.bulk(client, payload, messages=missing, warm_up=False)
        end = (await client.status()).size
    async with rig.client(rig.addresses[0]) as client:
        await workloads.wait_for_size(client, end)
