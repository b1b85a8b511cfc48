"""Regenerate the table in docs/reference/metrics.md from the node and gateway metric definitions."""

import re
from pathlib import Path

from replicad.gateway import count_metrics
from replicad.gateway import metrics as gateway
from replicad.process.metric import PREFIX
from replicad.server.daemon.services import all_metrics

PAGE = Path(__file__).resolve().parents[1] / "docs/reference/metrics.md"
HEAD = "| Metric | Type | Meaning |\n|---|---|---|\n"


def with_current_table(page: str) -> str:
    """Return ``page`` with its metrics table brought up to date."""
    rows = (
        f"| `{PREFIX}{each.name}{f'{{{each.label}}}' if each.label else ''}` | {each.kind} | {each.help} |\n"
        for each in (*all_metrics(), *gateway.METRICS, *count_metrics.METRICS)
    )
    before, after = re.split(rf"{re.escape(HEAD)}(?:\|.*\n)*", page)
    return "".join((before, HEAD, *rows, after))


if __name__ == "__main__":
    PAGE.write_text(with_current_table(PAGE.read_text()))
