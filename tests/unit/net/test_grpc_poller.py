"""Commands such as `restore --join` call their peers from one event loop after another."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.programs import ROOT

#: Runs in its own process, because the log filter is global.
PROGRAM = """
import asyncio
from concurrent.futures import ThreadPoolExecutor

import grpc

from replicad.net.dial import Dial

server = grpc.server(ThreadPoolExecutor(1))
address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
server.start()

async def leave_operation_pending():
    channel = await Dial(address).connect()
    asyncio.create_task(channel.wait_for_state_change(grpc.ChannelConnectivity.READY))
    await asyncio.sleep(0)
    return channel

async def complete_operation(old_channel):
    await old_channel.close()
    channel = await Dial(address).connect()
    await channel.close()

asyncio.run(complete_operation(asyncio.run(leave_operation_pending())))
server.stop(None).wait()
"""


@pytest.mark.extended
def test_event_for_a_closed_loop_prints_no_traceback() -> None:
    process = subprocess.run([sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=True)
    assert "Traceback" not in process.stderr
