"""Test that errors reach OpenTelemetry SDKs in the form that the OTLP specification prescribes."""

import pytest

from replicad.errors import RateLimited
from replicad.gateway.ingest import _adapt_to_otlp
from replicad.gateway.problems import problem

PROTOBUF = "application/x-protobuf"


@pytest.mark.parametrize(("wait_s", "header"), [(0.2, None), (6, None), (40, "40")])
def test_retry_after_never_shortens_the_backoff_of_an_sdk(wait_s: float, header: str | None) -> None:
    error = RateLimited("slow down", retry_after_s=wait_s)
    response = problem(error)
    _adapt_to_otlp(response, error, PROTOBUF)
    assert (response.status, response.headers.get("Retry-After")) == (429, header)
    assert (response.content_type, response.body) == (PROTOBUF, b"\x12\x09slow down")  # field 2 of google.rpc.Status
