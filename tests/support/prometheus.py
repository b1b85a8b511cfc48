"""The alerting rules and the dashboard that the packages have, and a Prometheus that runs the rules within seconds."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import yaml

from tests.support.nodes import TOKEN
from tests.support.ports import free_ports
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S

RULES = ROOT / "packaging/monitoring/prometheus-rules.yml"
DASHBOARD = ROOT / "packaging/monitoring/grafana-dashboard.json"
RANGE = "6s"  # instead of ranges of minutes
LOOK_AGAIN_S = 0.25  # Prometheus has news once a second


def shortened(rules: str) -> str:
    """Return the text of the rules with seconds instead of minutes."""
    for pattern, short in (
        (r"for: \w+", "for: 1s"),
        (r"\[\d+m\]", f"[{RANGE}]"),
        ("lag_seconds > 60", "lag_seconds > 1"),
    ):
        rules, count = re.subn(pattern, short, rules)
        assert count, pattern
    return rules


class Prometheus:
    """The API of a running Prometheus, and its targets."""

    def __init__(self, directory: Path, address: str) -> None:
        self._directory, self._address = directory, address
        self._opener = build_opener(ProxyHandler({}))

    def scrape(self, job: str, targets: Sequence[str], *, gateways: Sequence[str] = ()) -> None:
        """Replace the targets of a job."""
        new = self._directory / "new"
        of_gateways = {"targets": gateways, "labels": {"job": job, "component": "gateway"}}
        new.write_text(json.dumps([{"targets": targets, "labels": {"job": job}}, of_gateways]))
        new.replace(self._directory / f"{job}.json")

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the current series of an expression, without those whose value is not a number."""
        found = self._get("query", {"query": expression}).get("result", [])
        return [series for series in found if series["value"][1] != "NaN"]

    def wait_for_alerts(self, *names: str, doing: Callable[[], object] = lambda: None) -> list[dict[str, Any]]:
        """Repeat ``doing`` until exactly these alerts fire and no other is pending. Returns them."""
        alerts: list[dict[str, Any]] = []

        def differences() -> object:
            doing()
            alerts[:] = self._get("alerts", {})["alerts"]
            found = sorted((alert["labels"]["alertname"], alert["state"]) for alert in alerts)
            return found != sorted((name, "firing") for name in names) and f"expected {names}, found {found}"

        self.wait_for_none(differences)
        assert "error expanding template" not in str(alerts)
        return alerts

    def wait_for_none(self, problems: Callable[[], object]) -> None:
        """Wait until ``problems`` returns a false value. Raises AssertionError with the last one at the deadline."""
        deadline = time.monotonic() + PATIENCE_S
        while found := problems():
            assert time.monotonic() < deadline, f"{found}\n{(self._directory / 'log').read_text()[-500:]}"
            time.sleep(LOOK_AGAIN_S)

    def _get(self, path: str, parameters: Mapping[str, str]) -> dict[str, Any]:
        """Return the data of an answer; {} while Prometheus starts."""
        url = f"http://{self._address}/api/v1/{path}?{urlencode(parameters)}"
        try:
            with self._opener.open(url, timeout=PATIENCE_S) as answer:
                data: dict[str, Any] = json.load(answer)["data"]
        except HTTPError as error:
            with error:
                if error.code != 503:
                    raise AssertionError(f"{parameters}: {error.read()!r}") from error
            return {}
        except URLError:
            return {}
        return data


@contextmanager
def running_prometheus(directory: Path, jobs: Mapping[str, Sequence[str]]) -> Iterator[Prometheus]:
    """A Prometheus with the shortened rules, which has scraped the targets of these jobs."""
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [
            {
                "job_name": "files",
                "authorization": {"credentials": TOKEN},
                "file_sd_configs": [{"files": ["*.json"], "refresh_interval": "1s"}],
            }
        ],
    }
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    (directory / "rules.yml").write_text(shortened(RULES.read_text()))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    prometheus = Prometheus(directory, address)
    for job, targets in jobs.items():
        prometheus.scrape(job, targets)
    count = sum(map(len, jobs.values()))
    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
    ]
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            prometheus.wait_for_none(lambda: len(prometheus.query("up == 1")) < count and "not all targets are up")
            yield prometheus
        finally:
            process.kill()
