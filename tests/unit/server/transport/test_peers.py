"""Tests for stopping a peer dialer, using fake connections. The integration tests cover normal operation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, Self, cast

import pytest

from replicad.config.limits import Timeouts
from replicad.config.live import LiveConfig
from replicad.config.model import NodeEntry
from replicad.config.tuning import Tuning
from replicad.core.effects import State
from replicad.process.logger import get_logger
from replicad.server.transport.peers.dialer import Dialer, StreamResult
from tests.support.ending_call import EndingCall, socket_closed_error
from tests.support.scripted_server import soon


class Channel:
    """A fake channel that connects at once and has one call."""

    def __init__(self, call: EndingCall) -> None:
        self._call = call

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        pass

    def stream_stream(self, path: str) -> Any:
        del path
        return lambda requests, metadata: self._call


class Peers:
    """Records the dialer's calls to the runtime."""

    def __init__(self) -> None:
        self.told: list[str] = []
        self.machine = SimpleNamespace(state=State.OPEN)

    def peer_up(self, peer: str, link: object) -> None:
        del link
        self.told.append(f"{peer} up")

    def peer_down(self, peer: str, link: object, reason: str) -> None:
        del link, reason
        self.told.append(f"{peer} down")


def dialer_to_n2(runtime: Any) -> Dialer:
    live = LiveConfig(cast(Any, SimpleNamespace(timeouts=Timeouts(), auth_token="")), Tuning(reconnect_max_s=0.0))
    node = NodeEntry("n2", "127.0.0.1:1", public_key="")
    return Dialer(node, runtime, live, tls=None, logger=get_logger("replicad"))


@pytest.mark.parametrize("end", [None, socket_closed_error])
async def test_a_dialer_stopped_while_its_stream_ends_does_not_redial(
    monkeypatch: pytest.MonkeyPatch, end: Callable[[], Exception] | None
) -> None:
    """For example, the peer ends the stream while this node steps down.

    Otherwise the node would stop with an internal error, or keep dialling as a worker.
    """
    call, peers = EndingCall(end), Peers()
    runtime: Any = peers
    monkeypatch.setattr("replicad.server.transport.peers.dialer.connected", lambda *_, **__: Channel(call))
    dialer = dialer_to_n2(runtime)
    task = asyncio.create_task(dialer.run())
    await soon(call.waited_for.wait())
    task.cancel()
    await soon(asyncio.wait([task]))
    assert task.cancelled()
    assert peers.told == ["n2 up", "n2 down"]


async def test_an_unreachable_worker_is_logged_once_and_again_only_after_a_change(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    streams = iter([(False, "refused")] * 3 + [(False, "no route")] * 2 + [(True, "ended")] + [(False, "no route")] * 2)

    async def stream(_: Dialer) -> StreamResult:
        with suppress(StopIteration):
            return StreamResult(*next(streams))
        raise asyncio.CancelledError

    monkeypatch.setattr(Dialer, "_stream", stream)
    dialer = dialer_to_n2(Peers())
    with caplog.at_level("INFO", "replicad"), suppress(asyncio.CancelledError):
        await dialer.run()
    assert caplog.messages == ["n2: refused", "n2: no route", "n2: no route"]
