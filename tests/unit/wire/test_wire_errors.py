"""Test that errors keep their class and ``applied`` state across the wire."""

from __future__ import annotations

import typing

import pytest
from google.protobuf.any_pb2 import Any

from replicad.errors import SERVICE_ERRORS, Applied, BadRequest, InternalError, RateLimited, ServiceError, Unavailable
from replicad.v1 import log_pb2 as public
from replicad.wire.errors import (
    TEXT_BYTES,
    error_from_detail,
    error_from_trailer,
    error_to_detail,
    failure,
)
from replicad.wire.v1 import raw_pb2


def facts(error: ServiceError) -> tuple[object, ...]:
    return (
        type(error),
        error.message,
        error.applied,
        error.offset,
        error.nodes,
        error.master,
        error.master_address,
        error.retry_after_s,
        error.variant,
    )


@pytest.mark.parametrize("kind", SERVICE_ERRORS.values())
def test_every_error_round_trips_through_the_detail_and_the_trailer(kind: type[ServiceError]) -> None:
    error = kind("why", offset=0, nodes=2, master="b", master_address="127.0.0.1:5", retry_after_s=1.5, variant="NEW")
    assert facts(error_from_detail(error_to_detail(error))) == facts(error)
    received = error_from_trailer(failure(error).trailer)
    assert received is not None
    assert facts(received) == facts(error)


def test_an_unknown_offset_is_not_offset_0() -> None:
    assert error_from_detail(error_to_detail(Unavailable())).offset is None


def test_the_trailer_is_a_google_rpc_status() -> None:
    status = raw_pb2.RpcStatus.FromString(failure(RateLimited("slow down")).trailer)
    assert (status.code, status.message) == (8, "slow down")
    [detail] = status.details
    assert detail.type_url == "type.googleapis.com/replicad.v1.ErrorDetail"
    assert public.ErrorDetail.FromString(detail.value).code == 429


def test_an_unknown_error_code_keeps_its_applied_state() -> None:
    error = error_from_detail(
        public.ErrorDetail(code=451, name="SEALED", applied=public.APPLIED_NO, message="the log is sealed")
    )
    assert isinstance(error, InternalError)
    assert error.applied is Applied.NO
    assert "451 SEALED: the log is sealed" in str(error)


def test_the_applied_state_of_a_known_error_comes_from_the_sender() -> None:
    assert (
        error_from_detail(public.ErrorDetail(name="UNAVAILABLE", applied=public.APPLIED_UNKNOWN)).applied
        is Applied.UNKNOWN
    )
    of_a_later_release: typing.Any = 99
    assert (
        error_from_detail(public.ErrorDetail(name="UNAVAILABLE", applied=of_a_later_release)).applied is Applied.UNKNOWN
    )
    assert Unavailable.applied is Applied.NO


def test_retry_after_is_rounded_up_and_fits_its_field() -> None:
    assert error_to_detail(RateLimited(retry_after_s=0.0001)).retry_after_ms == 1
    assert error_to_detail(RateLimited(retry_after_s=1e9)).retry_after_ms == 2**32 - 1


def test_a_message_that_is_not_encodable_as_utf8_is_still_sent() -> None:
    error = error_from_trailer(failure(InternalError("file \udcff")).trailer)
    assert error is not None
    assert error.message == "file \\udcff"


@pytest.mark.parametrize(
    "trailer",
    [
        b"",
        b"\xff\xff",
        raw_pb2.RpcStatus(details=[Any(type_url="type.googleapis.com/google.rpc.RetryInfo")]).SerializeToString(),
        raw_pb2.RpcStatus(
            details=[Any(type_url="type.googleapis.com/replicad.v1.ErrorDetail", value=b"\xff")]
        ).SerializeToString(),
    ],
)
def test_a_foreign_trailer_yields_no_error(trailer: bytes) -> None:
    assert error_from_trailer(trailer) is None


@pytest.mark.parametrize("letter", ["x", "\u00e9", "\U0001f600", "\udcff"])
def test_a_long_message_is_truncated_to_fit_the_grpc_trailers(letter: str) -> None:
    error = BadRequest(letter * 100_000, master="node-1")
    received = error_from_trailer(failure(error).trailer)
    assert isinstance(received, BadRequest)
    assert received.master == "node-1"
    assert received.message == failure(error).text
    assert received.message.endswith(" ...")
    assert 990 < len(received.message.encode()) <= TEXT_BYTES
    assert failure(BadRequest("x" * TEXT_BYTES)).text == "x" * TEXT_BYTES
