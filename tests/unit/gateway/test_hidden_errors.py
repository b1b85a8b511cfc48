"""Tests for the errors that the gateway hides from callers who may be customers."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from replicad.errors import OutcomeUnknown, ServiceError, Unauthorized, WriteConcernTimeout
from replicad.gateway.logins import HIDDEN_ERROR, Logins
from replicad.gateway.tuning import GatewayTuning
from replicad.security.roles import new_token


@pytest.mark.parametrize("error", [OutcomeUnknown("no response from 10.0.0.1"), WriteConcernTimeout("only on node-1")])
async def test_a_post_whose_token_is_revoked_meanwhile_still_learns_its_outcome(error: ServiceError) -> None:
    logins = Logins(AsyncMock(), GatewayTuning())
    token = new_token()
    peer = "ipv4:192.0.2.1:1"

    async def post() -> None:
        await logins.verify(token, peer, timeout_s=1)
        with pytest.raises(Unauthorized):
            await logins.failed(token, peer, Unauthorized())
        await logins.failed(token, peer, error)

    with pytest.raises(ServiceError) as caught:
        await post()
    assert (caught.value.message, caught.value.applied) == (HIDDEN_ERROR, error.applied)
