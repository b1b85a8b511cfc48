"""Web UI tests in Chromium: the Alerts tab and the saved queries."""

from __future__ import annotations

from pathlib import Path

import pytest

pytest.importorskip("selenium", reason="only in the environment for development")

from selenium.webdriver import Keys

from tests.support.browser import CHROMIUM, DRIVER, running_browser
from tests.support.commandline import CommandLine
from tests.support.page import activate, client_of, close_record, running_site, sign_in, state_of, wait_for_total

pytestmark = pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="install chromium and chromium-driver")

HOSTILE = '<img src=x onerror="alert(1)">'


def test_alert_leads_to_its_record_and_is_acknowledged(tmp_path: Path) -> None:
    (tmp_path / "rules.yaml").write_text("rules: {refund: {query: 'action:refund', stream: shop, show: [user]}}")
    (tmp_path / "browser").mkdir()
    with running_site(tmp_path, nodes=1) as site, running_browser(tmp_path / "browser") as page:
        with client_of(site) as client:
            offset = client.post({"action": "refund", "user": HOSTILE}, stream="shop").offset
            client.post({"action": "order"}, stream="shop")
        CommandLine.of(site.cluster).succeeds("rules", "run", str(tmp_path / "rules.yaml"), "--from=start")
        sign_in(page, f"{site.gateway.url}/#tab=alerts")
        page.wait_for("#alerts-state", "1 open alert")
        assert page.texts("#alert-list .what") == [f"matched: user={HOSTILE}"]

        page.find("#alert-list a").click()
        page.wait_for("#record-title", f"Record {offset}")
        wait_for_total(page, 1)
        close_record(page)
        page.find("#rules-menu summary").click()
        page.wait_for("#rule-list", "refund")
        activate(page, "refund", "#rule-list")
        assert (state_of(page)["q"], state_of(page)["stream"]) == (["action:refund"], ["shop"])

        page.find("#alerts-tab").click()
        page.wait_for("#alerts-state", "1 open alert")
        page.find("#alert-list input").send_keys(HOSTILE, Keys.ENTER)
        page.wait_for("#alert-list form", "Acknowledged.")
        page.find("#alerts-refresh").click()
        page.wait_for("#alerts-state", "No open alerts")
        page.find("#alerts-all").click()
        page.wait_for("#alert-list .note", HOSTILE)
        assert page.errors() == []
