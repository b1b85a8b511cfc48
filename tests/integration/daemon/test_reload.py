"""Tests for config reload on SIGHUP: live settings, settings that need a restart, and invalid configs."""

from __future__ import annotations

import asyncio
import re
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import dropwhile
from pathlib import Path

import pytest
import yaml

from replicad.dev import DevCluster
from replicad.errors import Unavailable, WriteConcernTimeout
from tests.support.daemon import Daemon
from tests.support.nodes import TOKEN, edit_config, running_cluster
from tests.support.rawlog import RawLog
from tests.support.waiting import eventually

SETTINGS = {"failover": "manual", "tuning": {"ready_s": 3600.0}}  # ready only when it leads or follows


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[DevCluster]:
    """A cluster's directories, of which nothing runs at first."""
    with running_cluster(tmp_path / "cluster", start=(), settings=SETTINGS) as made:
        yield made


@asynccontextmanager
async def master_of(cluster: DevCluster) -> AsyncIterator[tuple[Daemon, RawLog]]:
    """The master as a service of a manager, ready, beside one worker."""
    async with AsyncExitStack() as stack:
        await asyncio.to_thread(cluster.start, "node-2", "node-3", wait=False)
        daemon = stack.enter_context(Daemon(cluster.master.config_file, env={"AUTH_TOKEN": TOKEN}))
        await asyncio.to_thread(daemon.wait_ready)
        log = await stack.enter_async_context(RawLog(cluster.master.address, token=TOKEN))
        await eventually(lambda: _counts(log, "node-2", "node-3"), what="all nodes are whole")
        await asyncio.to_thread(cluster.kill, "node-3")
        await eventually(lambda: _counts(log, "node-2"), what="the master has lost node-3")
        yield daemon, log
        await asyncio.to_thread(daemon.terminate)
        assert daemon.process.returncode == 0


async def _counts(log: RawLog, *workers: str) -> bool:
    nodes = (await log.status()).nodes
    return {each.name for each in nodes if each.health == "HEALTHY" and not each.partial} - {"node-1"} == set(workers)


def logged(daemon: Daemon, event: str) -> list[str]:
    return [line for line in daemon.log.splitlines() if f" event={event} " in line]


async def test_reloaded_settings_apply_to_open_calls(idle: DevCluster) -> None:
    """min_nodes, the default write concern and its timeout change on a stream that was already open."""
    async with master_of(idle) as (daemon, log):
        await log.post(b"a majority is the default")

        edit_config(idle.master, min_nodes="all")
        await asyncio.to_thread(daemon.reload)
        with pytest.raises(Unavailable, match="min_nodes"):
            await log.post(b"with two of three")

        edit_config(idle.master, min_nodes=1, write_concern={"default": "all", "timeout": "50ms"})
        await asyncio.to_thread(daemon.reload)
        await log.post(b"all is the default now", id="all", w=2, timeout_s=60)  # the disk may need more than 50 ms
        with pytest.raises(WriteConcernTimeout):
            await log.post(b"all is the default now", id="all")

        edit_config(idle.master, write_concern={"timeout": "60s"})
        await asyncio.to_thread(daemon.reload)
        waiting = asyncio.create_task(log.post(b"until the third comes"))
        await eventually(lambda: _size_is(log, 4), what="it is in the log")

        await asyncio.to_thread(idle.start, "node-3")
        assert (await waiting).nodes == 3
        assert daemon.names().count("RELOADING") == 3
        told = [re.search(r'taken=\d msg="(.*)"', line) for line in logged(daemon, "reloaded")]
        assert [match and match[1] for match in told] == [
            "min_nodes 1 -> all",
            "write_concern.default majority -> all, write_concern.timeout 5s -> 50ms, min_nodes all -> 1",
            "write_concern.timeout 50ms -> 1m",
        ]


async def _size_is(log: RawLog, size: int) -> bool:
    return (await log.status()).size == size


async def test_the_log_level_and_format_change_with_the_next_line(idle: DevCluster) -> None:
    async with master_of(idle) as (daemon, _):
        edit_config(idle.master, log={"level": "debug", "format": "json"})
        await asyncio.to_thread(daemon.reload)
        edit_config(idle.master, log={"level": "warning", "format": "text"})
        await asyncio.to_thread(daemon.reload)

        lines = daemon.log.splitlines()  # lines about the dead node-3 can come at any time
        first, *later = dropwhile(lambda line: line.startswith("time="), lines)
        assert first.startswith('{"time":')
        assert '"msg":"log.level info -> debug, log.format text -> json"' in first
        assert not any(" level=info " in line or " level=debug " in line or "reloaded" in line for line in later)


