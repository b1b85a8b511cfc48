"""Write metrics in Prometheus's text format. Only this module imports prometheus_client."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector

from replicad.process.histogram import BOUNDS_S, Histogram
from replicad.process.metric import PREFIX, Metric, Value, Values

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_BOUNDS = (*map(str, BOUNDS_S), "+Inf")
_BOOT_S = round(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME))


def text_of(metrics: Sequence[Metric], values: Values) -> bytes:
    """Return ``values``, which has the name of each of the ``metrics``, and the metrics of this process."""
    registry = CollectorRegistry()
    registry.register(_Snapshot(metrics, values))
    _Process(registry=registry)
    return generate_latest(registry)


class _Process(ProcessCollector):
    """The library reports nothing without /proc/stat, which ProcSubset=pid in the systemd unit hides."""

    def _boot_time(self) -> float:
        return _BOOT_S


class _Snapshot(Collector):
    def __init__(self, metrics: Sequence[Metric], values: Values) -> None:
        self._metrics, self._values = metrics, values

    def collect(self) -> Iterator[Family]:
        for metric in self._metrics:
            if (value := self._values[metric.name]) is not None:
                yield _family(metric, value if isinstance(value, Mapping) else {"": value})


def _family(metric: Metric, by_label: Mapping[str, Value]) -> Family:
    name = PREFIX + metric.name
    family = Family(name.removesuffix("_total"), metric.help, metric.kind)
    for label, value in by_label.items():
        labels = dict(zip(metric.label.split(","), label.split(","), strict=True)) if metric.label else {}
        if isinstance(value, Histogram):
            for bound, count in zip(_BOUNDS, accumulate(value.counts), strict=True):
                family.add_sample(f"{name}_bucket", labels | {"le": bound}, count)
            family.add_sample(f"{name}_count", labels, sum(value.counts))
            family.add_sample(f"{name}_sum", labels, value.sum_s)
        else:
            family.add_sample(name, labels, value)
    return family
