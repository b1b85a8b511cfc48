"""Serve a count as Prometheus metrics (docs/operate/security-alerts.md).

Attackers influence field values, so the number and length of labels are limited. Reaching a limit must not disable an
alert: the total is always exact, and the response reports what was left out.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from copy import copy
from hashlib import sha256

from replicad.client.read.counting import Counts, ResultTooLarge, count_all
from replicad.errors import BadRequest, ErrorVariant, Unavailable
from replicad.gateway.requests import CountOptions
from replicad.gateway.search_results import MAX_VALUE_CHARS
from replicad.process import exposition
from replicad.process.metric import Metric, Values
from replicad.v1 import log_pb2 as pb

DEFAULT_GROUPS = 100
GROUPING_S = 10.0  # leaves most of the gateway's count timeout for the much cheaper total
LABEL_CHARS = 128
HASH_DIGITS = 16

METRICS = (
    Metric("count_records", "Records that match the query, including those in omitted groups."),
    Metric("count_group_records", "Matching records with these values in the `by` fields.", label="value,second_value"),
    Metric("count_value", "The sum of the `sum` field across all groups, including omitted ones."),
    Metric("count_group_value", "The sum of the `sum` field in this group.", label="value,second_value"),
    Metric("count_truncated", "1 if groups were omitted, in which case an absent series does not mean zero."),
    Metric("count_shortened_labels", "Label values that were shortened because of their length."),
)


async def count_metrics(
    call: Callable[[pb.CountRequest], Awaitable[pb.CountResponse]],
    options: CountOptions,
    *,
    grouping_s: float = GROUPING_S,
) -> bytes:
    """Run a count and render it in the Prometheus text format. Raises ServiceError if it fails or is stale.

    If grouping exceeds the memory limits, takes longer than ``grouping_s`` or fails because of one record, only the
    total is reported.
    """
    request = options.request
    try:
        top = options.top or (DEFAULT_GROUPS if request.by else None)
        async with asyncio.timeout(grouping_s if request.by else None):
            counts = await count_all(request, call, top=top, max_value_chars=MAX_VALUE_CHARS)
        is_truncated = counts.distinct > len(counts.rows)
    except (BadRequest, TimeoutError) as error:
        if not isinstance(error, ResultTooLarge | TimeoutError) and error.variant != ErrorVariant.UNGROUPABLE:
            raise
        ungrouped = copy(request)
        ungrouped.ClearField("by")
        counts = await count_all(ungrouped, call)
        is_truncated = True
    if counts.stale:
        raise Unavailable("the count may be too low, because no reachable node is in sync; run `replicad-cli status`")
    return exposition.text_of(METRICS, _values(counts, is_truncated=is_truncated), with_process=False)


def _values(counts: Counts, *, is_truncated: bool) -> Values:
    groups = Counter[tuple[str, ...]]()
    sums = defaultdict[tuple[str, ...], float](float)
    shortened = 0
    if counts.by:
        for row in counts.rows:
            # Prometheus treats empty and missing labels alike, so those two groups must share one series.
            value, second_value = (text or "" for text in (*row.values, None)[:2])
            labels = (_label(value), _label(second_value))
            groups[labels] += row.count
            sums[labels] += float(row.sum or 0)
            shortened += sum(len(text) > LABEL_CHARS for text in (value, second_value))
    return {
        "count_records": counts.total,
        "count_group_records": groups,
        "count_value": float(counts.total_sum) if counts.sum_field else None,
        "count_group_value": sums if counts.sum_field else None,
        "count_truncated": int(is_truncated),
        "count_shortened_labels": shortened,
    }


def _label(value: str) -> str:
    """Shorten a long value. The hash keeps values with a common prefix in separate series."""
    if len(value) <= LABEL_CHARS:
        return value
    return f"{value[:LABEL_CHARS]}...{sha256(value.encode()).hexdigest()[:HASH_DIGITS]}"
