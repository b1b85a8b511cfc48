"""The gateway's page below a path of a reverse proxy, and the steps of somebody who uses it."""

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
ENDLESS = "endless"  # the proxy never answers a count with this word
WELL = ("[data-condition=ok] #summary", "All is well")


class Proxy(ThreadingHTTPServer):
    """Serves the gateway below PREFIX, and remembers all URLs."""

    request_queue_size = 64  # the page loads its scripts all at once

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), Forward)
        self.port = port
        self.urls: list[str] = []
        self.is_cut_off = False
        self.endless_counts: set[str] = set()  # the URLs of those that are open
        self.url = f"http://127.0.0.1:{self.server_port}{PREFIX}/"


class Forward(BaseHTTPRequestHandler):
    server: Proxy

    def log_message(self, format: str, *args: object) -> None:
        """Print nothing."""

    def do_GET(self) -> None:
        self.server.urls.append(self.path)
        with suppress(OSError, http.client.HTTPException):  # either side may leave
            if self.server.is_cut_off or not self.path.startswith(PREFIX):
                self.send_error(502)
                return
            if "/v1/count" in self.path and ENDLESS in self.path:
                self.server.endless_counts.add(self.path)
                with suppress(OSError):
                    self.rfile.read()  # until the browser closes the connection
                self.server.endless_counts.discard(self.path)
                return
            with closing(http.client.HTTPConnection("127.0.0.1", self.server.port)) as gateway:
                gateway.request("GET", self.path.removeprefix(PREFIX), headers=dict(self.headers))
                response = gateway.getresponse()
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    if name.lower() not in ("transfer-encoding", "connection"):
                        self.send_header(name, value)
                self.end_headers()
                while part := response.read1():
                    self.wfile.write(part)


class Site(NamedTuple):
    cluster: DevCluster
    gateway: Gateway
    proxy: Proxy
    monitor_token: str  # it may see the status, but no records
    limited_token: str  # a reader of billing and tenant.*


@contextmanager
def running_site(directory: Path, *, nodes: int) -> Iterator[Site]:
    """Run a cluster, its gateway and the proxy. The cluster is new: records of other tests would change the counts."""
    monitor_token = add_token(directory / "tokens.yaml", "wallboard", Role.MONITOR)
    limited_token = add_token(directory / "tokens.yaml", "anna", Role.READER)
    set_streams(directory / "tokens.yaml", limited_token, "billing", "tenant.*")
    settings = {**PATIENT, "tokens_file": str(directory / "tokens.yaml")}
    with (
        running_cluster(directory / "cluster", nodes=nodes, tls=True, settings=settings) as cluster,
        running_gateway(directory, cluster.client_env()) as gateway,
        Proxy(gateway.port) as proxy,
    ):
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        yield Site(cluster, gateway, proxy, monitor_token, limited_token)
        proxy.shutdown()


@contextmanager
def checked_page(browser: Browser, site: Site) -> Iterator[Browser]:
    """Sign in. A script error, a violation of the page's policy, or a token in a URL fails the test."""
    if browser.driver.current_url.startswith(site.proxy.url) and browser.texts("#board"):
        browser.emulate(width=1366, height=768)  # loading the page again would take longer than most tests
    else:
        sign_in(browser, f"{site.proxy.url}#tab=cluster")
    browser.wait_for(*WELL)
    visit(browser, tab="cluster", q=new_id())  # nothing is read, and any other state is a new search
    # Over the rows, the mouse of an earlier test would hold them still.
    browser.driver.execute_cdp_cmd("Input.dispatchMouseEvent", {"type": "mouseMoved", "x": 0, "y": 0})
    yield browser
    browser.value("void (window.fetch = window.trueFetch ?? fetch)")
    assert browser.errors() == []
    assert [url for url in site.proxy.urls if TOKEN in url or not url.startswith(PREFIX)] == []


def sign_in(browser: Browser, url: str) -> None:
    """Open the page, and submit the token unless the tab has it. Keys could be lost before the tab's first frame."""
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
    """Return the offsets, when all nodes have the records."""
    with client_of(site) as client:
        offsets = [each.offset for each in all_posted(client.post_many(messages))]
    wait_for_commit(site.cluster, offsets[-1])
    return offsets


def wait_for_commit(cluster: DevCluster, offset: int) -> None:
    """Wait until each node serves this record. A write concern says only that they have it on disk."""
    eventually_true(lambda: all(each.commit_size > offset for each in statuses(cluster)), what="all nodes have it")


def visit(page: Browser, **state: object) -> None:
    """Follow a link to this state. The page has begun to show it when this returns."""
    follow = "(history.pushState(null, '', arguments[0]), dispatchEvent(new Event('hashchange')), scrollTo(0, 0))"
    page.value(follow, f"#{urlencode(state, doseq=True)}")


def state_of(page: Browser) -> dict[str, list[str]]:
    """Return the state in the URL."""
    return parse_qs(page.value("location.hash.slice(1)"))


def search(page: Browser, query: str) -> None:
    """Replace the query in the box, and press Enter."""
    page.value("document.getElementById('query').select()")
    page.enter(query)


def activate(page: Browser, label: str, within: str = "body") -> None:
    """Click the button with this name as soon as it is shown. One script does both, because lists are drawn again."""
    script = """const [label, within] = arguments;
        const shown = [...document.querySelectorAll(`${within} button`)].filter((button) => button.checkVisibility());
        const button = shown.find((button) => (button.ariaLabel ?? button.textContent) === label && !button.disabled);
        button?.focus();
        button?.click();
        return Boolean(button);"""
    eventually_true(lambda: page.driver.execute_script(script, label, within), what=f"there is a button {label!r}")


def wait_for_total(page: Browser, count: int) -> None:
    """Wait until the page has counted exactly so many matches."""
    page.wait_for("#total", " match")
    [total] = page.texts("#total")
    assert total.startswith(f"{count:,} match"), total


def column(page: Browser, field: str) -> list[str]:
    """Return the cells of a field, from the top."""
    return page.texts(f"#rows td[data-field={json.dumps(field)}]")


def change_requests(page: Browser, url: str) -> None:
    """Until the test ends, send each request to this expression of JavaScript, in which `url` is the true one."""
    page.value(f"void (window.trueFetch ??= fetch, fetch = (url, options) => trueFetch({url}, options))")


def downloaded_csv(page: Browser, directory: Path) -> list[list[str]]:
    """Download the matches, and return the lines of the file."""
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(directory)})
    activate(page, "Download CSV")
    file = directory / "records.csv"
    eventually_true(lambda: file.exists() and file.stat().st_size > 0, what="the download")
    assert file.read_bytes().startswith(codecs.BOM_UTF8)
    return list(csv.reader(file.read_text(encoding="utf-8-sig").splitlines()))
