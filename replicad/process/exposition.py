"""Render metrics in the Prometheus text format. This is the only module that imports prometheus_client."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector

from replicad.process.histogram import BOUNDS_S, Histogram
from replicad.process.metric import PREFIX, ByLabel, Metric, Values

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_BOUNDS = (*map(str, BOUNDS_S), "+Inf")
_BOOT_S = round(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME))


def text_of(metrics: Sequence[Metric], values: Values, *, with_process: bool = True) -> bytes:
    """Render the response to a scrape.

    Args:
        metrics: The definitions of replicad's metrics.
        values: A value for each metric. Metrics whose value is None are omitted.
        with_process: Whether to append the standard process metrics.
    """
    registry = CollectorRegistry()
    registry.register(_Snapshot(metrics, values))
    if with_process:
        _ProcessMetrics(registry=registry)  # the constructor adds it to the registry
    return generate_latest(registry)


class _ProcessMetrics(ProcessCollector):
    """The standard process metrics, such as memory usage and start time.

    prometheus_client reads the boot time from /proc/stat and omits all process metrics if that file is missing. Our
    systemd unit hides the file with ProcSubset=pid, so this class computes the boot time itself.
    """

    def _boot_time(self) -> float:
        return _BOOT_S


class _Snapshot(Collector):
    """Passes previously collected values to prometheus_client for formatting."""

    def __init__(self, metrics: Sequence[Metric], values: Values) -> None:
        self._metrics = metrics
        self._values = values

    def collect(self) -> Iterator[Family]:
        for metric in self._metrics:
            if (value := self._values[metric.name]) is not None:
                # An unlabeled metric has a single value, keyed by "".
                yield _family(metric, value if isinstance(value, Mapping) else {"": value})


def _family(metric: Metric, by_label: ByLabel) -> Family:
    """Return all samples of a metric."""
    name = PREFIX + metric.name
    family = Family(name.removesuffix("_total"), metric.help, metric.kind)  # the library appends it to counters
    for label, value in by_label.items():
        labels = {}
        if metric.label:
            label_values = label.split(",") if isinstance(label, str) else label
            labels = dict(zip(metric.label.split(","), label_values, strict=True))
        if isinstance(value, Histogram):
            # Prometheus buckets are cumulative.
            for bound, count in zip(_BOUNDS, accumulate(value.counts), strict=True):
                family.add_sample(f"{name}_bucket", labels | {"le": bound}, count)
            family.add_sample(f"{name}_count", labels, sum(value.counts))
            family.add_sample(f"{name}_sum", labels, value.sum_s)
        else:
            family.add_sample(name, labels, value)
    return family
