"""Tests for parsing HTTP request headers and query strings."""

from __future__ import annotations

import pytest
from aiohttp.test_utils import make_mocked_request

from replicad.errors import BadRequest
from replicad.gateway import requests
from replicad.log.record import MAX_HEADER_VALUE_BYTES
from replicad.security.roles import new_token
from replicad.v1 import log_pb2 as pb


def test_header_key_in_two_spellings_is_rejected() -> None:
    request = make_mocked_request("POST", "/v1/messages", {"Replicad-Headers": "a=1,%61=2"})
    with pytest.raises(BadRequest, match="each key only once"):
        requests.fill_post(request, pb.PostRequest())


@pytest.mark.parametrize("option", ["q=", "text=", "header=place="])
def test_a_filter_must_be_utf8(option: str) -> None:
    requests.list_options(make_mocked_request("GET", f"/v1/records?{option}caf%C3%A9%EF%BF%BD"))
    with pytest.raises(BadRequest, match="is not UTF-8"):
        requests.list_options(make_mocked_request("GET", f"/v1/records?{option}caf%E9"))


def test_a_token_at_the_cut_of_a_long_header_is_not_stored() -> None:
    token = new_token()
    padding = "." * (MAX_HEADER_VALUE_BYTES - len(token) + 1)
    request = make_mocked_request("POST", "/v1/messages?header=url:X-Url", {"X-Url": padding + token})
    post = pb.PostRequest()
    requests.fill_post(request, post)
    assert post.headers["url"] == f"{padding}[token]"


@pytest.mark.parametrize(
    "options",
    [
        "fields=a",
        "field=a",
        "format=csv&with_fields=true",
        "format=csv&fields=a,,b",
        f"format=csv&fields={'a,' * 64}a",
        "q=",
        "clock=x",
        "order=x",
        "cursor=1",
        "progress=true",
        "order=event&level=local",
        "order=event&format=csv&progress=true",
    ],
)
def test_an_option_of_a_list_is_never_ignored(options: str) -> None:
    with pytest.raises(BadRequest):
        requests.list_options(make_mocked_request("GET", f"/v1/records?{options}"))


@pytest.mark.parametrize("option", ["every=1h", "by=a", "top=3", "rarest=3", "distinct=a", "sum=a"])
def test_buckets_exclude_other_groupings(option: str) -> None:
    with pytest.raises(BadRequest, match="cannot be combined"):
        requests.count_options(make_mocked_request("GET", f"/v1/count?buckets=9&{option}"))
