"""Write metrics in Prometheus's text format. Only this module imports prometheus_client."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from itertools import accumulate

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector

from replicad.daemon.metrics.catalog import METRICS, PREFIX, Metric, Value, Values
from replicad.process.histogram import BOUNDS_S, Histogram

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_BOUNDS = (*map(str, BOUNDS_S), "+Inf")
_BOOT_S = round(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME))


def text_of(values: Values) -> bytes:
    """Return ``values``, which has every name in METRICS, and the metrics of this process."""
    registry = CollectorRegistry()
    registry.register(_Snapshot(values))
    _Process(registry=registry)
    return generate_latest(registry)


class _Process(ProcessCollector):
    """The library reports nothing without /proc/stat, which ProcSubset=pid in the systemd unit hides."""

    def _boot_time(self) -> float:
        return _BOOT_S


class _Snapshot(Collector):
    def __init__(self, values: Values) -> None:
        self._values = values

    def collect(self) -> Iterator[Family]:
        for metric in METRICS:
            if (value := self._values[metric.name]) is not None:
                yield _family(metric, value if isinstance(value, Mapping) else {"": value})


def _family(metric: Metric, by_label: Mapping[str, Value]) -> Family:
    name = PREFIX + metric.name
    family = Family(name.removesuffix("_total"), metric.help, metric.kind)
    for label, value in by_label.items():
        labels = {metric.label: label} if metric.label else {}
        if isinstance(value, Histogram):
            for bound, count in zip(_BOUNDS, accumulate(value.counts), strict=True):
                family.add_sample(f"{name}_bucket", labels | {"le": bound}, count)
            family.add_sample(f"{name}_count", labels, sum(value.counts))
            family.add_sample(f"{name}_sum", labels, value.sum_s)
        else:
            family.add_sample(name, labels, value)
    return family
