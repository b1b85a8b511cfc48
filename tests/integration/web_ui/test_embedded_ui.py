"""Run examples/history as its docstring says, and use its embedded web UI in Chromium."""

from __future__ import annotations

import base64
import json
import os
import runpy
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener
from uuid import uuid4

import pytest

pytest.importorskip("selenium", reason="only in the environment for development")

import jwt

from replicad.dev.layout import free_base_port
from replicad.dev.process import node_env
from tests.support.browser import CHROMIUM, DRIVER, Browser, running_browser
from tests.support.page import (
    PREFIX,
    activate,
    column,
    open_record,
    running_proxy,
    search,
    state_of,
    wait_for_total,
)
from tests.support.ports import free_ports
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S, eventually_true

pytestmark = pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="install chromium and chromium-driver")

EXAMPLE = ROOT / "examples/history"
CLOCK_SKEW_S = 60  # how long the nodes accept an expired token


@dataclass(frozen=True)
class Shop:
    directory: Path
    env: dict[str, str]

    @property
    def url(self) -> str:
        return f"http://localhost:{self.env['SHOP_PORT']}"

    @property
    def gateway(self) -> str:
        return self.env["REPLICAD_HTTP"]

    def run(self, script: str, *arguments: str) -> str:
        command = [sys.executable, str(EXAMPLE / script), *arguments]
        return subprocess.check_output(command, cwd=self.directory, env=self.env, text=True, timeout=PATIENCE_S)

    @contextmanager
    def running(self, *arguments: str, ready: str) -> Iterator[None]:
        """Run Python with these arguments, and wait until it prints ``ready``."""
        log = self.directory / f"{uuid4()}.log"
        command = [sys.executable, "-u", *arguments]
        with (
            log.open("w") as output,
            subprocess.Popen(command, cwd=self.directory, env=self.env, stdout=output, stderr=output) as child,
        ):
            try:
                eventually_true(lambda: ready in log.read_text() or child.poll() is not None, what=ready)
                assert child.poll() is None, log.read_text()
                yield
            finally:
                child.terminate()

    def refund(self, customer: str, actor: str, amount: str) -> None:
        headers = {"Customer": customer, "Actor": actor}
        request = Request(f"{self.url}/refunds/{uuid4()}/{amount}", method="POST", headers=headers)  # noqa: S310
        build_opener(ProxyHandler({})).open(request).close()

    def token(self, customer: str, *, expires_in_s: int = 300) -> str:
        issuer = runpy.run_path(str(EXAMPLE / "issuer.py"))
        key = (self.directory / issuer["KEY_FILE"]).read_bytes()
        return str(issuer["sign"](key, customer=customer, actor="tess", lifetime_s=expires_in_s - CLOCK_SKEW_S))


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    [port] = free_ports(1)
    env = {"SHOP_PORT": str(port), "REPLICAD_GATEWAY_FRAME_ORIGIN": f"http://localhost:{port}", "no_proxy": "*"}
    shop = Shop(tmp_path_factory.mktemp("shop"), node_env(os.environ | env, token=""))
    shop.run("issuer.py")
    with shop.running("-m", "replicad", "dev", "--nodes=1", f"--base-port={free_base_port(4)}", ready="Ctrl-C"):
        script = ". replicad-dev/env && env -0"
        variables = subprocess.check_output(["sh", "-c", script], cwd=shop.directory, env=shop.env, text=True)
        shop = replace(shop, env=dict(line.split("=", 1) for line in variables.split("\0") if line))
        with shop.running(str(EXAMPLE / "app.py"), ready="Running on"):
            shop.refund("acme", "anna", "9.90")
            shop.refund("acme", "arno", "25.00")
            shop.refund("globex", "gus", "70.00")
            yield shop


