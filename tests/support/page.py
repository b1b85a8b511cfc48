"""Serve the web UI under a reverse proxy's path prefix, and simulate user actions in it."""

from __future__ import annotations

import codecs
import csv
import http.client
import json
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qs, urlencode

from selenium.webdriver import Keys

from replicad.client import Client, Encryption, NewMessage
from replicad.config.role import Role
from replicad.dev import DevCluster
from tests.support.browser import Browser
from tests.support.gateway import TOKEN, Gateway, add_token, running_gateway, set_streams
from tests.support.nodes import PATIENT, running_cluster
from tests.support.rawlog import new_id
from tests.support.results import all_posted
from tests.support.shared_clusters import statuses
from tests.support.waiting import PATIENCE_S, eventually_true

PREFIX = "/below/a/path"
ENDLESS = "endless"  # the proxy never responds to a count request that contains this word
HEALTHY = ("[data-condition=ok] #summary", "All is well")


class Proxy(ThreadingHTTPServer):
    """A reverse proxy that serves the gateway under PREFIX and records the requested URLs."""

    request_queue_size = 64  # the web UI loads all of its scripts concurrently

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.port = port
        self.urls: list[str] = []
        self.is_cut_off = False
        self.session_token = ""  # if set, any cookie signs the browser in with this token, as with single sign-on
        self.endless_counts: set[str] = set()  # URLs of the count requests that are currently stalled
        self.url = f"http://127.0.0.1:{self.server_port}{PREFIX}/"


class ProxyHandler(BaseHTTPRequestHandler):
    server: Proxy

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the access log."""

    def do_GET(self) -> None:
        self.server.urls.append(self.path)
        with suppress(OSError, http.client.HTTPException):  # either side may disconnect
            if self.server.is_cut_off or not self.path.startswith(PREFIX):
                self.send_error(502)
            elif "/v1/count" in self.path and ENDLESS in self.path:
                self._stall()
            else:
                self._forward()

    def _stall(self) -> None:
        self.server.endless_counts.add(self.path)
        with suppress(OSError):
            self.rfile.read()  # blocks until the browser closes the connection
        self.server.endless_counts.discard(self.path)

    def _forward(self) -> None:
        headers = dict(self.headers)
        has_session = bool(self.server.session_token) and "Cookie" in headers
        if has_session:
            headers["Authorization"] = f"Bearer {self.server.session_token}"
        with closing(http.client.HTTPConnection("127.0.0.1", self.server.port)) as gateway:
            gateway.request("GET", self.path.removeprefix(PREFIX), headers=headers)
            response = gateway.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("transfer-encoding", "connection"):
                    self.send_header(name, value)
            if has_session:
                self.send_header("GAP-Auth", "visitor")
            self.end_headers()
            while chunk := response.read1():
                self.wfile.write(chunk)


@contextmanager
def running_proxy(gateway_port: int) -> Iterator[Proxy]:
    with Proxy(gateway_port) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        yield proxy
        proxy.shutdown()


class Site(NamedTuple):
    cluster: DevCluster
    gateway: Gateway
    proxy: Proxy
    monitor_token: str  # can read the status but not records
    limited_token: str  # can read only the billing and tenant.* streams


@contextmanager
def running_site(directory: Path, *, nodes: int) -> Iterator[Site]:
    """Run a cluster, gateway and proxy. The cluster is not shared, because other tests' records would skew counts."""
    monitor_token = add_token(directory / "tokens.yaml", "wallboard", Role.MONITOR)
    limited_token = add_token(directory / "tokens.yaml", "anna", Role.READER)
    set_streams(directory / "tokens.yaml", limited_token, "billing", "tenant.*")
    settings = {**PATIENT, "tokens_file": str(directory / "tokens.yaml")}
    with (
        running_cluster(directory / "cluster", nodes=nodes, tls=True, settings=settings) as cluster,
        running_gateway(directory, cluster.client_env()) as gateway,
        running_proxy(gateway.port) as proxy,
    ):
        yield Site(cluster, gateway, proxy, monitor_token, limited_token)


@contextmanager
def checked_page(browser: Browser, site: Site) -> Iterator[Browser]:
    """Yield a signed-in page. The test fails on a script error, a security policy violation or a token in a URL."""
    if browser.driver.current_url.startswith(site.proxy.url) and browser.texts("#board"):
        browser.emulate(width=1366, height=768)  # reuse the page, since a reload takes longer than most tests
    else:
        sign_in(browser, f"{site.proxy.url}#tab=cluster")
    browser.wait_for(*HEALTHY)
    visit(browser, tab="cluster", q=new_id())  # reads no records, and makes the next visit start a new search
    # Move the mouse away. If an earlier test left it over the rows, they would stop updating.
    browser.driver.execute_cdp_cmd("Input.dispatchMouseEvent", {"type": "mouseMoved", "x": 0, "y": 0})
    yield browser
    browser.value("void (window.fetch = window.trueFetch ?? fetch)")
    assert browser.errors() == []
    assert [url for url in site.proxy.urls if TOKEN in url or not url.startswith(PREFIX)] == []


