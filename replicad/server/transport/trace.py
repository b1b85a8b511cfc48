"""Per-RPC audit traces: who made a request, from where, with which filter, and which records were returned.

RPCs are counted by the gate, so that a handler cannot accidentally skip auditing. Handlers add the filter and the
offsets to the trace before sending a response, so a caller cannot hide a read by disconnecting.

If a worker forwards an RPC, the master counts it instead of the worker. Only the worker's forwarding code can suppress
the local count, so a caller cannot evade auditing by making its request look forwarded.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from replicad.config.live import LiveConfig
from replicad.config.principals import Principal
from replicad.errors import BadRequest, Forbidden
from replicad.limits.callers import entry_of
from replicad.log.results import Comparison
from replicad.query.filters import ALL_RECORDS, Filter
from replicad.security.certificates import names_in
from replicad.security.guard import ip_of
from replicad.server.transport.access import Caller, Context
from replicad.text.json_text import to_json
from replicad.wire.rpcs import CLIENT_METADATA

#: The metadata key in which a worker passes on the caller's address. It is trusted only with a node certificate.
FROM_METADATA = "replicad-from"

#: The maximum JSON size of a filter in a read record. A query of 4096 non-ASCII characters takes 24 KiB.
FILTER_BYTES = 25 << 10
ID_BYTES = 256  # a longer ID is recorded as part of the filter

_ADDRESS = re.compile(r"[\w.:%/\[\]-]{1,64}", re.ASCII)  # permissive; only keeps long or odd strings out of the log


class Origin(NamedTuple):
    """The network origin of an RPC."""

    address: str  # the caller's address as seen by a node
    via: str = ""  # the worker that forwarded the RPC
    client: str = ""  # the address on whose behalf the caller, such as a gateway, claims to act


class Activity(NamedTuple):
    """An increment to the audit counters, reported by one RPC. See docs/internals/formats.md for the fields."""

    method: str
    origin: Origin
    filter: Filter = ALL_RECORDS
    count_by: Sequence[str] = ()
    ids: Sequence[str] = ()
    calls: int = 0
    failed: int = 0
    refused: int = 0
    records: int = 0
    offsets: Iterable[range] = ()  # can be iterated only once
    only_system: bool = True  # all of these records are system records
    searched: range = range(0)
    inspected: range = range(0)
    conflicts: int = 0
    duplicates: int = 0


def filter_json(match: Filter, count_by: Sequence[str], *, with_id: bool = False) -> str:
    """Serialize a filter as JSON for a read audit record.

    The time range is omitted because it is recorded separately. The filter's ID is omitted for the same reason, unless
    it is longer than ID_BYTES or ``with_id`` is set.
    """
    parts = {
        "id": match.id if with_id or len(to_json(match.id)) > ID_BYTES else "",
        "query": match.query,
        "text": match.texts,
        "author": match.author,
        # Store headers as values. As keys, they would let a caller create more fields than a query can read.
        "headers": [f"{key}={value}" for key, value in sorted(match.headers.items())],
        "streams": match.streams.patterns,
        "count_by": count_by,
        "extract": match.extract,
        "timezone": match.timezone if match.query else "",
        "clock": "" if match.clock == "arrival" else match.clock,
    }
    return to_json({name: value for name, value in parts.items() if value})


def spanning(first: range, second: range) -> range:
    """Return the smallest range that contains both ``first`` and ``second``. Neither may have a negative step."""
    if first and second:
        return range(min(first.start, second.start), max(first.stop, second.stop))
    return first or second


class Traces:
    """State shared by all traces."""

    def __init__(self, live: LiveConfig) -> None:
        self._live = live
        #: Called for each activity; must not block or raise. None while read auditing is disabled.
        self.on_activity: Callable[[Principal, Activity], None] | None = None
        #: Denied requests since startup, by entry name. Counted even if read auditing is disabled.
        self.denials = Counter[str]()

    def node_of(self, certificate: bytes) -> str:
        """Return the name of the cluster node that the certificate identifies, or "" if there is none."""
        names = names_in(certificate, of_server=True)
        return next((node.name for node in self._live.config.nodes if node.name in names), "")


class Trace:
    """Reports one RPC's activity for auditing. Only the first report increments the request count."""

    def __init__(self, traces: Traces, caller: Caller, context: Context, *, method: str, is_read: bool) -> None:
        """Start a trace. Unless ``is_read`` is set, the RPC is reported only if it is denied."""
        self._traces = traces
        self._caller = caller
        self._context = context
        self._peer = context.peer()  # may be unavailable after the caller disconnects
        self._method = method
        self._is_read = is_read
        self._filter = ALL_RECORDS
        self._count_by: Sequence[str] = ()
        self._searched = range(0)  # since the last report
        self._inspected = range(0)  # since the last report
        self._origin: Origin | None = None
        self._is_counted = False
        self.is_forwarded = False

    # --- for handlers ---------------------------------------------------------------------------------------------

    def set_filter(self, match: Filter, *, count_by: Sequence[str] = ()) -> None:
        """Record the request's filter. Call this first, so that denied and failed RPCs also include it.

        Raises:
            BadRequest: Read auditing is enabled and the filter is too large to record in full.
        """
        self._filter = match
        self._count_by = count_by
        if not self._is_wanted:
            return
        size_bytes = len(filter_json(match, count_by, with_id=True))
        if size_bytes > FILTER_BYTES:
            raise BadRequest(
                f"the filter is too large to be recorded in the read audit: its JSON form is {size_bytes} bytes, but "
                f"the limit is {FILTER_BYTES}; shorten the filter, or split it into several searches"
            )

    def searches(self, offsets: range) -> None:
        """Record the offset range that is about to be searched.

        The range is audited even if no records are returned, because a caller can still learn about their content from
        an empty result, a page boundary, a hint, an error or the response time.
        """
        self._searched = spanning(self._searched, offsets)

    def inspects(self, offsets: range) -> None:
        """Record the offset range examined to explain a query.

        The range is audited because the explanation can reveal the records' field names and value types.
        """
        self._inspected = spanning(self._inspected, offsets)

    def compared(self, comparisons: Sequence[Comparison]) -> None:
        """Report posted messages that were compared with existing records during deduplication.

        The comparison is audited because its result (duplicate or conflict) tells the caller whether the message
        matches the stored record's content.
        """
        if comparisons and self._is_wanted:
            conflicts = sum(comparison.is_conflict for comparison in comparisons)
            ids = {comparison.offset: comparison.id for comparison in comparisons}
            activity = self._activity()._replace(
                conflicts=conflicts,
                duplicates=len(comparisons) - conflicts,
                ids=list(ids.values()),
                offsets=(range(offset, offset + 1) for offset in ids),
                only_system=False,
            )
            self._report(activity)

    def returned(self, records: int, offsets: Iterable[range], *, only_system: bool) -> None:
        """Report the records that the next response contains or refers to.

        Args:
            records: The number of records.
            offsets: The records' offset ranges. Each range must be ascending, but the ranges may be in any order. Pass
                a generator to avoid computing them when auditing is disabled.
            only_system: Whether all the records are system records. Such a read must not trigger a new audit record,
                or a client tailing the log would cause an endless series of them.
        """
        if records and self._is_wanted:
            self._report(self._activity()._replace(records=records, offsets=offsets, only_system=only_system))

    def denied_messages(self, ids: Sequence[str]) -> None:
        """Report individual messages that were denied with error 403 while the RPC itself continued."""
        self._count_denial()
        if self._is_wanted:
            self._report(self._activity()._replace(refused=len(ids), ids=ids))

    # --- for the gate and the forwarder ---------------------------------------------------------------------------

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.ended(error if isinstance(error, Exception) else None)  # cancellation does not derive from Exception

    def count(self) -> None:
        """If this RPC is a read, count it (only once) and report any offsets searched since the last report."""
        has_news = not self._is_counted or self._searched or self._inspected
        if self._is_read and has_news and self._is_wanted:
            self._report(self._activity())

    def ended(self, error: Exception | None) -> None:
        """Report that the RPC has finished. ``error`` is None on success or if the caller disconnected."""
        if isinstance(error, Forbidden):
            self._count_denial()
        if not self._is_wanted:
            return
        if error is None:
            self.count()
        elif isinstance(error, Forbidden):
            self._report(self._activity()._replace(refused=1))
        elif self._is_read:
            self._report(self._activity()._replace(failed=1))

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Return the metadata that identifies a forwarded RPC's origin to the master."""
        origin = self._find_origin()
        if origin.client:
            return (FROM_METADATA, origin.address), (CLIENT_METADATA, origin.client)
        return ((FROM_METADATA, origin.address),)

    @property
    def _is_wanted(self) -> bool:
        return self._traces.on_activity is not None and not self.is_forwarded

    def _count_denial(self) -> None:
        if not self.is_forwarded:
            self._traces.denials[entry_of(self._caller.principal.name)] += 1

    def _activity(self) -> Activity:
        """Return an ``Activity`` that describes this RPC's request. The caller fills in the results."""
        if self._origin is None:
            self._origin = self._find_origin()
        ids = [self._filter.id] if self._filter.id else []
        calls = 0 if self._is_counted else 1
        return Activity(
            self._method,
            self._origin,
            self._filter,
            self._count_by,
            ids,
            calls,
            searched=self._searched,
            inspected=self._inspected,
        )

    def _report(self, activity: Activity) -> None:
        if self._traces.on_activity is not None:
            self._traces.on_activity(self._caller.principal, activity)
            self._is_counted = True
            self._searched = range(0)
            self._inspected = range(0)

    def _find_origin(self) -> Origin:
        metadata = dict(self._context.invocation_metadata() or ())
        address = ip_of(self._peer)
        # Without TLS, nodes are indistinguishable from other callers, but all callers are then local anyway.
        via = self._traces.node_of(self._caller.certificate)
        if via:
            address = metadata.get(FROM_METADATA, address)
        return Origin(_checked(address), via, _checked(metadata.get(CLIENT_METADATA, "")))


def _checked(address: str) -> str:
    return address if not address or _ADDRESS.fullmatch(address) else "invalid"
