"""Tests for errors from requests that a worker forwards to the master."""

from __future__ import annotations

from unittest.mock import Mock

import grpc
import pytest
from grpc import aio

from replicad.errors import Unavailable
from replicad.server.transport.forwarding import _Connection


def test_a_master_without_the_method_needs_an_upgrade() -> None:
    on_failure = Mock()
    connection = _Connection(Mock(), is_current=lambda: True, on_failure=on_failure)
    with pytest.raises(Unavailable, match="upgrade the nodes"), connection.watching(Mock()):
        raise aio.AioRpcError(grpc.StatusCode.UNIMPLEMENTED, aio.Metadata(), aio.Metadata(), "Method not found!")
    on_failure.assert_not_called()
