"""Run `pytest` in this directory. The tests require pytest-asyncio and replicad's gateway extra, for aiohttp."""

import re
from datetime import UTC, datetime
from html import unescape
from uuid import uuid4

import issuer
import pytest
from aiohttp.test_utils import TestClient, TestServer
from app import create_app

from replicad.client import Client, Forbidden

KEY = issuer.new_key()


@pytest.fixture
def replicad_tokens():
    return [issuer.tokens_entry(KEY)]


@pytest.fixture
async def browser(replicad_node):
    async with TestClient(
        TestServer(create_app(KEY, "https://audit.example.org")), headers={"Customer": "acme", "Actor": "anna"}
    ) as client:
        yield client


async def history(browser, url="/history", **headers):
    """Return the page's entries without their times, and the link to the next page."""
    response = await browser.get(url, headers=headers, raise_for_status=True)
    html = await response.text()
    older = re.search('href="(.*?)"', html)
    return re.findall("<li>(?:[^<]*? UTC: )?(.*?)</li>", html), older and unescape(older[1])


async def test_customers_see_only_their_own_history(browser):
    await browser.post(f"/refunds/{uuid4()}/9.90")
    assert await history(browser) == (["anna refunded 9.90"], None)
    assert await history(browser, Customer="other") == ([], None)
    for customer in ("*", "Acme"):
        assert (await browser.get("/history", headers={"Customer": customer})).status == 401


async def test_a_token_reads_only_its_customers_stream(browser):
    await browser.post(f"/refunds/{uuid4()}/9.90")
    await browser.post(f"/refunds/{uuid4()}/5.00", headers={"Customer": "other"})
    access = await (await browser.get("/token")).json()
    with Client(token=access["token"]) as client:
        assert [record.stream for record in client.list()] == ["customer.acme"]
        with pytest.raises(Forbidden):
            client.count(stream="customer.other")


async def test_pages_are_in_event_order_and_keep_the_filter(browser, replicad_node):
    for day in range(25, 0, -1):  # the newest event arrives first
        for actor in ("anna", "anna.berg"):
            event = {"time": datetime(2025, 3, day, tzinfo=UTC), "actor": actor, "amount": day}
            replicad_node.client.post(event, stream="customer.acme")
    first, older = await history(browser, "/history?actor=anna")
    second, end = await history(browser, older)
    assert (first + second, end) == ([f"anna refunded {day}" for day in range(25, 0, -1)], None)
    assert (await browser.get("/history?cursor=x")).status == 400


async def test_a_retried_refund_is_recorded_once(browser):
    url = f"/refunds/{uuid4()}"
    assert [(await browser.post(f"{url}/{amount}")).status for amount in ("1.00", "1.00", "2.00")] == [204, 204, 409]
    assert await history(browser) == (["anna refunded 1.00"], None)


async def test_erased_and_hostile_entries_are_displayed(browser, replicad_node):
    replicad_node.erase(replicad_node.client.post({"actor": "bo"}, stream="customer.acme").offset)
    await browser.post(f"/refunds/{uuid4()}/1.00", headers={"Actor": "<script>"})
    assert await history(browser) == (["&lt;script&gt; refunded 1.00", "(erased)"], None)
