"""Web UI search tests in Chromium, using the sample events from ``make run``."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator, Sequence
from typing import Any
from urllib.parse import urlencode

import pytest

from replicad.client.explanation import explanation_of
from replicad.query.hints import HintCode, hint_json
from replicad.v1 import log_pb2 as pb

pytest.importorskip("selenium", reason="only in the environment for development")

from datetime import UTC, date, datetime
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.support.select import Select

from replicad.client import NewMessage
from replicad.ingest.journal import parse_journal
from replicad.text.units import parse_filter_time
from replicad.text.zones import parse_zone
from scripts.sample_events import EVENTS, FIRST_IP, GUESSES, SECOND_ACCOUNT, sample_events
from tests.support.browser import CHROMIUM, DRIVER, Browser, running_browser
from tests.support.gateway import TOKEN
from tests.support.page import (
    ENDLESS,
    Site,
    activate,
    change_requests,
    checked_page,
    close_record,
    column,
    downloaded_csv,
    open_record,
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
from tests.support.sources import VECTORS, entries_of
from tests.support.waiting import eventually_true

pytestmark = pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="install chromium and chromium-driver")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with running_site(tmp_path_factory.mktemp("page"), nodes=1) as running:
        yield running


@pytest.fixture(scope="module")
def browser(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with running_browser(tmp_path_factory.mktemp("browser")) as running:
        yield running


@pytest.fixture
def page(browser: Browser, site: Site) -> Iterator[Browser]:
    with checked_page(browser, site) as signed_in:
        yield signed_in


@pytest.fixture(scope="module")
def sample(site: Site) -> list[int]:
    """The offsets of the sample events, which are in the stream "sample". The break-in is on 25 March 2025."""
    events = sample_events(date(2025, 3, 31))
    return post_and_wait(site, [NewMessage(event, id=f"sample:{event['id']}") for event in events])


def post_marked(site: Site, payloads: Sequence[Any], **headers: str) -> str:
    """Post records and return a query that matches only them."""
    stream = f"s{new_id()}"
    post_and_wait(site, [NewMessage(payload, id=f"{stream}:{new_id()}", headers=headers) for payload in payloads])
    return f"@stream:{stream}"


def titles(page: Browser) -> list[str]:
    return page.texts("#titles bdi")


def test_break_in_is_found_and_verified(page: Browser, sample: list[int]) -> None:
    visit(page, stream="sample")
    wait_for_total(page, EVENTS)
    assert state_of(page)["clock"] == ["event"]  # by arrival time, all events would fall into a few bars
    assert titles(page) == ["user", "action", "outcome", "target", "ip", "Summary"]
    bottom = "document.querySelector(arguments[0]).getBoundingClientRect().bottom"
    assert page.value(bottom, "#rows tr:nth-child(18)") <= page.value(bottom, "#scroller") <= 768

    activate(page, "Values of outcome")
    activate(page, "Include outcome: failure")
    activate(page, "Values of ip")
    page.wait_for(".values li:first-child", f"{FIRST_IP} {GUESSES}")
    activate(page, f"New search for ip: {FIRST_IP}")
    activate(page, "Exclude outcome: failure")
    page.wait_for("#rows-state", "Found 3 records")
    assert column(page, "action") == ["role.grant", "user.create", "login"]
    assert column(page, "target")[0] == f"user/{SECOND_ACCOUNT}"

    search(page, f"user:{SECOND_ACCOUNT}")
    page.wait_for("#rows-state", "Found 4 records")
    assert column(page, "action") == ["supplier.update", "report.export", "setting.update", "login"]
    assert "bank account" in page.texts("#rows .summary")[0]
    page.find("#rows .time").click()
    page.wait_for("#proof", "Verified")


def test_the_rarest_values_are_one_click_away(page: Browser, site: Site) -> None:
    query = post_marked(site, [{"n": number} for number in range(1, 13) for _ in range(number)])
    visit(page, q=query, by="n")
    page.wait_for(".top", "Top 10 of 12 values")
    assert page.texts(".share") == [f"{number} {number}" for number in range(12, 2, -1)]
    activate(page, "Rarest values of n")
    page.wait_for(".top", "Rarest 10 of 12 values")
    assert page.texts(".share") == [f"{number} {number}" for number in range(1, 11)]
    assert page.value("document.activeElement.ariaLabel") == "Rarest values of n"


def test_headers_sort_the_rows_and_the_csv(page: Browser, site: Site, tmp_path: Path) -> None:
    query = post_marked(site, [{"time": f"2023-05-0{day}T10:00:00Z", "n": day} for day in (2, 3, 1)])
    change_requests(page, "url.replace(/limit=[0-9]+/, 'limit=2')")
    visit(page, q=query, clock="event", order="arrival", column="n", oldest="true")
    page.wait_for("#rows-state", "earliest arrival first")
    assert column(page, "n") == ["2", "3", "1"]
    activate(page, "Happened (UTC), unsorted")
    page.wait_for("#rows-state", "latest event first")
    assert column(page, "n") == ["3", "2", "1"]
    activate(page, "Happened (UTC)")
    page.wait_for("#rows-state", "earliest event first")
    assert column(page, "n") == [line[-1] for line in downloaded_csv(page, tmp_path)[1:]] == ["1", "2", "3"]


def test_rows_are_sorted_by_the_clock_that_is_shown(page: Browser, site: Site) -> None:
    visit(page, q=post_marked(site, [{"time": f"2023-05-0{day}", "n": day} for day in (2, 3, 1)]), column="n")
    page.wait_for("#rows-state", "latest event first")  # imported events select the event clock
    assert column(page, "n") == ["3", "2", "1"]
    activate(page, "Record")
    page.wait_for("#rows-state", "latest arrival first")
    assert column(page, "n") == ["1", "3", "2"]


def test_streams_menu_lists_the_streams(page: Browser, site: Site) -> None:
    stream = post_marked(site, ["line"] * 7).removeprefix("@stream:")
    visit(page, q="line")
    page.find("#streams-menu summary").click()
    activate(page, f"{stream} 7")
    page.wait_for("#scope", stream)
    page.find("#streams-menu summary").click()
    page.wait_for("#stream-list", "All streams")
    activate(page, "All streams", "#stream-list")
    assert "stream" not in state_of(page)


def test_recent_searches_are_offered_until_sign_out(page: Browser, site: Site) -> None:
    def offers() -> list[str]:
        visit(page)
        page.wait_for("#total", " match")
        page.find("#query").click()
        return page.texts("#offers .offer")

    queries = [post_marked(site, ["line"] * count) for count in (1, 2)]
    for count, query in enumerate(queries, start=1):
        visit(page, q=query)
        wait_for_total(page, count)
    visit(page, q="(invalid")
    page.wait_for("#fault-text")
    page.driver.refresh()
    page.wait_for("#board")
    assert offers()[:2] == queries[::-1]
    page.press(Keys.ARROW_DOWN, Keys.ARROW_DOWN, Keys.ENTER)
    wait_for_total(page, 1)

    page.find("#sign-out").click()
    page.wait_for("#sign-in")
    assert page.value("sessionStorage.length") == 0
    sign_in(page, site.proxy.url)
    page.wait_for("#board")
    assert offers() == []


@pytest.mark.parametrize(
    ("since", "until", "ticks"),
    [
        ("2023-05-01T10:00", "2023-05-01T11:00", ["May 1 10:00", "10:15", "10:30", "10:45"]),
        ("2023-05-01", "2023-05-08", ["May 1", "May 2", "May 3", "May 4"]),
        ("2023-04-05", "2023-06-10", ["Apr 10", "Apr 17", "Apr 24", "May 1"]),  # Mondays
        ("2022-10-20", "2023-08-01", ["Nov 2022", "Dec", "2023", "Feb"]),
        ("2014-06-01", "2024-01-01", ["2015", "2016", "2017", "2018"]),
    ],
)
def test_chart_ticks_follow_the_calendar(page: Browser, site: Site, since: str, until: str, ticks: list[str]) -> None:
    visit(page, q=post_marked(site, [{"time": "2023-05-01T10:30:00Z"}]), clock="event", since=since, until=until)
    page.wait_for("#ticks span")
    assert page.texts("#ticks span")[:4] == ticks


def test_values_are_measured_and_split_the_chart(page: Browser, site: Site) -> None:
    events = [("a", 1), ("a", 1), ("a", 1), ("b", 2**53 + 1), ("b", "many")]
    visit(page, q=post_marked(site, [{"ip": ip, "n": n} for ip, n in events]), by="ip")
    activate(page, "Split chart by ip")
    page.wait_for(".series")
    assert page.texts(".series") == ["a 3", "b 2"]
    Select(page.find(".top select")).select_by_value("distinct:n")
    page.wait_for(".values", "b 2a 1")
    Select(page.find(".top select")).select_by_value("sum:n")
    page.wait_for(".values", "b 9,007,199,254,740,993a 3")
    page.wait_for("#hints-toggle", "1 warning")


def test_values_show_when_they_were_seen(page: Browser, site: Site) -> None:
    now = datetime.now(UTC).isoformat()
    events = [("a", "2025-03-14T09:30:00Z"), ("a", now), ("b", now)]
    visit(page, q=post_marked(site, [{"ip": ip, "time": time} for ip, time in events]), by="ip", clock="event")
    page.wait_for(".values", "a 2")
    Select(page.find(".top select")).select_by_visible_text("First and last seen")
    page.wait_for(".values", "First 2025-03-14 09:30:00")
    Select(page.find(".top select")).select_by_visible_text("New in 7 days")
    page.wait_for(".top", "1 value")
    assert page.texts(".values li")[0].startswith("b 1")


def test_hints_count_and_link_to_their_records(page: Browser, site: Site) -> None:
    visit(page, q=post_marked(site, [SYSLOG + "cron[7]: started", "undated", "undated"]), clock="event")
    page.wait_for("#notes", "1 record with an assumed year")
    assert page.texts("#hints-toggle, .has-warnings, #notes .detail") == ["2 notes"]
    activate(page, "2 records without an event time")
    wait_for_total(page, 2)
    page.find("#query").send_keys(" message:starte", Keys.ARROW_DOWN, Keys.ENTER)
    assert str(page.find("#query").get_property("value")).endswith(' message:="started" ')


def test_value_in_text_hint_links_to_the_lines(page: Browser, site: Site) -> None:
    query = post_marked(site, [{"user": "mira"}, "login of mira", "login of bo"])
    visit(page, q=f"{query} user:mira")
    wait_for_total(page, 1)
    activate(page, "1 record with the value in text, but without user")
    page.wait_for("#rows", "login of mira")
    wait_for_total(page, 1)


def test_a_long_value_takes_one_line_until_hover_or_focus(page: Browser, site: Site) -> None:
    def overlay() -> str:
        return str(page.value("getComputedStyle(document.querySelector('.values li'), '::after').content"))

    path = "/a/long/path" * 25
    visit(page, q=post_marked(site, [{"path": path}, {"path": path}, {"path": "/"}]), by="path")
    page.wait_for(".top", "2 values")
    long, short = page.value("[...document.querySelectorAll('.values li')].map((item) => item.offsetHeight)")
    assert (long, overlay()) == (short, "none")
    page.find(".rare").send_keys(Keys.TAB)
    assert overlay() == f'"{path}"'
    page.find("#query").click()
    assert overlay() == "none"
    ActionChains(page.driver).move_to_element(page.find(".values .value")).perform()
    assert overlay() == f'"{path}"'


def test_a_slow_count_shows_progress_and_a_late_error(page: Browser, site: Site) -> None:
    page.value("""void (window.trueFetch ??= fetch, fetch = async (url, options) => url.includes("v1/count")
        ? new Response(new ReadableStream({ start: (body) => window.counted = body })) : trueFetch(url, options))""")
    visit(page, q=post_marked(site, ["one"]))
    page.wait_for("#total", "Counting")
    send = "counted.enqueue(new TextEncoder().encode(JSON.stringify(arguments[0]) + '\\n'))"
    page.value(send, {"progress": 0.25})
    page.wait_for("#total", "25%")
    page.value(f"({send}, counted.close())", {"problem": {"status": 503, "detail": "no node"}})
    page.wait_for("#chart-note", "no node")


def test_records_without_a_value_are_counted_apart(page: Browser, site: Site) -> None:
    values = [{"n": number} for number in range(12)] * 4
    query = post_marked(site, [*values, {}, {"n": None}, {"n": {"inner": 1}}])
    for rare in ("", "n"):  # their row is among the rarest, but not among the top
        visit(page, q=f'"no such words"OR {query}', by="n", rare=rare)
        page.wait_for(".values", "absent")
        page.wait_for(".top", "10 of 12 values")
        assert page.texts(".share")[10:] == ["absent 2", "an object 1"]
    activate(page, "Include records without n")
    wait_for_total(page, 2)
    page.wait_for(".top", "0 values")


def test_white_space_and_invisible_characters_tell_values_apart(page: Browser, site: Site) -> None:
    users = ["a b", "a b ", " a b", "a  b", "a\tb", "a\xa0b", "a b\ufe0f", "a b\u034f", "a b\u3164", "a b\n"]
    visit(page, q=post_marked(site, [{"user": user} for user in users]), by="user")
    page.wait_for(".top", "10 values")
    for texts in (column(page, "user"), page.texts(".share .value")):
        seen = {" ".join(re.sub("[\ufe0f\u034f\u3164]", "", text).split()) for text in texts}
        assert len(seen) == len(users)
    open_record(page, int(page.texts("#rows .offset")[-2]))
    assert page.texts("#record-fields .value") == ["a b\N{OPEN BOX}"]


def test_a_forged_time_is_not_taken_for_sorted_and_can_be_found(page: Browser, site: Site) -> None:
    query = post_marked(site, [{"time": "9999-12-31T23:59:59Z"}, {"time": "2023-05-01T10:00:00Z"}])
    visit(page, q=query, clock="event", order="arrival")
    wait_for_total(page, 2)
    assert page.texts("th.clock") == ["Happened (UTC), unsorted"]
    page.wait_for("#chart-note", "1 second per bar")
    activate(page, "Not in the chart: 1 record dated in the future")
    page.wait_for("#rows-state", "Found 1 record")
    page.wait_for("#rows", "9999-12-31")
    visit(page, q=query, clock="event", until="2024-01-01", live="true")  # the range would hide every new record
    page.wait_for(".is-live")
    page.wait_for("#rows", "9999-12-31")


def test_implausible_dates_do_not_flatten_the_chart(page: Browser, site: Site) -> None:
    days = ["1970-01-02", "2023-05-01", "2023-05-02", "2023-05-03", "2100-01-01", "9999-01-01"]
    visit(page, q=post_marked(site, [{"time": f"{day}T10:00:00Z"} for day in days]), clock="event")
    wait_for_total(page, 6)
    page.wait_for("#chart-note", "Drag to zoom")
    assert len(page.texts("#bars .has-matches")) == 3
    page.wait_for("#outliers", "2 records dated in the future")
    activate(page, "Not in the chart: 1 record dated years earlier")
    wait_for_total(page, 1)


def test_a_csv_with_fewer_records_than_the_total_says_so(page: Browser, site: Site, tmp_path: Path) -> None:
    visit(page, q=post_marked(site, ["dropped", "kept"]))
    wait_for_total(page, 2)
    change_requests(page, 'url.replace("format=csv", "format=csv&text=kept")')
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    activate(page, "Download CSV")
    page.wait_for("#download-state", "Saved records-incomplete.csv with 1 record.")


def test_the_keyboard_gets_past_the_fields_and_back(page: Browser, site: Site) -> None:
    query = post_marked(site, ["one"])
    visit(page, q=query)
    wait_for_total(page, 1)
    page.find("#live").send_keys(Keys.TAB)
    page.press(Keys.ENTER)
    assert page.value("document.activeElement.ariaLabel").startswith("Open record")
    page.press("/", Keys.END, "/")
    assert page.value("document.activeElement.value") == f"{query}/"


def test_the_query_box_completes_names_and_values(page: Browser, site: Site) -> None:
    query = post_marked(site, [{"zip code": "A 1"}, {"zip code": "B 2"}, {"unzipped": 1}])
    visit(page, q=query)
    page.wait_for("#rows-state", "Found 3 records")
    box = page.find("#query")
    box.send_keys(' "a zip')
    assert page.texts("#offers") == []
    box.send_keys(Keys.BACKSPACE * 6, "-ZIP")
    assert page.texts("#offers .offer") == ["zip code", "unzipped"]
    page.press(Keys.ESCAPE)
    assert box.get_attribute("aria-expanded") == "false"
    page.press(Keys.ARROW_DOWN, Keys.ENTER)
    assert page.texts("#offers .offer") == ["A 1", "B 2"]
    page.touch("#offer-1", 0.1)
    eventually_true(lambda: box.get_property("value") == f'{query} -zip\\ code:"B 2" ', what="the value is completed")
    page.press(Keys.ENTER)
    page.wait_for("#rows-state", "Found 2 records")


def test_an_invalid_query_is_shown_with_its_place(page: Browser, site: Site) -> None:
    mark = new_id()
    post_and_wait(site, [NewMessage("-Failed from 10.0.0.1", headers={"mark": mark, "path": "/*"})])
    visit(page, q="none")
    search(page, ' "\U00020000<b>" -Failed')
    page.wait_for("#fault-text", "position 9")
    assert page.texts("#fault-place mark") == ["-"]
    assert page.value("document.activeElement.selectionStart") == 9  # one character takes two UTF-16 code units
    assert page.texts("#rows tr, #bars, #explanation, b") == []
    for query in ("unit=ssh.service", "author=shop", '"id"="a b"', 'user="Anna B"', "user=system:admin"):
        page.driver.get(f"{site.proxy.url}#{urlencode({'q': query})}")
        page.wait_for("#fault-place", query)
        assert ("@author:" in page.texts("#fault-text")[0]) == (query == "author=shop")
    search(page, f'mark:{mark} "-Failed" 10.0.0.0/8 path:"/*" NOT (from AND x)')
    page.wait_for("#rows-state", "Found 1 record")
    assert page.texts("#query-fault") == []
    assert page.texts("#rows .payload mark") == ["Failed"]


def test_field_hint_is_shown_once_and_cleared_by_page_without_it(page: Browser, site: Site) -> None:
    def hints(records: int, *names: str) -> list[dict[str, object]]:
        unknown = [pb.UnknownField(name=name, searched_records=records) for name in names]
        return list(map(hint_json, explanation_of(pb.Explanation(unknown_fields=unknown)).hints))

    script = """return import(new URL("hints.js", document.querySelector("script[type=module]").src))
        .then(({ mergeHints }) => mergeHints(...arguments))"""
    wrong_type = hint_json(HintCode.WRONG_TYPE.hint("no number", field="n", type="number"))
    merged = page.driver.execute_script(script, [*hints(5, "a", "b"), wrong_type], [*hints(9, "a", "c"), wrong_type])
    assert merged == [*hints(5, "a"), wrong_type]
    assert page.driver.execute_script(script, [wrong_type], []) == []


def test_the_list_of_fields_says_how_to_find_an_older_one(page: Browser, site: Site) -> None:
    query = post_marked(site, [{"outcome": "failure"}, *["plain text"] * 500])
    visit(page, q=query)
    page.wait_for("#fields-state", "the newest 500 matches. To find others, search for NAME:*")
    search(page, f"{query} outcome:*")
    page.wait_for("#field-lists", "outcome")
    assert page.texts("#fields-state") == []


def test_csv_marks_an_event_without_a_time(page: Browser, site: Site, tmp_path: Path) -> None:
    query = post_marked(site, [{"time": "2025-03-01T10:00:00Z"}, "undated"])
    visit(page, q=query, clock="event")
    wait_for_total(page, 2)
    assert [line[2] for line in downloaded_csv(page, tmp_path)] == ["'@undated", "true", "false"]


def test_record_says_that_a_reserved_key_is_not_a_field(page: Browser, site: Site) -> None:
    name = f"urn:x:{new_id()}"
    [offset] = post_and_wait(site, [NewMessage({"@id": name})])
    visit(page, q=f'"{name}"', record=offset)
    page.wait_for("#record-fields", "reserved keys like @id")
    wait_for_total(page, 1)


def test_rows_counts_and_csv_are_of_one_moment(page: Browser, site: Site, tmp_path: Path) -> None:
    mark = new_id()
    offsets = post_and_wait(site, [NewMessage(f"={number}", headers={"mark": mark}) for number in range(1030)])
    visit(page, q=f"mark:{mark} @author:token", since="1h")
    page.wait_for("#rows-state", "Showing the latest 50 matches by arrival time.")
    assert page.texts("#rows .offset") == list(map(str, offsets[:-51:-1]))
    post_and_wait(site, [NewMessage("too late", headers={"mark": mark})])
    wait_for_total(page, 1030)
    page.value("document.getElementById('older').scrollIntoView()")
    page.wait_for("#rows-state", "Showing the latest 100 matches by arrival time.")
    activate(page, "Values of @author")
    page.wait_for(".values", "token 1,030")

    head, *lines = downloaded_csv(page, tmp_path)
    page.wait_for("#download-state", "Saved records.csv with 1,030 records.")
    assert head == ["'@offset", "'@time", "mark", "'@payload"]
    assert [line[-1] for line in lines] == [f"'={number}" for number in reversed(range(1030))]
    [since] = {parse_qs(urlsplit(url).query)["since"][0] for url in site.proxy.urls if mark in url and "since=" in url}
    assert since.endswith("Z")
    activate(page, "Search")
    wait_for_total(page, 1031)


def test_rows_do_not_wait_for_counts_and_a_new_search_cancels_them(page: Browser, site: Site) -> None:
    query = post_marked(site, ["one"])
    visit(page, q=query, by="@author")
    page.wait_for(".values", "token 1")
    visit(page, q=f"{query} NOT {ENDLESS}", by=["@author", *"abcdefg"])  # more counts than a browser has connections
    page.wait_for("#rows tr")
    eventually_true(lambda: len(site.proxy.endless_counts) == 2, what="two counts run")
    open_record(page, int(page.texts("#rows .offset")[0]))
    close_record(page)
    assert page.texts("#total, #bars, .share") == ["Counting…"]
    began = time.monotonic()
    search(page, query)
    wait_for_total(page, 1)
    eventually_true(lambda: not site.proxy.endless_counts, what="the counts have ended")
    assert time.monotonic() - began < 30  # the UI would time out after 35 s anyway


def test_the_fields_of_few_matches_cost_no_search_of_their_own(page: Browser, site: Site) -> None:
    query = post_marked(site, ["one", "two", "three"])
    page.value("window.urls = []")
    change_requests(page, "(urls.push(url), url.replace(/limit=[0-9]+/, 'limit=1'))")  # as if they were far apart
    visit(page, q=query)
    page.wait_for("#rows-state", "Found 3 records")
    assert "v1/fields" not in page.value("urls.join()")


def test_a_failed_count_leaves_the_rows_and_no_number(page: Browser, site: Site) -> None:
    visit(page, q=post_marked(site, ["one"]), by="@author")
    page.wait_for(".values", "token 1")
    change_requests(page, 'url.replace("v1/count", "v1/none")')
    activate(page, "Search")
    page.wait_for("#total", "Not counted")
    page.wait_for(".top", "Not counted")
    page.wait_for("#rows-state", "Found 1 record")
    assert page.texts("#bars, .share") == []


def test_a_range_that_hides_matches_leads_to_them(page: Browser, site: Site) -> None:
    times = ["2023-05-01T10:00:00Z", "2023-05-01T10:00:02Z", "2023-05-09T10:00:00Z"]
    query = post_marked(site, [{"time": text} for text in times])
    visit(page, q=query, since="2023-05-01 10:00:01", until="2023-06-01")
    page.wait_for("#rows-state", "No matching records")
    page.wait_for("#notes", "use the 'event' clock")
    activate(page, "Switch the clock")
    page.wait_for("#canonical", "AND @event_time:")
    wait_for_total(page, 2)
    page.wait_for("#rows-state", "Found 2 records")
    assert page.texts("#rows .time") == ["2023-05-09 10:00:00", "2023-05-01 10:00:02"]
    assert page.texts("th.clock") == ["Happened (UTC)"]
    assert "' clock" not in "".join(page.texts("#notes"))
    page.find("#bars").send_keys(Keys.HOME, Keys.ENTER)  # this bucket also contains the event before `since`
    page.wait_for("#rows-state", "Found 1 record")
    page.wait_for("#outside", "2 more outside this time range")
    activate(page, "Search all time")
    wait_for_total(page, 3)
    page.find("#time-menu summary").click()
    activate(page, "Last 7 days")
    wait_for_total(page, 0)
    assert state_of(page)["since"] == ["7d"]
    visit(page, since="recently")
    page.wait_for("#failure", "is not a valid time")


@pytest.mark.parametrize("device", ["mouse", "finger", "keyboard"])
def test_the_chart_zooms_and_back_returns(page: Browser, site: Site, device: str) -> None:
    query = post_marked(site, [{"time": f"2023-05-01T10:00:{second:02}Z"} for second in range(30)])
    visit(page, q=query, clock="event")
    wait_for_total(page, 30)
    bars = page.find("#bars")
    if device == "mouse":  # from right to left
        ActionChains(page.driver).drag_and_drop(
            page.find("#bars :nth-child(4)"), page.find("#bars :nth-child(2)")
        ).perform()
    elif device == "finger":
        page.touch("#bars", 1.5 / 30, 2.5 / 30, 3.5 / 30)
    else:
        bars.send_keys(Keys.HOME, Keys.ARROW_RIGHT, Keys.SHIFT, Keys.ARROW_RIGHT * 2)
        assert bars.get_attribute("aria-valuetext") == "2023-05-01 10:00:01 to 2023-05-01 10:00:04: 3 records"
        page.press(Keys.ENTER)
    page.wait_for("#rows-state", "Found 3 records")
    assert state_of(page)["since"] == ["2023-05-01T10:00:01Z"]
    page.driver.back()
    page.wait_for("#rows-state", "Found 30 records")


def test_surrounding_records_follow_the_clock(page: Browser, site: Site) -> None:
    stream = f"s{new_id()}"
    seconds = [n % 3 if n < 120 else 1 for n in range(140)]  # more ties than one load
    events = [NewMessage({"time": 1_700_000_000 + second}, id=f"{stream}:{n}") for n, second in enumerate(seconds)]
    offsets = post_and_wait(site, events)
    newest_first = [str(offset) for _, offset in sorted(zip(seconds, offsets, strict=True), reverse=True)]
    middle = newest_first.index(str(offsets[91]))
    visit(page, stream=stream, clock="event", record=offsets[91])
    page.wait_for("#payload")
    activate(page, "Surrounding records")
    page.wait_for("#rows tr:nth-child(51)")
    assert page.texts("#rows .offset") == newest_first[middle - 25 : middle + 26]
    for button, rows in (("#older", 76), ("#newer", 101), ("#older", 121), ("#newer", 140)):
        page.find(button).click()
        page.wait_for(f"#rows tr:nth-child({rows})")
    assert (page.texts("#rows .offset"), page.texts("#older, #newer")) == (newest_first, [])

    visit(page, stream=stream, clock="arrival", around=offsets[91])
    page.wait_for("#around-order", "arrival")
    page.wait_for("#rows tr:nth-child(51)")
    assert page.texts("#rows .offset") == list(map(str, offsets[116:65:-1]))


def test_local_times_follow_summer_time(page: Browser, site: Site) -> None:
    times = ["2023-10-28T22:30:00Z", "2023-10-29T00:30:00Z", "2023-10-29T01:30:00Z"]
    page.driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Europe/Berlin"})
    visit(page, q=post_marked(site, [{"time": text} for text in times]), clock="event")
    page.find("#time-menu summary").click()
    page.find("#since").send_keys("2023-03-26 02:30")  # skipped by DST
    Select(page.find("#zone")).select_by_value("local")
    page.find("#since").send_keys(Keys.ENTER)
    page.wait_for("#range-fault", "is not a valid time in Europe/Berlin")
    page.find("#since").clear()
    page.find("#since").send_keys("2023-10-29 01:00")
    page.find("#until").send_keys("2023-10-30", Keys.ENTER)
    page.wait_for("#rows-state", "Found 2 records")
    assert page.texts("#rows .time") == ["2023-10-29 02:30:00 +01:00", "2023-10-29 02:30:00 +02:00"]
    assert state_of(page)["since"] == ["2023-10-28T23:00:00Z"]
    assert state_of(page)["until"] == ["2023-10-29T23:00:00Z"]
    page.wait_for("#ticks", "12:00")


@pytest.mark.parametrize("text", ["today", "yesterday", "1mo", "15mo ago"])
def test_days_and_months_are_those_of_the_gateway(page: Browser, text: str) -> None:
    page.driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Europe/Berlin"})
    now = datetime(2025, 3, 30, 22, 30, tzinfo=UTC)
    script = "import('./static/times.js').then((times) => times.calendarMs(arguments[0], 'local', arguments[1]))"
    expected = parse_filter_time(text, now=now, zone=parse_zone("Europe/Berlin"))
    assert page.value(script, text, 1000 * now.timestamp()) == 1000 * expected.timestamp()
    visit(page, q=new_id())
    page.find("#time-menu summary").click()
    page.find("#since").send_keys(text, Keys.ENTER)
    page.wait_for("#range-label", "Since 20")


LOGINS = [
    {"seq": n, "zone": "a", "region": "b", "app": "c", "pod": "d", "v": 1, "user": "bo", "rc": n % 2} for n in range(4)
]
KUBERNETES = {"auditID": "1", "verb": "delete", "user": {"username": "mira"}, "responseStatus": {"code": 403}}
CLOUDTRAIL = {"eventVersion": "1", "eventSource": "s3", "eventName": "GetObject", "errorCode": "AccessDenied"}
OPENTELEMETRY = {"body": "paid", "severity_text": "INFO", "resource": {"service.name": "shop"}, "attributes": {"n": 7}}
SYSLOG = "Dec  1 11:00:00 web-1 "
SSH = "Failed password for root from 192.0.2.7 port 22 ssh2"
SSH_ENTRY = {
    "__CURSOR": "1",
    "_HOSTNAME": "web-1",
    "_UID": "0",
    "_COMM": "sshd",
    "SYSLOG_IDENTIFIER": "sshd",
    "MESSAGE": SSH,
}
SUDO = "bo : PWD=/ ; USER=root ; COMMAND=/bin/ls"
AUDITD = 'type=SYSCALL msg=audit(1700000000.000:7): arch=c000003e auid=1000 exe="/bin/ls" key="exec"'
ACCESS = '192.0.2.7 - - [01/Dec/2023:11:00:00 +0000] "GET /a HTTP/1.1" 404 5 "-" "curl"'


@pytest.mark.parametrize(
    ("payloads", "headers", "cells"),
    [
        ([KUBERNETES], {}, ["mira", "delete", "", "", "403", ""]),
        ([CLOUDTRAIL], {}, ["", "GetObject", "AccessDenied", "", "eventSource: s3"]),
        ([OPENTELEMETRY], {}, ["shop", "INFO", "paid attributes.n: 7"]),
        (["paid"], {"logger": "shop", "level": "INFO", "time": "2023-05-01"}, ["INFO", "shop", "paid"]),
        (["plain text"], {}, ["token", "plain text"]),
        ([SYSLOG + "cron[7]: started"], {}, ["web-1", "cron", "started"]),
        ([f"{SYSLOG}sshd[7]: {SSH}"], {}, ["web-1", "ssh_login", "failure", "root", "192.0.2.7", SSH]),
        ([SSH_ENTRY], {}, ["web-1", "ssh_login", "failure", "root", "192.0.2.7", SSH]),
        ([SSH_ENTRY, {**SSH_ENTRY, "_UID": "1000"}], {}, ["web-1", "sshd", "", SSH]),
        ([f"{SYSLOG}sudo: {SUDO}"], {}, ["web-1", "bo", "root", "success", "/bin/ls", SUDO]),
        ([AUDITD], {}, ["1700000000.000:7", "SYSCALL", "1000", "/bin/ls", "key: exec"]),
        ([ACCESS], {}, ["192.0.2.7", "GET", "/a", "404", "user_agent.original: curl"]),
        (["locked out user=bo tries=3"], {}, ["bo", "3", "locked out user=bo tries=3"]),
        (LOGINS, {}, ["bo", "1", "3", "c", "d", "b", "v: 1 zone: a"]),
        (["text", CLOUDTRAIL, KUBERNETES], {}, ["token", "user.username: mira verb: delete responseStatus.code: 403"]),
        ([KUBERNETES, KUBERNETES, "among others"], {}, ["among others"]),
        ([KUBERNETES, KUBERNETES, {"verb": "pay", "eur": 9}], {}, ["verb: pay eur: 9"]),
    ],
)
def test_the_default_columns_fit_the_source(
    page: Browser, site: Site, payloads: list[Any], headers: dict[str, str], cells: list[str]
) -> None:
    visit(page, q=post_marked(site, payloads, **headers))
    page.wait_for("#rows-state", "Found")
    assert [text.strip() for text in page.texts("#rows tr:first-child :is(.field, .summary)")] == cells


def test_text_line_is_verified_and_filtered_by_exact_extracted_value(page: Browser, site: Site) -> None:
    line = f"{SYSLOG}sshd[7]: {SSH}"
    query = post_marked(site, [line, line.replace("root", "Root")])
    visit(page, q=f"{query} user.name:root", clock="event")
    page.wait_for("#rows-state", "Found 2 records")
    page.wait_for("#notes", "no year")
    open_record(page, int(page.texts("#rows .offset")[0]))
    page.wait_for(".proof-verdict[data-outcome=proved]", "The extracted fields are not verified.")
    assert page.texts("#record-fields dt") == ["Happened"]
    page.wait_for("#record-fields", "year assumed")
    assert page.accessibility_faults() == []
    activate(page, "Exclude user.name: Root", "#record-extracted")
    page.wait_for("#rows-state", "Found 1 record,")
    assert column(page, "user.name") == ["root"]


def test_regexes_and_exact_values_are_completed_highlighted_and_narrowed(page: Browser, site: Site) -> None:
    stream = post_marked(site, [{"user": "(bo", "n": 1}, {"user": "Anna", "n": 2}]).removeprefix("@stream:")
    visit(page, stream=stream, q='user:/[ ("]bo/ OR user:=*nn?', by="n")
    page.wait_for("#rows-state", "Found 2 records")
    assert page.texts("#rows mark") == ["nn"]
    activate(page, "Include n: 2")
    page.wait_for("#rows-state", "Found 1 record,")
    page.find("#query").send_keys(" user:=An", Keys.ARROW_DOWN, Keys.ENTER)
    assert page.find("#query").get_property("value") == '(user:/[ ("]bo/ OR user:=*nn?) n:="2" user:="Anna" '


def test_journal_entries_are_found_marked_and_narrowed(page: Browser, site: Site) -> None:
    mark = 'a "b" ' + new_id()
    entries = entries_of(parse_journal, (VECTORS / "journal-upload.export").read_bytes())
    offsets = post_and_wait(
        site, [NewMessage(entry.payload, headers={**entry.headers, "id": mark}) for entry in entries]
    )
    visit(page, q='"LOGIN failed" host:web-1')
    page.wait_for(row(offsets[3]), "login failed")
    assert titles(page) == ["_HOSTNAME", "SYSLOG_IDENTIFIER", "PRIORITY", "Summary"]
    assert page.texts(f"{row(offsets[3])} mark") == ["login failed", "web-1"]

    search(page, "lines")  # it follows an escape in the payload
    page.wait_for(f"{row(offsets[4])} mark", "lines")
    open_record(page, offsets[4])
    page.wait_for("#payload", '\n  "TAG": [\n    "a",\n')
    assert page.texts("#payload mark") == ["lines"]
    activate(page, f"Include id: {mark}")
    page.wait_for("#rows-state", "Found 1 record,")
    wait_for_total(page, 1)  # after this, no new hint can move the row
    ActionChains(page.driver).move_to_element(page.find("#rows .field")).perform()
    activate(page, "Include _HOSTNAME: web-1", "#rows")
    assert page.find("#query").get_property("value") == f'lines id:={json.dumps(mark)} _HOSTNAME:="web-1"'


def test_link_preserves_view_across_sign_in(page: Browser, site: Site, sample: list[int]) -> None:
    visit(page, q=f"user:{SECOND_ACCOUNT}", clock="event", zone="local", since="2025-03-01", by="action")
    page.wait_for("#rows-state", "Found 4 records")
    for label in ("Column detail", "Column ip", "Remove the column Summary", "Move detail to the left"):
        activate(page, label)
    assert titles(page) == ["user", "action", "outcome", "detail", "target"]
    rows = page.texts("#rows tr")
    open_record(page, int(page.texts("#rows .offset")[0]))

    url = page.driver.current_url  # a link to share
    close_record(page)
    page.find("#sign-out").click()
    page.wait_for("#sign-in")
    assert (TOKEN in url, page.driver.current_url) == (False, site.proxy.url)
    sign_in(page, url)
    page.wait_for("#record-fields", "supplier.update")
    page.wait_for(".values", "report.export 1")
    page.wait_for("#rows-state", "Found 4 records")
    assert page.texts("#rows tr") == rows
    close_record(page)
    activate(page, "Reset")
    assert titles(page)[-2:] == ["ip", "Summary"]


def test_a_record_has_a_link_and_neighbours(page: Browser, site: Site, sample: list[int]) -> None:
    visit(page, q="id:(evt-00101 OR evt-00201)", clock="event")
    page.wait_for("#rows-state", "Found 2 records")
    open_record(page, sample[200])
    activate(page, "Older")
    page.wait_for("#record-fields", "evt-00101")
    time = state_of(page)["record_time"][0].replace(":", "%3A")
    assert (
        page.find("#record-link").get_attribute("href") == f"{site.proxy.url}#record={sample[100]}&record_time={time}"
    )
    activate(page, "Surrounding records")
    page.wait_for("#newer")
    assert page.texts("#rows [aria-current] .offset") == [str(sample[100])]
    activate(page, "Load newer records")
    activate(page, "Load older records")
    page.wait_for("#rows tr:nth-child(101)")
    assert page.texts("#rows .offset") == list(map(str, sample[150:49:-1]))
    activate(page, "Back to results")
    wait_for_total(page, 2)


@pytest.mark.parametrize(("width", "scheme"), [(1366, "light"), (1366, "dark"), (360, "dark")])
def test_all_views_are_accessible_and_fit(page: Browser, site: Site, width: int, scheme: str) -> None:
    def check(selector: str, text: str = "") -> None:
        page.wait_for(selector, text)
        assert page.accessibility_faults() == []
        assert page.value("document.documentElement.scrollWidth") <= width

    query = post_marked(site, [{"user": "bo", "outcome": "failure"}, {"user": "x" * 300, "outcome": "ok"}, "text"])
    page.emulate(width=width, height=768, scheme=scheme)
    check("#nodes li")
    visit(page, q=f"{query} (user:bo OR NOT unknown:1)", since="1h", by="user", split="user")
    if page.texts("#fields-toggle"):
        activate(page, "Fields and columns")
    page.wait_for(".values li")
    check("#outside-count", "outside")
    offset = page.texts("#rows .offset")[-1]
    visit(page, q="a b OR c")
    page.wait_for("#fault-text")
    page.press(Keys.END, " us", Keys.ARROW_DOWN)
    check("#offers")
    for menu in ("#time-menu", "#streams-menu"):
        page.find(f"{menu} summary").send_keys(Keys.ENTER)
        check(f"{menu} form")
        page.press(Keys.ESCAPE)
    visit(page, q=query, live="true")
    check("#rows tr")
    visit(page, stream=query.removeprefix("@stream:"), around=offset)
    check("#rows tr:nth-child(3)")
    open_record(page, int(offset))
    check("#proof", "Verified")
    close_record(page)
    page.find("#sign-out").click()
    check("#sign-in")
