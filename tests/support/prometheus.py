"""Run a real Prometheus with the packaged alerting rules, sped up so that alerts fire within seconds."""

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
SECURITY_RULES = ROOT / "packaging/monitoring/prometheus-security-rules.yml"
COUNT_SCRAPE = ROOT / "packaging/monitoring/prometheus-count-scrape.yml"
DASHBOARD = ROOT / "packaging/monitoring/grafana-dashboard.json"
RANGE = "6s"  # replaces range selectors that span minutes
POLL_INTERVAL_S = 0.25  # Prometheus scrapes only once per second


def shorten_durations(rules: str) -> str:
    """Return the rules with their durations shortened from minutes to seconds."""
    for pattern, replacement in (
        (r"for: \w+", "for: 1s"),
        (r"\[\d+m\]", f"[{RANGE}]"),
        ("lag_seconds > 60", "lag_seconds > 1"),
    ):
        rules, count = re.subn(pattern, replacement, rules)
        assert count, pattern
    return rules


class Prometheus:
    """Queries a running Prometheus and manages its scrape targets."""

    def __init__(self, directory: Path, address: str) -> None:
        self._directory = directory
        self._address = address
        self._opener = build_opener(ProxyHandler({}))

    def scrape(self, job: str, targets: Sequence[str], *, gateways: Sequence[str] = ()) -> None:
        """Replace the targets of a job."""
        temporary = self._directory / "new"
        gateway_group = {"targets": gateways, "labels": {"job": job, "component": "gateway"}}
        node_group = {"targets": targets, "labels": {"job": job}}
        temporary.write_text(json.dumps([node_group, gateway_group]))
        temporary.replace(self._directory / f"{job}.json")

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Evaluate an instant query and return its series, excluding NaN values."""
        result = self._get("query", {"query": expression}).get("result", [])
        return [series for series in result if series["value"][1] != "NaN"]

    def wait_for_alerts(self, *names: str, doing: Callable[[], object] = lambda: None) -> list[dict[str, Any]]:
        """Call ``doing`` repeatedly until exactly these alerts are firing and none is pending. Return the alerts."""
        alerts: list[dict[str, Any]] = []
        expected = sorted((name, "firing") for name in names)

        def differences() -> str | None:
            nonlocal alerts
            doing()
            alerts = self._get("alerts", {})["alerts"]
            actual = sorted((alert["labels"]["alertname"], alert["state"]) for alert in alerts)
            return None if actual == expected else f"expected {names}, found {actual}"

        self.wait_for_none(differences)
        assert "error expanding template" not in str(alerts)
        return alerts

    def wait_for_none(self, problems: Callable[[], object]) -> None:
        """Wait until ``problems`` returns a falsy value. On timeout, raise AssertionError with its last result."""
        deadline = time.monotonic() + PATIENCE_S
        while problem := problems():
            assert time.monotonic() < deadline, f"{problem}\n{(self._directory / 'log').read_text()[-500:]}"
            time.sleep(POLL_INTERVAL_S)

    def _get(self, path: str, parameters: Mapping[str, str]) -> dict[str, Any]:
        """Return the ``data`` field of an API response, or {} while Prometheus is starting."""
        url = f"http://{self._address}/api/v1/{path}?{urlencode(parameters)}"
        try:
            with self._opener.open(url, timeout=PATIENCE_S) as response:
                data: dict[str, Any] = json.load(response)["data"]
        except HTTPError as error:
            with error:
                if error.code != 503:
                    raise AssertionError(f"{parameters}: {error.read()!r}") from error
            return {}
        except URLError:
            return {}
        return data


@contextmanager
def running_prometheus(
    directory: Path, jobs: Mapping[str, Sequence[str]], *, scrape_configs: Sequence[object] = (), **sections: object
) -> Iterator[Prometheus]:
    """Run Prometheus with the shortened rules, and yield once it has scraped all targets in ``jobs``.

    ``scrape_configs`` are additional jobs, and ``sections`` override top-level keys in prometheus.yml.
    """
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [
            {
                "job_name": "files",
                "authorization": {"credentials": TOKEN},
                "file_sd_configs": [{"files": ["*.json"], "refresh_interval": "1s"}],
            },
            *scrape_configs,
        ],
        **sections,
    }
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    (directory / "rules.yml").write_text(shorten_durations(RULES.read_text()))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    prometheus = Prometheus(directory, address)
    for job, targets in jobs.items():
        prometheus.scrape(job, targets)
    target_count = sum(map(len, jobs.values()))

    def missing_targets() -> str | None:
        return "not all targets are up" if len(prometheus.query("up == 1")) < target_count else None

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
            prometheus.wait_for_none(missing_targets)
            yield prometheus
        finally:
            process.kill()
