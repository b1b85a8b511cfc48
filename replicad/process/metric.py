"""The description of a metric, and the types of its values."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from replicad.process.histogram import Histogram

PREFIX = "replicad_"

Value = float | Histogram
#: By the name of a metric: its value, or its values by label, or None if it does not exist in this process.
Values = Mapping[str, Value | Mapping[str, Value] | None]


@dataclass(frozen=True, slots=True)
class Metric:
    """The description of a metric for Prometheus.

    Attributes:
        name: Its name without PREFIX.
        help: What it measures.
        kind: Its type in Prometheus.
        label: The name of its label, if it has one. If there are several, commas separate their names, and also their
            values. Each value is a time series of its own, so values must come from a fixed list or from an admin.
    """

    name: str
    help: str
    kind: Literal["gauge", "counter", "histogram"] = "gauge"
    label: str = ""
