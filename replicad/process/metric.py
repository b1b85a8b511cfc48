"""Types for metric definitions and values."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from replicad.process.histogram import Histogram

PREFIX = "replicad_"

Value = float | Histogram
#: Keys are comma-separated label values, or tuples if the values can contain commas.
ByLabel = Mapping[str, Value] | Mapping[tuple[str, ...], Value]
#: Maps each metric name to its value, to its values by label, or to None if it does not apply to this process.
Values = Mapping[str, Value | ByLabel | None]


@dataclass(frozen=True, slots=True)
class Metric:
    """The definition of a Prometheus metric.

    Attributes:
        name: The metric name, without PREFIX.
        help: The help text.
        kind: The Prometheus metric type.
        label: The label name, if any. Multiple label names, and their values, are comma-separated. Each value creates a
            separate time series, so the number of values must be bounded.
    """

    name: str
    help: str
    kind: Literal["gauge", "counter", "histogram"] = "gauge"
    label: str = ""
