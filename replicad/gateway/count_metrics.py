"""Serve a count as Prometheus metrics (docs/operate/prometheus.md).

Attackers influence field values, so the number and length of labels are limited. Reaching a limit must not disable an
alert: the total is exact unless ``skip_costly`` is set, and the response reports what was left out.
"""

from __future__ import annotations

import asyncio
from copy import copy
from hashlib import sha256

from replicad.client.read.counting import Counts, ResultTooLarge, count_all
from replicad.errors import BadRequest, ErrorVariant, Unavailable
from replicad.gateway.requests import CountOptions
from replicad.gateway.search_results import MAX_VALUE_CHARS
from replicad.gateway.skip_costly import CountCall, Scrape, count_skipping_costly
from replicad.process import exposition
from replicad.process.metric import Metric, Values

DEFAULT_GROUPS = 100
GROUPING_S = 10.0  # leaves most of the gateway's count timeout for the much cheaper total
LABEL_CHARS = 128
HASH_DIGITS = 16

METRICS = (
    Metric("count_records", "Records that match the query, including those in omitted groups."),
    Metric(
        "count_undecided", "Other records that may match, but are too large to evaluate. Absent with `skip_costly`."
    ),
    Metric("count_group_records", "Matching records with these values in the `by` fields.", label="value,second_value"),
    Metric("count_value", "The sum of the `sum` field across all groups, including omitted ones."),
    Metric("count_group_value", "The sum of the `sum` field in this group.", label="value,second_value"),
    Metric("count_truncated", "1 if groups were omitted, in which case an absent series does not mean zero."),
    Metric("count_shortened_labels", "Label values that were shortened because of their length."),
    Metric("count_incomplete", "1 if `skip_costly` left out records, so that all values may be too low."),
    Metric("count_skipped_author", "1 for each author whose records `skip_costly` left out.", label="author"),
)


async def count_metrics(
    call: CountCall, options: CountOptions, *, deadline: float, grouping_s: float = GROUPING_S
) -> bytes:
    """Run a count and render it in the Prometheus text format. Raises ServiceError if it fails or is stale.

    If grouping exceeds the memory limits, takes longer than ``grouping_s`` or fails because of one record, only the
    total is reported. ``skip_costly`` avoids that, and returns before ``deadline``, which is in event loop time.
    """
    request = options.request
    top = options.top or (DEFAULT_GROUPS if request.by else None)
    try:
        if options.skip_costly:
            scrape = await count_skipping_costly(call, request, top=top, deadline=deadline)
        else:
            async with asyncio.timeout(grouping_s if request.by else None):
                scrape = _scrape_of(await count_all(request, call, top=top, max_value_chars=MAX_VALUE_CHARS))
    except (BadRequest, TimeoutError) as error:
        if not isinstance(error, ResultTooLarge | TimeoutError) and error.variant != ErrorVariant.UNGROUPABLE:
            raise
        ungrouped = copy(request)
        ungrouped.ClearField("by")
        scrape = _scrape_of(await count_all(ungrouped, call))
        scrape.is_truncated = True
    if scrape.is_stale:
        raise Unavailable("the count may be too low, because no reachable node is in sync; run `replicad-cli status`")
    return exposition.text_of(METRICS, _values(scrape, options), with_process=False)


def _scrape_of(counts: Counts) -> Scrape:
    is_truncated = counts.distinct > len(counts.rows)
    scrape = Scrape(counts.total, float(counts.total_sum), is_stale=counts.stale, is_truncated=is_truncated)
    scrape.undecided = counts.undecided
    if counts.by:
        for row in counts.rows:
            value, second_value = (text or "" for text in (*row.values, None)[:2])
            scrape.add((value, second_value), records=row.count, value=float(row.sum or 0))
    return scrape


def _values(scrape: Scrape, options: CountOptions) -> Values:
    labels = {group: tuple(map(_label, group)) for group in scrape.records}
    skipped: dict[tuple[str, ...], int] = {(author,): 1 for author in sorted(scrape.skipped_authors)}
    has_sum = bool(options.request.sum)
    return {
        "count_records": scrape.total,
        "count_undecided": scrape.undecided,
        "count_group_records": {labels[group]: records for group, records in scrape.records.items()},
        "count_value": scrape.total_sum if has_sum else None,
        "count_group_value": {labels[group]: value for group, value in scrape.sums.items()} if has_sum else None,
        "count_truncated": int(scrape.is_truncated),
        "count_shortened_labels": sum(len(text) > LABEL_CHARS for group in labels for text in group),
        "count_incomplete": int(scrape.is_incomplete) if options.skip_costly else None,
        "count_skipped_author": skipped or None,
    }


def _label(value: str) -> str:
    """Shorten a long value. The hash keeps values with a common prefix in separate series."""
    if len(value) <= LABEL_CHARS:
        return value
    return f"{value[:LABEL_CHARS]}...{sha256(value.encode()).hexdigest()[:HASH_DIGITS]}"