@pytest.fixture(scope="module")
def browser(shop: Shop, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with running_browser(tmp_path_factory.mktemp("browser")) as running:
        yield running


def open_shop(page: Browser, url: str, customer: str, actor: str) -> None:
    """Sign in to the shop. Later commands apply to its frame."""
    page.driver.get(f"{url}/login?customer={customer}&actor={actor}")
    page.driver.switch_to.frame(page.find("iframe"))


def in_shop(page: Browser, expression: str, *arguments: object) -> None:
    page.driver.switch_to.default_content()
    page.value(expression, *arguments)
    page.driver.switch_to.frame(page.find("iframe"))


def send_token(page: Browser, gateway: str, token: str) -> None:
    in_shop(page, "frames[0].location.replace(arguments[0])", f"{gateway}/#token={token}")


def test_each_customer_sees_and_verifies_its_own_records(browser: Browser, shop: Shop, tmp_path: Path) -> None:
    open_shop(browser, shop.url, "globex", "gus")
    wait_for_total(browser, 1)
    assert column(browser, "actor") == ["gus"]
    open_shop(browser, shop.url, "acme", "anna")
    wait_for_total(browser, 2)
    assert column(browser, "actor") == ["arno", "anna"]
    browser.wait_for("#identity", "anna (portal#acme)")
    assert browser.texts("#tabs, #condition, #sign-out") == []
    assert browser.accessibility_faults() == []

    browser.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    search(browser, "actor:anna")
    wait_for_total(browser, 1)
    activate(browser, "Download evidence")
    offset = int(browser.texts("#rows .offset")[0])
    open_record(browser, offset)
    browser.wait_for("#proof", "Verified")
    browser.find("#record-link").click()
    browser.wait_for("#record-state", "Link copied")
    assert "token" not in browser.value("location.href + document.getElementById('record-link').href")
    activate(browser, "Receipt")
    browser.find("a[download]").click()
    names = {"records.evidence", f"record-{offset}.tlog-proof", "verify.html"}
    eventually_true(lambda: {file.name for file in tmp_path.iterdir()} == names, what="the downloads")
    assert browser.value("sessionStorage.length + localStorage.length") == 0
    polls = browser.value("performance.getEntriesByName(new URL('v1/status', location).href).length")
    assert 1 <= polls <= 1 + browser.value("performance.now()") / 10_000
    assert browser.errors() == []


def test_the_search_survives_expiry_but_not_a_change_of_customer(browser: Browser, shop: Shop) -> None:
    open_shop(browser, shop.url, "acme", "anna")
    wait_for_total(browser, 2)
    search(browser, "actor:arno")
    activate(browser, "Live")
    browser.wait_for(".is-live")
    browser.value("window.isFirstLoad = true")
    send_token(browser, shop.gateway, shop.token("acme", expires_in_s=3))
    # An idle page would notice the expiry only at its next status poll.
    search_again = "(document.getElementById('query-form').requestSubmit(), document.getElementById('board').hidden)"
    eventually_true(lambda: browser.value(search_again), what="the token has expired")
    browser.wait_for("#suspended", "Your access has expired")
    assert browser.texts("#board") == []

    in_shop(browser, "document.dispatchEvent(new Event('visibilitychange'))")  # the shop renews the token
    browser.wait_for(".is-live")
    browser.wait_for("#rows", "arno")
    assert state_of(browser) == {"q": ["actor:arno"], "live": ["true"]}
    assert browser.value("window.isFirstLoad")

    send_token(browser, shop.gateway, shop.token("globex"))
    browser.wait_for("#identity", "portal#globex")
    wait_for_total(browser, 1)
    assert "arno" not in browser.value("location.href + document.body.textContent")
    assert not browser.value("window.isFirstLoad")


def test_another_origin_cannot_frame_the_ui(browser: Browser, shop: Shop) -> None:
    open_shop(browser, shop.url.replace("localhost", "127.0.0.1"), "acme", "anna")
    eventually_true(lambda: browser.value("location.protocol") == "chrome-error:", what="the frame is blocked")
    assert "frame-ancestors" in "".join(browser.errors())


def test_a_frame_never_uses_a_proxys_sign_in(browser: Browser, shop: Shop) -> None:
    with running_proxy(int(shop.gateway.rpartition(":")[2])) as proxy:
        proxy.session_token = shop.env["AUTH_TOKEN"]
        url = f"http://localhost:{proxy.server_port}{PREFIX}"  # same-site, so the browser would send its cookies
        open_shop(browser, shop.url, "acme", "anna")
        wait_for_total(browser, 2)
        send_token(browser, url, shop.token("globex"))
        browser.wait_for("#identity", "portal#globex")
        wait_for_total(browser, 1)

        browser.driver.get(f"{url}/#token={shop.token('globex')}")
        browser.wait_for("#link-text", "this site uses single sign-on")
        activate(browser, "Close", "#link")
        browser.wait_for("#identity", "visitor as token")


def test_an_expired_link_asks_for_a_new_one_and_keeps_the_search(browser: Browser, shop: Shop) -> None:
    browser.driver.get(f"{shop.gateway}/#token={shop.token('acme', expires_in_s=-1)}&q=actor:arno&tab=cluster")
    browser.wait_for("#suspended", "Your access has expired. Get a new link")
    assert browser.texts("#sign-in") == []
    browser.driver.get(f"{shop.gateway}/#token={shop.token('acme', expires_in_s=4)}")
    wait_for_total(browser, 1)
    assert browser.texts("#tabs, #condition, #status") == []

    browser.driver.refresh()  # the page must remember where its token came from
    search_again = "window.board?.checkVisibility() && window['query-form'].requestSubmit()"
    eventually_true(lambda: browser.value(search_again) or browser.texts("#suspended"), what="the token has expired")
    browser.wait_for("#suspended", "Get a new link")
    assert browser.texts("#sign-in") == []
    browser.driver.refresh()
    browser.wait_for("#sign-in")


def test_a_renewal_with_other_streams_discards_the_completions(browser: Browser, shop: Shop) -> None:
    def offers() -> list[str]:
        browser.value("(box => (box.value = 'actor:', box.dispatchEvent(new Event('input'))))(window.query)")
        return browser.texts("#offers .offer")

    narrow = shop.token("acme")
    claims = json.loads(base64.urlsafe_b64decode(narrow.split(".")[1] + "=="))
    key = jwt.Key.load((shop.directory / runpy.run_path(str(EXAMPLE / "issuer.py"))["KEY_FILE"]).read_bytes(), "ES256")
    wide = jwt.encode(claims | {"streams": ["customer.acme", "customer.globex"]}, key)
    browser.driver.get(f"{shop.gateway}/#token={wide}&q=actor:*")
    wait_for_total(browser, 3)
    assert offers() == ["anna", "arno", "gus"]

    browser.driver.get(f"{shop.gateway}/#token={narrow}")
    browser.wait_for("#total", "2 matches")
    assert state_of(browser) == {"q": ["actor:*"]}
    assert offers() == ["anna", "arno"]


def test_a_customer_pulls_new_records_from_a_saved_offset(shop: Shop) -> None:
    def pull() -> list[str]:
        return [json.loads(json.loads(line)["text"])["amount"] for line in shop.run("pull.py", "initech").splitlines()]

    for amount in ("1.00", "2.00"):
        shop.refund("initech", "ivy", amount)
        assert pull() == [amount]
    assert pull() == []
