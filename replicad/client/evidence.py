"""Export a query result as an evidence file (:mod:`replicad.wire.evidence`).

The export combines an ordinary read with Receipt RPCs, so nodes apply their usual access checks and
auditing. Every receipt is verified against the policy that was in effect when the export started. The closing line is
written last, which means that a complete file verifies under that one policy.

The search's hints belong in the header, but some are known only when the search ends. The export therefore reads ahead
before it writes the header. If the result is too large for that, the closing line carries the remaining hints.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from itertools import chain

from replicad.client import proofs
from replicad.client.cursor import Range
from replicad.client.explanation import Explanation
from replicad.client.nodes import Nodes
from replicad.client.read.reading import OnDeleted, OnExplained
from replicad.client.types import Receipt, Record, RecordBatches
from replicad.errors import BadRequest, OffsetExpired, Unavailable, VerificationError, without_stale_remedy
from replicad.log.limits import MAX_INT64
from replicad.log.policy import Policy, parse_policy
from replicad.log.receipt import MAX_RECEIPTS, parse_receipt
from replicad.query.hints import HintCode
from replicad.text.json_text import time_text, to_json
from replicad.v1 import log_pb2 as pb
from replicad.wire.evidence import closing_line, entry_line, header_line

CONCURRENT_REQUESTS = 4  # so that the node builds proofs while this process verifies others
# Reading ahead stops at the first batch that exceeds either limit, because the records are held in memory.
READ_AHEAD_RECORDS = 10_000
READ_AHEAD_BYTES = 8 << 20


def describe(read_range: Range, last: int | None = None) -> str:
    """Describe a selection for the file's header. Raises BadRequest if it cannot be exported."""
    match = read_range.filter
    if match.extract:
        raise BadRequest("evidence contains only stored content; omit extract")
    if read_range.level == "local":
        raise BadRequest("evidence contains only committed records; use a level other than local")
    options = {
        "id": match.id,
        "author": match.author,
        "headers": dict(match.headers),
        "text": match.texts,
        "streams": match.streams.patterns,
        "since": time_text(match.since_ms) if match.since_ms else None,
        "until": time_text(match.until_ms) if match.until_ms != MAX_INT64 else None,
        "timezone": match.timezone,
        "include_undecided": match.include_undecided,
        "clock": match.clock if match.has_times else None,
        "from": read_range.from_offset,
        "before": read_range.end if read_range.end != MAX_INT64 else None,
        "last": last,
        "limit": read_range.limit,
    }
    return ", ".join([match.query or "*", *(f"{name}={to_json(value)}" for name, value in options.items() if value)])


class HintCollector:
    """Collects the hint codes of a read through its two callbacks, and forwards the calls."""

    def __init__(
        self, read_range: Range, *, on_explained: OnExplained | None = None, on_deleted: OnDeleted = lambda _: None
    ) -> None:
        self._names_streams = read_range.filter.streams.is_limited
        self._on_explained = on_explained
        self._on_deleted = on_deleted
        self._explained_codes: set[str] = set()
        self._has_deleted = False

    @property
    def codes(self) -> set[str]:
        """The codes of the hints that apply so far."""
        if self._has_deleted:
            return self._explained_codes | {HintCode.RECORDS_DELETED}
        return set(self._explained_codes)

    def explained(self, explanation: Explanation) -> None:
        self._explained_codes = {hint.code for hint in explanation.hints}
        if explanation.streams and not self._names_streams:  # the file's query does not show the token's limit
            self._explained_codes.add(HintCode.STREAM_LIMIT)
        if self._on_explained:
            self._on_explained(explanation)

    def deleted(self, error: OffsetExpired) -> None:
        self._has_deleted = True
        self._on_deleted(error)


async def export(
    nodes: Nodes, batches: RecordBatches, *, query: str, hints: HintCollector, token: str | None = None
) -> AsyncGenerator[str, None]:
    """Yield the lines of an evidence file. Raises ServiceError, PeerError, VerificationError.

    The read that produces ``batches`` must report to ``hints``.
    """
    async with aclosing(batches):
        with without_stale_remedy():
            pending = await _read_ahead(batches)  # an invalid query must fail before any output
        policy = parse_policy(await proofs.policy(nodes, 0, token=token))
        fetcher = _ReceiptFetcher(nodes, policy, token)
        header_codes = hints.codes
        yield header_line(query, header_codes)
        count = 0
        while True:
            records = pending.popleft() if pending else await anext(batches, None)
            if records is None:
                break
            for group in _chunks(records, CONCURRENT_REQUESTS * MAX_RECEIPTS):
                for receipt in await fetcher.fetch_all(group):
                    yield entry_line(receipt.record, receipt.text)
            count += len(records)
    yield closing_line(count, hints.codes - header_codes)


