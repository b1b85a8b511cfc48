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
    """Return the page for Prometheus, with the standard metrics of this process at its end.

    Args:
        metrics: The descriptions of our own metrics.
        values: An entry for each of them. A metric whose value is None is left out.
    """
    registry = CollectorRegistry()
    registry.register(_Snapshot(metrics, values))
    _ProcessMetrics(registry=registry)  # registers itself
    return generate_latest(registry)


class _ProcessMetrics(ProcessCollector):
    """The standard metrics of a process, such as its memory and its start time.

    The library reads the time of the boot from /proc/stat, and reports nothing without that file. ProcSubset=pid in the
    systemd unit hides it, so we compute the time ourselves.
    """

    def _boot_time(self) -> float:
        return _BOOT_S


class _Snapshot(Collector):
    """Hands values that are already collected to prometheus_client, which only formats them."""

    def __init__(self, metrics: Sequence[Metric], values: Values) -> None:
        self._metrics = metrics
        self._values = values

    def collect(self) -> Iterator[Family]:
        for metric in self._metrics:
            if (value := self._values[metric.name]) is not None:
                # A metric without labels has one value, under the key "".
                yield _family(metric, value if isinstance(value, Mapping) else {"": value})


def _family(metric: Metric, by_label: Mapping[str, Value]) -> Family:
    """Return all samples of a metric. A key of ``by_label`` has the values of its labels, separated by commas."""
    name = PREFIX + metric.name
    family = Family(name.removesuffix("_total"), metric.help, metric.kind)  # the library appends it to counters
    for label, value in by_label.items():
        labels = {}
        if metric.label:
            labels = dict(zip(metric.label.split(","), label.split(","), strict=True))
        if isinstance(value, Histogram):
            # In Prometheus, a bucket also counts all buckets below it.
            for bound, count in zip(_BOUNDS, accumulate(value.counts), strict=True):
                family.add_sample(f"{name}_bucket", labels | {"le": bound}, count)
            family.add_sample(f"{name}_count", labels, sum(value.counts))
            family.add_sample(f"{name}_sum", labels, value.sum_s)
        else:
            family.add_sample(name, labels, value)
    return family
