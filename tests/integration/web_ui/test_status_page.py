"""Web UI tests in Chromium: tokens, hostile records, live records and the cluster. See test_page_search.py."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from tests.support.results import all_posted

pytest.importorskip("selenium", reason="only in the environment for development")

from pathlib import Path

from cryptography.fernet import Fernet
from selenium.webdriver import Keys

from replicad.client import Client, Encryption, NewMessage, verify_receipt
from tests.support.browser import CHROMIUM, DRIVER, Browser, running_browser
from tests.support.clocks import LIBRARY, running_with_clocks
from tests.support.gateway import TOKEN, running_gateway
from tests.support.nodes import PATIENT
from tests.support.page import (
    HEALTHY,
    Site,
    activate,
    change_requests,
    checked_page,
    client_of,
    close_record,
    column,
    downloaded_csv,
    open_record,
    post_and_wait,
    row,
    running_site,
    sign_in,
    state_of,
    visit,
    wait_for_total,
)
from tests.support.rawlog import new_id
from tests.support.waiting import PATIENCE_S, eventually_true

pytestmark = pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="install chromium and chromium-driver")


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


def test_sign_in_and_out(page: Browser, site: Site) -> None:
    visit(page, system="true")
    page.wait_for("#rows tr")
    page.find("#sign-out").click()
    page.wait_for("#sign-in")
    assert page.value("sessionStorage.length + localStorage.length + document.cookie.length") == 0
    assert page.value("document.querySelectorAll('tbody tr, #nodes li').length") == 0
    assert page.texts("#refusal") == [""]

    page.enter("wrong")
    page.wait_for("#refusal", "rejected this token")
    assert page.value("[...new FormData(document.getElementById('sign-in'))]") == []

    page.enter(site.monitor_token)  # the wrong one is selected
    page.wait_for("#reachable", "3 of 3")
    page.wait_for("#identity", "wallboard")
    activate(page, "Records")
    page.wait_for("#no-records", "can view the cluster status but not the records")
    page.driver.refresh()
    page.wait_for("#reachable", "3 of 3")
    page.find("#sign-out").click()
    page.wait_for("#sign-in")


def test_a_link_signs_in_but_asks_before_replacing_a_sign_in(page: Browser, site: Site) -> None:
    def follow(token: str, search: str = "") -> None:
        page.value("location.assign(arguments[0])", f"#token={token}{search}")

    visit(page, q="mine")
    follow("wrong")
    page.wait_for("#link-text", "token was ignored")
    activate(page, "Close", "#link")
    follow(TOKEN)  # the same principal, so there is no question
    follow(site.limited_token)
    page.wait_for("#link-text", "signed in as token, but this link signs you in as anna")
    assert page.accessibility_faults() == []
    activate(page, "Stay signed in")
    assert (page.texts("#identity"), state_of(page)) == (["token"], {"q": ["mine"]})

    page.driver.get("about:blank")  # sessionStorage keeps the sign-in
    page.driver.get(f"{site.proxy.url}#q=linked&token={site.limited_token}")
    activate(page, "Switch account")
    page.wait_for("#identity", "anna")
    page.wait_for("#canonical", "linked")
    assert "mine" not in page.value("JSON.stringify(sessionStorage)")

    page.find("#sign-out").click()
    page.wait_for("#sign-in")
    follow(TOKEN, "&q=again")
    page.wait_for("#canonical", "again")
    history = page.driver.execute_cdp_cmd("Page.getNavigationHistory", {})["entries"]
    assert [entry["url"] for entry in history if "token=" in entry["url"]] == []


def test_hostile_records_render_as_text(page: Browser, site: Site) -> None:
    html = '<img src=x onerror="throw 1">'
    with client_of(site) as client, client_of(site, Encryption(Fernet.generate_key())) as encrypting:
        marked = client.post(f"{html}\u202e\x1b", id=html + new_id(), headers={"offset": "1", "<b>": "\u2066"}).offset
        binary = client.post(b"\xff\x00ab").offset
        secret = encrypting.post("secret").offset
        large = client.post("x" * ((1 << 20) - 3) + "end").offset
    visit(page, live="true")
    page.wait_for(row(large))
    page.emulate(width=360, height=740, scheme="dark")
    assert page.value("document.documentElement.scrollWidth") <= 360
    assert page.texts(f"{row(binary)} .payload") == ["binary, 4 bytes"]
    assert page.texts(f"{row(secret)} .payload")[0].startswith("encrypted, ")
    assert len(page.texts(row(large))[0]) < 500

    open_record(page, marked)
    assert (
        page.texts("#payload")
        == page.texts(f"{row(marked)} .payload")
        == [f"{html}\u2039U+202E\u203a\u2039U+001B\u203a"]
    )
    assert page.texts("#record-fields bdi") == ["<b>", "\u2039U+2066\u203a", "offset", "1"]
    assert page.value("document.querySelectorAll('main img, dialog img, b').length") == 0
    close_record(page)
    assert page.value("document.activeElement.id") == "scroller"  # a focused row would hold back new ones

    open_record(page, binary)
    assert page.texts("#payload")[0].split() == ["000000", "ff", "00", "61", "62", "..ab"]
    close_record(page)
    open_record(page, large)
    assert len(page.texts("#payload")[0]) < 10_000
    while page.texts("#payload-more"):
        page.find("#payload-more").send_keys(Keys.ENTER)
    assert page.value("document.getElementById('payload').textContent.slice((1 << 20) - 4)") == "xend"

    exact = "import('./static/api.js').then((api) => String(api.parse(arguments[0]).offset + 1n))"
    assert page.value(exact, f'{{"offset":{2**63 - 2}}}') == str(2**63 - 1)
    assert page.errors() == []
    attempt = "(() => { try { document.body.innerHTML = 'x' } catch (error) { return error.name } })()"
    assert page.value(attempt) == "TypeError"
    assert "TrustedHTML" in "".join(page.errors())


def test_the_receipt_of_a_record_can_be_downloaded(page: Browser, site: Site, tmp_path: Path) -> None:
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    addresses = [node.address for node in site.cluster.nodes]
    with Client(addresses, token=TOKEN, ca=site.cluster.layout.ca_file, timeout_s=PATIENCE_S) as client:
        offset, policy = client.post("to be proved").offset, client.policy()
    visit(page, live="true")
    open_record(page, offset)
    activate(page, "Receipt")
    file = tmp_path / f"record-{offset}.tlog-proof"
    eventually_true(lambda: file.exists() and file.stat().st_size > 0, what="the download")
    assert verify_receipt(file.read_bytes(), policy, payload="to be proved").offset == offset


def test_the_latest_records_are_bounded_and_do_not_move_while_focused(page: Browser, site: Site) -> None:
    with client_of(site) as client:
        first = client.post("first").offset
        visit(page, live="true")
        page.wait_for(row(first))
        page.value("document.querySelector(arguments[0]).focus()", f"{row(first)} button")
        held = page.texts("#rows tr")
        last = max(each.offset for each in all_posted(client.post_many(["more"] * 2000)))
    page.wait_for("#live-state", "new record")
    assert page.texts("#rows tr") == held
    page.value("document.activeElement.blur()")
    page.wait_for(row(last))
    assert len(page.texts("#rows tr")) == 25


def test_live_records_follow_the_query_and_can_be_paused(page: Browser, site: Site) -> None:
    mark = new_id()
    visit(page, q=f"mark:{mark}", since="1h")
    wait_for_total(page, 0)
    activate(page, "Live")
    page.wait_for("#live-state", "Live, newest first")
    assert page.texts("#total, #chart, #fields") == []  # their numbers would not be current
    activate(page, "Pause")
    _, offset = post_and_wait(site, [NewMessage("other"), NewMessage({"mark": mark, "user": "anna"})])
    page.wait_for("#live-state", "Paused: new records available")
    assert page.texts("#rows tr") == []
    activate(page, "Resume")
    assert page.texts("#rows .offset") == [str(offset)]
    assert column(page, "user") == ["anna"]


def test_a_limited_token_sees_its_streams_and_is_told_so(page: Browser, site: Site) -> None:
    ids = ["billing:1", "tenant.acme:1", *(f"staff:{number}" for number in range(30))]
    billing, acme, *_ = post_and_wait(site, [NewMessage("paid", id=record_id) for record_id in ids])
    visit(page, clock="arrival")
    page.wait_for(row(billing))
    assert page.texts("#scope") == [""]
    use_token = "import('./static/api.js').then((api) => api.setToken(arguments[0]))"
    page.value(use_token, site.limited_token)
    page.driver.refresh()
    page.wait_for("#identity", "anna")
    try:
        for state in ({"live": "true"}, {"around": acme}, {}):
            visit(page, **state)
            page.wait_for(row(billing))  # it is not among the last records of the log
            assert column(page, "@stream") == ["tenant.acme", "billing"]
            page.wait_for("#scope", "streams billing, tenant.* are")
        wait_for_total(page, 2)

        page.find("#streams-menu summary").click()
        page.wait_for("#stream-list bdi")
        assert sorted(page.texts("#stream-list bdi")) == ["billing", "tenant.acme"]
        page.find("#stream").send_keys("tenant.acme", Keys.ENTER)
        page.wait_for("#rows-state", "Found 1 record")
        page.wait_for("#scope", "stream tenant.acme are")
        assert page.value("location.hash") == "#stream=tenant.acme"

        visit(page, record=acme + 1)
        page.wait_for("#record-state", "cannot read its stream")
        visit(page, stream="billing, staff")
        page.wait_for("#failure", "access to staff is denied")
    finally:
        page.value(use_token, TOKEN)
        page.driver.refresh()
        page.wait_for("#board")


def test_responses_for_different_streams_are_not_joined(page: Browser, site: Site) -> None:
    post_and_wait(site, [NewMessage("regranted")] * 51)
    # Make every response after the first look as if the token had become stream-limited.
    change_requests(page, 'url.includes("&before=") ? `${url}&stream=billing` : url')
    visit(page, q="regranted")
    page.wait_for("#chart-note", "token's streams have changed")
    page.wait_for("#older", "Load more")
    page.value("document.getElementById('older').scrollIntoView()")
    page.wait_for("#failure", "token's streams have changed")


def test_a_top_value_becomes_a_condition_whatever_it_contains(page: Browser, site: Site) -> None:
    mark = new_id()
    field = '1 <b>:"é*(\\'
    values = ['" OR * \\', "<img src=x>\u202e\r\nOR", "", None]
    events = [{field: value} for index, value in enumerate(values) for _ in range(5 - index)]
    post_and_wait(site, [NewMessage(event, id=f"odd:{new_id()}", headers={"mark": mark}) for event in events])
    for index in range(len(values)):
        for action, count in (("include", 5 - index), ("exclude", 9 + index)):
            visit(page, q=f"mark:{mark} OR mark:none", stream="odd", by=field)
            page.wait_for(".values", "absent 2")
            assert page.value("document.querySelectorAll('main img, b').length") == 0
            page.value("document.querySelector(arguments[0]).click()", f".values li:nth-child({index + 1}) .{action}")
            page.wait_for("#rows-state", f"Found {count} records")
            activate(page, "Search")  # resubmits the query
            wait_for_total(page, count)


def test_cells_conditions_and_csv_agree_with_the_node(page: Browser, site: Site, tmp_path: Path) -> None:
    mark = new_id()
    payload = """{"big": 12345678901234567890.10, "role": "guest", "role": "admin", "a.b": 1, "a": {"b": [2]},
        "__proto__": "x", "offset": 7, "@author": "root", " c,<b>": "<b>", "kind": "payload", "": 1, "@payload": 1}"""
    messages = [NewMessage(payload, headers={"mark": mark, "kind": "header"}), NewMessage("", headers={"mark": mark})]
    offset, _ = post_and_wait(site, messages)
    cells = {
        "big": "12345678901234567890.10",
        "role": "guest, admin",
        "a.b": "1, 2",
        "__proto__": "x",
        "offset": "7",
        " c,<b>": "<b>",
        "kind": "header, payload",
        "@header.kind": "header",
    }
    visit(page, q=f"mark:{mark}", column=[*cells, "@author"])
    page.wait_for(row(offset))
    assert page.texts(f"{row(offset)} .field") == [*cells.values(), "token"]
    assert downloaded_csv(page, tmp_path)[2][2:] == [*cells.values(), "token"]
    for name, text in cells.items():
        visit(page, q=f"mark:{mark}", record=offset)
        shown_name = name.replace(" ", "\N{OPEN BOX}")
        activate(page, f"Include {shown_name}: {text.split(', ')[-1]}", "#record")
        page.wait_for("#rows-state", "Found 1 record,")
    page.find("#query").send_keys(" c,<")
    assert page.texts("#offers .offer") == ["\N{OPEN BOX}c,<b>"]
    assert page.value("document.querySelectorAll('b').length") == 0


def test_a_value_from_a_record_of_replicad_finds_that_record(page: Browser, site: Site) -> None:
    consumer = f"own-{new_id()[:8]}"
    with client_of(site) as client:
        client.add_consumer(consumer, "end")
        client.remove_consumer(consumer)
    post_and_wait(site, [NewMessage("now all nodes have both")])
    visit(page, q=f"@stream:replicad replicad\\:consumer:{consumer}", by="@author")
    page.wait_for("#rows-state", "Found 2 records")
    offset = int(page.texts("#rows .offset")[0])
    activate(page, "New search for @author: token")
    page.wait_for(row(offset))
    visit(page, record=offset)
    activate(page, "Include @author: token", "#record")
    page.wait_for(row(offset))
    visit(page, by="@author")
    activate(page, "New search for @author: token")
    assert "system" not in state_of(page)


def test_a_link_shows_no_other_record_at_its_offset(page: Browser, site: Site) -> None:
    """After a restore, new records reuse the offsets of lost records."""
    [offset] = post_and_wait(site, [NewMessage("linked")])
    visit(page, record=offset)
    page.wait_for("#payload", "linked")
    [time] = state_of(page)["record_time"]
    other_time = "2001-01-01T00:00:00.000Z"
    visit(page, record=offset, record_time=other_time)
    page.wait_for("#record-state", "does not match this link")
    assert page.texts("#record-body") == []
    visit(page, record=offset, record_time=time)
    activate(page, "Surrounding records")
    page.wait_for("#rows [aria-current]")
    assert (state_of(page)["around_time"], "record_time" in state_of(page)) == ([time], False)
    visit(page, around=offset, around_time=other_time)
    page.wait_for("#failure", "does not match this link")
    assert page.texts("#rows tr") == []


def test_a_hostile_link_does_nothing(page: Browser) -> None:
    names = ("q", "stream", "since", "clock", "zone", "column", "by", "tab", "record", "around", "__proto__")
    visit(page, **dict.fromkeys(names, '"]<b>'))
    page.wait_for("#failure", "The search is invalid")
    assert page.value("document.querySelectorAll('b, dialog[open]').length") == 0
    visit(page, record=2**63 - 2)
    page.wait_for("#record-state", "Cannot read the record")
    assert page.texts("#record-title") == [f"Record {2**63 - 2}"]


@pytest.mark.parametrize(
    ("state", "selector", "text"),
    [
        ({"system": "true", "by": "@author"}, ".values", "token"),
        ({"system": "true", "live": "true"}, "#live-state", "Live"),
        ({"q": "a b OR c", "live": "true"}, "#fault-text", "invalid"),
    ],
)
def test_an_idle_page_asks_only_for_the_status(
    page: Browser, site: Site, state: dict[str, str], selector: str, text: str
) -> None:
    """Otherwise each audited read or denial would trigger another."""
    post_and_wait(site, [NewMessage("one")])
    visit(page, **state)
    page.wait_for(selector, text)
    eventually_true(lambda: "Searching…" not in page.texts("#rows-state"), what="all pages of the rows are read")
    page.value("window.urls = []")
    change_requests(page, "(urls.push(url), url)")
    consumer = f"idle-{new_id()[:8]}"
    with client_of(site) as client:
        client.add_consumer(consumer, "end")
        client.remove_consumer(consumer)
    if text == "Live":
        page.wait_for("#rows", consumer)
    eventually_true(lambda: page.value("urls.length") >= 3, what="the page has asked three more times")
    assert set(page.value("urls")) == {"v1/status"}


def test_the_tabs_work_by_keyboard_and_keep_the_search(page: Browser) -> None:
    visit(page, q="kept")
    page.find("#records-tab").send_keys(Keys.ARROW_RIGHT)
    page.wait_for("#reachable", "3 of 3")
    assert state_of(page) == {"tab": ["cluster"], "q": ["kept"]}
    page.press(Keys.HOME)
    page.wait_for("#canonical", "kept")
    assert page.texts("#nodes") == []
    page.wait_for(*HEALTHY)


def test_a_killed_node_turns_red_and_comes_back(page: Browser, site: Site) -> None:
    for name in ("node-3", "node-1"):  # a worker, and the master
        site.cluster.kill(name)
        page.wait_for("#nodes [data-condition=critical]", name)
        page.wait_for("[data-condition=warning] #summary", f"{name} is unreachable: the cluster still accepts posts")
        page.wait_for("#spare", "0")
        site.cluster.start(name, timeout_s=PATIENCE_S)
        page.wait_for(*HEALTHY)
        page.wait_for("#spare", "1")


def test_the_page_reports_an_outage_and_recovers(page: Browser, site: Site) -> None:
    def is_away(text: str) -> None:
        page.wait_for("#summary", text)
        assert page.texts("[data-condition=ok], .is-live") == []

    visit(page, live="true")
    page.wait_for(".is-live")
    site.proxy.is_cut_off = True
    is_away("No connection to the gateway")
    site.proxy.is_cut_off = False
    page.wait_for(*HEALTHY)

    site.gateway.process.send_signal(signal.SIGSTOP)
    try:
        is_away("the state of the cluster is unknown")
    finally:
        site.gateway.process.send_signal(signal.SIGCONT)

    site.cluster.kill("node-1", "node-2")
    page.wait_for("[data-condition=critical] #summary", "The cluster is not accepting posts")
    site.cluster.kill("node-3")
    is_away("No node is responding to the gateway")
    site.cluster.start(timeout_s=PATIENCE_S)
    page.wait_for(*HEALTHY)
    with client_of(site) as client:
        page.wait_for(row(client.post("again").offset))


@pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")
@pytest.mark.slow
def test_web_ui_shows_start_offset(browser: Browser, tmp_path: Path) -> None:
    with running_with_clocks(tmp_path, {**PATIENT, "retention": {"keep": "1d"}}, nodes=1) as clocks:
        with clocks.client() as client:
            client.post("an old order")
            begin = clocks.advance(1)
            kept = client.post("a new order").offset
            clocks.advance(1.1)
            clocks.wait_for_start_offset(begin)
        with running_gateway(tmp_path, clocks.cluster.client_env()) as gateway:
            sign_in(browser, f"http://127.0.0.1:{gateway.port}/#tab=cluster")
            browser.wait_for("#retention", f"the log starts at offset {begin}")
            visit(browser, live="true")
            browser.wait_for(row(kept))
            visit(browser, q="order")
            browser.wait_for("#notes", "the oldest retained record is from 20")
            browser.wait_for("#rows-state", f"Records below offset {begin} have been deleted")
            for dropped in (0, begin - 1):
                visit(browser, around=dropped)
                browser.wait_for("#failure", f"record {dropped} has expired")
                browser.wait_for("#failure", "the oldest retained record is from 20")
            assert browser.errors() == []
            browser.driver.get("about:blank")