async def test_keys_that_need_a_restart_are_reported_and_the_others_are_applied(idle: DevCluster) -> None:
    async with master_of(idle) as (daemon, log):
        listen = idle.master.address
        edit_config(idle.master, listen="127.0.0.1:1", reflection=False, limits={"payload": "2MiB"}, min_nodes="all")
        await asyncio.to_thread(daemon.reload)

        told = logged(daemon, "needs_restart")
        assert [re.findall(r" key=(\S+) ", line) for line in told] == [["listen"], ["limits.payload"], ["reflection"]]
        assert f"listen remains {listen} until a restart; the config specifies 127.0.0.1:1" in told[0]
        assert all("level=warning" in line for line in told)
        with pytest.raises(Unavailable, match="min_nodes"):
            await log.post(b"the rest is taken")
        statuses = [value for name, value in daemon.notifications if name == "STATUS"]
        assert statuses[-1].endswith("; reload: changing listen, limits.payload, reflection requires a restart")
        message = await log.status()
        assert "needs_restart" in [problem.reason for problem in message.problems]

        edit_config(idle.master, listen=listen, reflection=True, limits={"payload": "1MiB"}, min_nodes=1)
        await asyncio.to_thread(daemon.reload)
        statuses = [value for name, value in daemon.notifications if name == "STATUS"]
        assert "reload" not in statuses[-1]
        assert (await log.post(b"as before")).nodes == 2


async def test_an_invalid_config_changes_nothing_and_each_error_is_logged(idle: DevCluster) -> None:
    async with master_of(idle) as (daemon, log):
        good = idle.master.config_file.read_text()
        edit_config(idle.master, min_nodes="all", colour="red", limits={"window": "soon"})
        await asyncio.to_thread(daemon.reload)

        assert [re.findall(r": ([a-z.]+): ", line) for line in logged(daemon, "reload_refused")] == [
            ["colour"],
            ["limits.window"],
        ]
        statuses = [value for name, value in daemon.notifications if name == "STATUS"]
        assert "; reload rejected, nothing changed: 2 errors, starting with: " in statuses[-1]
        assert "colour: no such key" in statuses[-1]
        problems = {each.reason: each.text for each in (await log.status()).problems}
        assert "tokens still apply, including revoked tokens" in problems["reload_refused"]
        assert (await log.post(b"min_nodes is as it was")).nodes == 2

        for content in (b"", b"\xff\x00", b"cluster: [", b"- 1"):
            idle.master.config_file.write_bytes(content)
            await asyncio.to_thread(daemon.reload)
        idle.master.config_file.unlink()
        await asyncio.to_thread(daemon.reload)
        assert (await log.post(b"still as it was")).nodes == 2
        assert not logged(daemon, "reloaded")

        idle.master.config_file.write_text(good)
        await asyncio.to_thread(daemon.reload)
        assert len(logged(daemon, "reloaded")) == 1
        assert "reload_refused" not in [each.reason for each in (await log.status()).problems]


async def test_a_master_that_waits_for_its_workers_reloads_but_does_not_report_ready(idle: DevCluster) -> None:
    with Daemon(idle.master.config_file, env={"AUTH_TOKEN": TOKEN}) as master:
        await asyncio.to_thread(master.wait_status, "waiting")
        edit_config(idle.master, listen="127.0.0.1:1")
        master.process.send_signal(signal.SIGHUP)
        await asyncio.to_thread(master.wait_status, "reload: changing listen requires a restart")
        assert not {"READY", "RELOADING"} & set(master.names())


@pytest.mark.parametrize("at", ["net.grpc_tuning.tune", "server.daemon.startup.load_all", "net.event_loop.run"])
@pytest.mark.slow
async def test_a_reload_requested_during_startup_is_performed(at: str, idle: DevCluster) -> None:
    """SIGHUP arrives before the imports, while the node reads its key, and before its loop runs."""
    module, _, function = f"replicad.{at}".rpartition(".")
    asks_meanwhile = (
        "import os, signal, sys\n"
        f"import replicad.__main__, {module}\n"
        f"go_on = {module}.{function}\n"
        "def asked(*arguments, **named):\n"
        "    os.kill(os.getpid(), signal.SIGHUP)\n"
        "    return go_on(*arguments, **named)\n"
        f"setattr({module}, '{function}', asked)\n"
        "sys.exit(replicad.__main__.main())\n"
    )
    edit_config(idle.master, nodes=yaml.safe_load(idle.master.config_file.read_text())["nodes"][:1])
    command = [sys.executable, "-c", asks_meanwhile]
    with Daemon(idle.master.config_file, env={"AUTH_TOKEN": TOKEN}, command=command) as daemon:
        await asyncio.to_thread(daemon.wait_ready)
        await eventually(lambda: _has_reloaded(daemon), what="the config is read once more")
        await asyncio.to_thread(daemon.reload)
        assert len(logged(daemon, "reloaded")) == 2
        await asyncio.to_thread(daemon.terminate)


async def _has_reloaded(daemon: Daemon) -> bool:
    return bool(logged(daemon, "reloaded"))


async def test_concurrent_reloads_end_with_the_last_config(idle: DevCluster) -> None:
    async with master_of(idle) as (daemon, log):
        for level in ("debug", "warning", "debug", "info"):
            edit_config(idle.master, log={"level": level})
            daemon.process.send_signal(signal.SIGHUP)
        edit_config(idle.master, min_nodes="all")
        daemon.process.send_signal(signal.SIGHUP)
        await eventually(lambda: _refuses(log), what="all are asked for")


async def _refuses(log: RawLog) -> bool:
    try:
        await log.post(b"all are asked for, soon")
    except Unavailable:
        return True
    return False
