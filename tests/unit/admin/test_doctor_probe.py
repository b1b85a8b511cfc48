"""Tests for the RPCs that `replicad-cli doctor` uses to probe a node."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from replicad.admin.doctor.probe import Probe, Prober
from replicad.errors import Forbidden
from replicad.wire import rpcs


@pytest.mark.parametrize("expected", [[rpcs.FULL_STATUS.path], [rpcs.FULL_STATUS.path, rpcs.PEER_STATUS.path]])
async def test_token_is_treated_as_node_token_only_after_rejection(
    expected: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    called = []

    async def ask(probe: Probe, _channel: object, method: str, *, with_token: bool) -> None:
        called.append(method)
        probe.error = None if with_token and method == expected[-1] else Forbidden("missing role")

    config: Any = SimpleNamespace(tls=None, tokens_file="tokens.yaml", auth_token="secret")
    prober = Prober(Mock(), config, {}, timeout_s=1)
    monkeypatch.setattr(prober, "_connect", AsyncMock())
    monkeypatch.setattr(prober, "_fetch_status", ask)
    probe = await prober.probe(Mock(address="127.0.0.1:1", mutual_address=""))
    assert (called, probe.error) == (expected, None)
