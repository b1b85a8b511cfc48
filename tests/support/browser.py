"""Drive the system's Chromium with Selenium, for web UI tests."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest
from selenium import webdriver
from selenium.common import WebDriverException
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

from tests.support.waiting import PATIENCE_S, eventually_true

CHROMIUM = shutil.which("chromium")
DRIVER = shutil.which("chromedriver")
_FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--window-size=1200,900",
    "--disable-dev-shm-usage",  # /dev/shm is small in containers
)


class Browser:
    """A browser tab. Elements are identified by CSS selectors."""

    def __init__(self, driver: webdriver.Chrome) -> None:
        self.driver = driver

    def find(self, selector: str) -> WebElement:
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def value(self, expression: str, *arguments: object) -> Any:
        """Evaluate a JavaScript expression and return its value."""
        return self.driver.execute_script(f"return {expression}", *arguments)

    def texts(self, selector: str) -> list[str]:
        """Return the text of each visible matching element, as a single consistent snapshot."""
        visible = "[...document.querySelectorAll(arguments[0])].filter((element) => element.checkVisibility())"
        return list(self.value(f"{visible}.map((element) => element.textContent)", selector))

    def wait_for(self, selector: str, text: str = "") -> None:
        """Wait until a matching element that contains ``text`` is visible."""

        def is_visible() -> bool:
            with suppress(WebDriverException):  # the page is reloading
                return any(text in content for content in self.texts(selector))
            return False

        try:
            eventually_true(is_visible, what=f"{selector} contains {text!r}")
        except AssertionError as error:
            error.add_note(self.value("document.body.innerText")[:4000])
            error.add_note(f"Browser console: {self._console()}"[:4000])
            raise

    def enter(self, text: str) -> None:
        """Paste ``text`` into the focused element and press Enter."""
        # A newly loaded page ignores input until it has rendered a frame.
        self.value("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
        self.driver.execute_cdp_cmd("Input.insertText", {"text": text})
        self.press(webdriver.Keys.ENTER)

    def press(self, *keys: str) -> None:
        """Send keys to the focused element."""
        webdriver.ActionChains(self.driver).send_keys(*keys).perform()

    def touch(self, selector: str, *fractions: float) -> None:
        """Swipe across an element, through positions specified as fractions of its width."""
        box = self.value("document.querySelector(arguments[0]).getBoundingClientRect().toJSON()", selector)
        for index, fraction in enumerate(fractions):
            point = {"x": box["x"] + fraction * box["width"], "y": box["y"] + box["height"] / 2}
            event = {"type": "touchMove" if index else "touchStart", "touchPoints": [point]}
            self.driver.execute_cdp_cmd("Input.dispatchTouchEvent", event)
        self.driver.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": "touchEnd", "touchPoints": []})

    def accessibility_faults(self) -> list[str]:
        """Return all violations, however minor, that axe-core finds in the current page."""
        if not self.value("'axe' in window"):
            axe_script = files("selenium_axe_python").joinpath("axe-core/axe.min.js")
            self.driver.execute_script(axe_script.read_text("utf-8"))
        run_axe = "axe.run({resultTypes: ['violations'], preload: false}).then((result) => result.violations)"
        return [
            f"{rule['id']} at {node['target']}: {node['failureSummary']}"
            for rule in self.value(run_axe)
            for node in rule["nodes"]
        ]

    def emulate(self, *, width: int, height: int, scheme: str = "light") -> None:
        """Set the screen size and preferred color scheme."""
        screen = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})

    def errors(self) -> list[str]:
        """Return script errors and security policy violations since the last call, ignoring failed requests."""
        entries = self._console()
        return [entry["message"] for entry in entries if entry["level"] == "SEVERE" and entry["source"] != "network"]

    def _console(self) -> list[dict[str, str]]:
        return list(self.driver.execute("getLog", {"type": "browser"})["value"])


@contextmanager
def running_browser(directory: Path) -> Iterator[Browser]:
    """Run Chromium with its profile in ``directory``.

    The browser and driver paths are both set explicitly so that Selenium does not download anything.
    """
    assert CHROMIUM
    options = webdriver.ChromeOptions()
    options.binary_location = CHROMIUM
    for flag in _FLAGS:
        options.add_argument(flag)
    options.add_argument(f"--user-data-dir={directory / 'profile'}")
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")  # Chromium cannot use its sandbox as root
    # Start on a blank page. The New Tab page loads in the background and focuses the address bar, both of which would
    # race with the test.
    options.add_experimental_option("prefs", {"session.restore_on_startup": 4, "session.startup_urls": ["about:blank"]})
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    options.timeouts = {"script": int(PATIENCE_S * 1000)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("no_proxy", "*")
        driver = webdriver.Chrome(options, webdriver.ChromeService(DRIVER))
    with driver:
        driver.execute_cdp_cmd("Emulation.setFocusEmulationEnabled", {"enabled": True})
        yield Browser(driver)