async def _read_ahead(batches: RecordBatches) -> deque[list[Record]]:
    """Return the first batches, or all of them if they fit within the read-ahead limits."""
    pending: deque[list[Record]] = deque()
    count = 0
    size_bytes = 0
    async for records in batches:
        pending.append(records)
        count += len(records)
        size_bytes += sum(map(_content_size, records))
        if count > READ_AHEAD_RECORDS or size_bytes > READ_AHEAD_BYTES:
            break
    return pending


def _chunks(records: Sequence[Record], size: int) -> list[Sequence[Record]]:
    return [records[start : start + size] for start in range(0, len(records), size)]


def _content_size(record: Record) -> int:
    return len(record.payload) + sum(len(key) + len(value) for key, value in record.headers.items())


class _ReceiptFetcher:
    """Fetches receipts that are cosigned by all available voters, in case the verifier's policy is stricter.

    Setting ``all_voters`` on every request would repeatedly wait for a voter that is down. It is therefore set only
    when a receipt has fewer signatures than expected.
    """

    def __init__(self, nodes: Nodes, policy: Policy, token: str | None) -> None:
        self._nodes = nodes
        self._policy = policy
        self._token = token
        self._expected_signatures = 1 + len(policy.witnesses)  # the log's signature and the cosignatures

    async def fetch_all(self, records: Sequence[Record]) -> list[Receipt]:
        """Return the records' receipts, in order."""
        tasks = [asyncio.create_task(self._fetch(chunk)) for chunk in _chunks(records, MAX_RECEIPTS)]
        try:
            return list(chain.from_iterable(await asyncio.gather(*tasks)))
        except VerificationError as error:
            if parse_policy(await proofs.policy(self._nodes, 0, token=self._token)) != self._policy:
                raise Unavailable("the cluster's policy changed during the export; repeat the export") from error
            raise
        finally:
            for task in tasks:
                task.cancel()

    async def _fetch(self, records: Sequence[Record]) -> list[Receipt]:
        offsets = sorted(record.offset for record in records)
        by_offset: dict[int, Receipt] = {}
        while offsets:
            receipts = await self._request(offsets, all_voters=False)
            if _signature_count(receipts[0]) < self._expected_signatures:
                receipts = await self._request(offsets, all_voters=True)
                self._expected_signatures = _signature_count(receipts[0])
            by_offset.update(zip(offsets, receipts, strict=False))
            offsets = offsets[len(receipts) :]
        return [_receipt_for(record, by_offset[record.offset]) for record in records]

    async def _request(self, offsets: list[int], *, all_voters: bool) -> list[Receipt]:
        request = pb.ReceiptRequest(offset=offsets[0], later_offsets=offsets[1:], all_voters=all_voters)
        return await proofs.receipts(self._nodes, request, self._policy, bare=False, token=self._token)


def _receipt_for(record: Record, receipt: Receipt) -> Receipt:
    """Return the receipt to export for a search result. Raises VerificationError if it proves another record."""
    record = record._replace(undecided=False)  # a property of the search
    # An erasure can overtake the export, and can reach the two responding nodes in either order.
    if receipt.record.erased:
        record = _without_content(record, like=receipt.record)
    elif record.erased:
        bare = parse_receipt(receipt.text).encode(bare=True)
        receipt = Receipt(bare, _without_content(receipt.record, like=record))
    # Do not export whichever record is at this offset: it may differ after a restore, or if the first node lied.
    if receipt.record != record:
        raise VerificationError("record", f"the query result differs from the receipt for offset {record.offset}")
    return receipt


def _without_content(record: Record, *, like: Record) -> Record:
    return record._replace(payload=b"", headers=like.headers, encrypted=False)


def _signature_count(receipt: Receipt) -> int:
    return len(parse_receipt(receipt.text).checkpoint.signatures)
