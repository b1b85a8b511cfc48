"""The system's Chromium, driven by selenium."""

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

CHROMIUM, DRIVER = shutil.which("chromium"), shutil.which("chromedriver")
_FLAGS = (
    *("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--no-proxy-server", "--window-size=1200,900"),
)


class Browser:
    """One tab. Elements are named by CSS selectors."""

    def __init__(self, driver: webdriver.Chrome) -> None:
        self.driver = driver

    def find(self, selector: str) -> WebElement:
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def value(self, expression: str, *arguments: object) -> Any:
        """Return the value of an expression of JavaScript."""
        return self.driver.execute_script(f"return {expression}", *arguments)

    def texts(self, selector: str) -> list[str]:
        """Return the texts of the matching elements that are displayed, all at one moment."""
        found = "[...document.querySelectorAll(arguments[0])].filter((each) => each.checkVisibility())"
        return list(self.value(f"{found}.map((each) => each.textContent)", selector))

    def wait_for(self, selector: str, text: str = "") -> None:
        """Wait until a matching element is displayed, with this text in it."""

        def look() -> bool:
            with suppress(WebDriverException):  # the page is being loaded again
                return any(text in each for each in self.texts(selector))
            return False

        try:
            eventually_true(look, what=f"{selector} has {text!r}")
        except AssertionError as error:
            error.add_note(self.value("document.body.innerText")[:4000])
            error.add_note(f"The console has: {self._console()}"[:4000])
            raise

    def enter(self, text: str) -> None:
        """Paste a text where the focus is, and press Enter."""
        # A page that was just loaded drops all input until it has drawn a frame.
        self.value("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
        self.driver.execute_cdp_cmd("Input.insertText", {"text": text})
        self.press(webdriver.Keys.ENTER)

    def press(self, *keys: str) -> None:
        """Send keys to the element that has the focus."""
        webdriver.ActionChains(self.driver).send_keys(*keys).perform()

    def touch(self, selector: str, *parts: float) -> None:
        """Put a finger on an element, move it through these parts of the element's width, and lift it."""
        box = self.value("document.querySelector(arguments[0]).getBoundingClientRect().toJSON()", selector)
        for index, part in enumerate(parts):
            point = {"x": box["x"] + part * box["width"], "y": box["y"] + box["height"] / 2}
            event = {"type": "touchMove" if index else "touchStart", "touchPoints": [point]}
            self.driver.execute_cdp_cmd("Input.dispatchTouchEvent", event)
        self.driver.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": "touchEnd", "touchPoints": []})

    def accessibility_faults(self) -> list[str]:
        """Return all that axe-core finds in the page as it is now, however minor."""
        if not self.value("'axe' in window"):
            self.driver.execute_script(files("selenium_axe_python").joinpath("axe-core/axe.min.js").read_text("utf-8"))
        run = "axe.run({resultTypes: ['violations'], preload: false}).then((result) => result.violations)"
        return [
            f"{rule['id']} at {node['target']}: {node['failureSummary']}"
            for rule in self.value(run)
            for node in rule["nodes"]
        ]

    def emulate(self, *, width: int, height: int, scheme: str = "light") -> None:
        """Set the size of the screen, and the preferred colour scheme."""
        screen = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})

    def errors(self) -> list[str]:
        """Return the script errors and violations of policies since the last call. Failed requests are not errors."""
        entries = self._console()
        return [each["message"] for each in entries if each["level"] == "SEVERE" and each["source"] != "network"]

    def _console(self) -> list[dict[str, str]]:
        return list(self.driver.execute("getLog", {"type": "browser"})["value"])


@contextmanager
def running_browser(directory: Path) -> Iterator[Browser]:
    """Run Chromium with its files in ``directory``. With both programs named, selenium downloads nothing."""
    assert CHROMIUM
    options = webdriver.ChromeOptions()
    options.binary_location = CHROMIUM
    for flag in (*_FLAGS, f"--user-data-dir={directory / 'profile'}", *(["--no-sandbox"] if os.geteuid() == 0 else [])):
        options.add_argument(flag)
    options.add_argument("--disable-dev-shm-usage")  # it is small in containers
    # The page for new tabs loads in the background, and has the focus in the address bar. Both race with a test.
    options.add_experimental_option("prefs", {"session.restore_on_startup": 4, "session.startup_urls": ["about:blank"]})
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    options.timeouts = {"script": int(PATIENCE_S * 1000)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("no_proxy", "*")
        driver = webdriver.Chrome(options, webdriver.ChromeService(DRIVER))
    with driver:
        driver.execute_cdp_cmd("Emulation.setFocusEmulationEnabled", {"enabled": True})
        yield Browser(driver)
