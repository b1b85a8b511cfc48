"""Web UI tests in Chromium: what the page keeps, drops and says as a user moves on or the cluster fails."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

pytest.importorskip("selenium", reason="only in the environment for development")

from selenium.webdriver import ActionChains

from replicad.client import NewMessage
from replicad.query.formats.json_objects import MAX_DEPTH
from tests.support.browser import CHROMIUM, DRIVER, Browser, running_browser
from tests.support.page import (
    Site,
    activate,
    checked_page,
    close_record,
    post_and_wait,
    row,
    running_site,
    search,
    sign_in,
    state_of,
    visit,
    wait_for_total,
)
from tests.support.rawlog import new_id
from tests.support.waiting import PATIENCE_S, eventually_true

pytestmark = pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="install chromium and chromium-driver")

LIVE = ("#live-state.is-live", "Live, newest first")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with running_site(tmp_path_factory.mktemp("page"), nodes=3) as running:
        yield running


@pytest.fixture(scope="module")
def browser(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with running_browser(tmp_path_factory.mktemp("browser")) as running:
        yield running


@pytest.fixture
def page(browser: Browser, site: Site) -> Iterator[Browser]:
    with checked_page(browser, site) as signed_in:
        yield signed_in


def post_marked(site: Site, *events: Mapping[str, object]) -> tuple[str, list[int]]:
    """Post events, and return a query that finds only them and their offsets."""
    mark = new_id()
    offsets = post_and_wait(site, [NewMessage(event, headers={"mark": mark}) for event in events])
    return f"@header.mark:{mark}", offsets


@pytest.mark.parametrize("kind", ["csv", "evidence"])
def test_a_double_click_saves_one_file(page: Browser, site: Site, tmp_path: Path, kind: str) -> None:
    query, _ = post_marked(site, {"user": "anna"})
    visit(page, q=query)
    wait_for_total(page, 1)
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    ActionChains(page.driver).double_click(page.find(f"#{kind}")).perform()
    page.wait_for("#download-state", f"Saved records.{kind} with 1 record")
    eventually_true(lambda: [file.name for file in tmp_path.iterdir()] == [f"records.{kind}"], what="one file")


def test_live_resumes_when_a_record_is_closed(page: Browser, site: Site) -> None:
    [first] = post_and_wait(site, [NewMessage("resumed")])
    visit(page, q="resumed", live="true")
    page.wait_for(row(first))
    page.find(f"{row(first)} button").click()  # the mouse stays over the row
    page.wait_for("#payload-kind")
    [second] = post_and_wait(site, [NewMessage("resumed")])
    page.wait_for("#live-state", "new records available")
    close_record(page)
    page.wait_for(row(second))
    page.wait_for(*LIVE)


def test_live_ignores_the_time_range_and_keeps_it(page: Browser, site: Site) -> None:
    query, [offset] = post_marked(site, {"user": "anna"})
    state = {"q": [query], "since": ["2020-01-01"], "until": ["2020-02-01"]}
    visit(page, **state)
    wait_for_total(page, 0)
    activate(page, "Live")
    page.wait_for(row(offset))
    assert page.texts("#range-label") == ["Latest"]
    activate(page, "Live")
    wait_for_total(page, 0)
    assert state_of(page) == state


def test_a_filter_button_keeps_the_typed_text(page: Browser, site: Site) -> None:
    query, _ = post_marked(
        site, *({"user": user, "action": verb} for user in ("anna", "bob") for verb in ("in", "out"))
    )
    visit(page, q=query, by="user")
    wait_for_total(page, 4)
    page.find("#query").send_keys(" action:out")
    activate(page, "Include user: anna", "#fields")
    wait_for_total(page, 1)
    assert state_of(page)["q"] == [f'{query} action:out user:="anna"']


def test_undecided_records_are_counted_and_can_be_included(page: Browser, site: Site) -> None:
    padded = {"padding": json.loads("[" * MAX_DEPTH + "1" + "]" * MAX_DEPTH), "user": "anna"}
    query, [plain, hidden] = post_marked(site, {"user": "anna"}, padded)
    visit(page, q=f"{query} user:anna")
    page.wait_for("#total", "1 match, 1 undecided")
    assert page.texts("#rows .offset") == [str(plain)]
    activate(page, "Include them")
    page.wait_for("#total", "2 matches")
    assert page.texts("#rows .offset") == [f"{hidden} undecided", str(plain)]


def test_back_restores_searches_only_until_the_sign_out(page: Browser, site: Site) -> None:
    for query in ("first", "second", "third"):
        visit(page, **state_of(page) | {"tab": ""})
        search(page, query)
        page.wait_for("#canonical", query)
    page.driver.refresh()
    page.driver.back()
    page.wait_for("#canonical", "second")
    page.find("#sign-out").click()
    page.wait_for("#sign-in")
    for step in (page.driver.back, page.driver.back, page.driver.forward, page.driver.forward, page.driver.forward):
        step()
        page.wait_for("#sign-in")
        assert page.value("location.hash") == ""
    sign_in(page, site.proxy.url)
    page.wait_for("#board")


def test_without_a_majority_live_says_so_and_a_search_offers_stale_results(page: Browser, site: Site) -> None:
    query, [offset] = post_marked(site, {"user": "anna"})
    visit(page, q=query, live="true")
    page.wait_for(*LIVE)
    site.cluster.kill("node-2", "node-3")
    page.wait_for("#live-state:not(.is-live)", "nothing new can arrive")

    activate(page, "Live")
    page.wait_for("#failure", "No master has confirmed")
    assert page.texts("#rows tr, #stale") == []
    activate(page, "Show results that may be stale")
    page.wait_for(row(offset))
    wait_for_total(page, 1)
    page.wait_for("#stale", "recent records can be missing")
    assert page.accessibility_faults() == []

    site.cluster.start("node-2", "node-3", timeout_s=PATIENCE_S)
    post_and_wait(site, [NewMessage("recovered")])
    activate(page, "Search for complete results")
    wait_for_total(page, 1)
    assert page.texts("#stale") == []