def sign_in(browser: Browser, url: str) -> None:
    """Open the web UI and sign in if necessary.

    The token is entered by script because keystrokes can be lost before the tab renders its first frame.
    """
    browser.emulate(width=1366, height=768)
    browser.driver.get(url)
    browser.wait_for("#sign-in, #board")  # the page's script shows one of them
    if browser.texts("#sign-in"):
        browser.value("document.getElementById('token').value = arguments[0]", TOKEN)
        browser.value("document.getElementById('sign-in').requestSubmit()")


def client_of(site: Site, encryption: Encryption | None = None) -> Client:
    env = site.cluster.client_env()
    return Client(
        env["REPLICAD_ADDRESS"], token=TOKEN, ca=env["REPLICAD_CA"], timeout_s=PATIENCE_S, encryption=encryption
    )


def row(offset: int) -> str:
    return f"tr[data-offset='{offset}']"


def open_record(page: Browser, offset: int) -> None:
    page.wait_for(row(offset))
    page.value("document.querySelector(arguments[0]).focus()", f"{row(offset)} button")
    page.press(Keys.ENTER)
    page.wait_for("#record-title", f"Record {offset}")
    page.wait_for("#payload-kind")


def close_record(page: Browser) -> None:
    page.press(Keys.ESCAPE)
    eventually_true(lambda: "record" not in state_of(page), what="the record is closed")


def post_and_wait(site: Site, messages: Sequence[NewMessage]) -> list[int]:
    """Post messages, wait until all nodes serve them, and return their offsets."""
    with client_of(site) as client:
        offsets = [posted.offset for posted in all_posted(client.post_many(messages))]
    wait_for_commit(site.cluster, offsets[-1])
    return offsets


def wait_for_commit(cluster: DevCluster, offset: int) -> None:
    """Wait until every node serves the record at ``offset``. A write concern guarantees only that it is on disk."""
    eventually_true(
        lambda: all(status.commit_size > offset for status in statuses(cluster)),
        what=f"all nodes have committed offset {offset}",
    )


def visit(page: Browser, **state: object) -> None:
    """Navigate to the URL for ``state``. On return, the web UI has started to render it."""
    follow = "(history.pushState(null, '', arguments[0]), dispatchEvent(new Event('hashchange')), scrollTo(0, 0))"
    page.value(follow, f"#{urlencode(state, doseq=True)}")


def state_of(page: Browser) -> dict[str, list[str]]:
    """Return the UI state encoded in the URL fragment."""
    return parse_qs(page.value("location.hash.slice(1)"))


def search(page: Browser, query: str) -> None:
    """Replace the contents of the search box and press Enter."""
    page.value("document.getElementById('query').select()")
    page.enter(query)


def activate(page: Browser, label: str, within: str = "body") -> None:
    """Click the button with this label as soon as it is visible.

    A single script finds and clicks the button, because a list could be re-rendered between two separate steps.
    """
    script = """const [label, within] = arguments;
        const shown = [...document.querySelectorAll(`${within} button`)].filter((button) => button.checkVisibility());
        const button = shown.find((button) => (button.ariaLabel ?? button.textContent) === label && !button.disabled);
        button?.focus();
        button?.click();
        return Boolean(button);"""
    eventually_true(lambda: page.driver.execute_script(script, label, within), what=f"there is a button {label!r}")


def wait_for_total(page: Browser, count: int) -> None:
    """Wait for the match count to appear and assert that it equals ``count``."""
    page.wait_for("#total", " match")
    [total] = page.texts("#total")
    assert total.startswith(f"{count:,} match"), total


def column(page: Browser, field: str) -> list[str]:
    """Return the text of the cells in a field's column, from top to bottom."""
    return page.texts(f"#rows td[data-field={json.dumps(field)}]")


def change_requests(page: Browser, url: str) -> None:
    """Rewrite request URLs for the rest of the test, using a JavaScript expression in which `url` is the original."""
    page.value(f"void (window.trueFetch ??= fetch, fetch = (url, options) => trueFetch({url}, options))")


def downloaded_csv(page: Browser, directory: Path) -> list[list[str]]:
    """Download the matches as CSV and return the parsed rows."""
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(directory)})
    activate(page, "Download CSV")
    file = directory / "records.csv"
    eventually_true(lambda: file.exists() and file.stat().st_size > 0, what="the download")
    assert file.read_bytes().startswith(codecs.BOM_UTF8)
    return list(csv.reader(file.read_text(encoding="utf-8-sig").splitlines()))
