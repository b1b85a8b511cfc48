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
    """A metric. ``name`` is without PREFIX. The values of ``label`` come from a fixed list, or from an admin.

    If there are several labels, commas separate their names, and also their values.
    """

    name: str
    help: str
    kind: Literal["gauge", "counter", "histogram"] = "gauge"
    label: str = ""
