"""What a call tells the audit about itself: who has asked from where, for what, and which records it got.

Each call has a *trace*. The gate counts the call with it, so no handler can forget that. Handlers add the question and
the offsets. They do so before the response is sent, so a caller hides nothing by hanging up.

A call that a worker passes on is counted by the master. Only the worker's own forwarder takes it out of the worker's
count; nothing that a caller sends can.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from replicad.config.live import LiveConfig
from replicad.config.principals import Principal
from replicad.errors import BadRequest, Forbidden
from replicad.log.results import Comparison
from replicad.net.guard import ip_of
from replicad.security.certificates import names_in
from replicad.transport.access import Caller, Context
from replicad.wire.filters import ALL_RECORDS, Filter
from replicad.wire.json_text import to_json
from replicad.wire.rpcs import CLIENT_METADATA

#: The key of the metadata in which a worker names the address of its caller. It counts only with a node's certificate.
FROM_METADATA = "replicad-from"

#: The largest filter, as JSON, that fits into a read record. A query of 4096 non-ASCII characters takes 24 KiB.
FILTER_BYTES = 25 << 10
ID_BYTES = 256  # a longer ID is recorded as part of the filter

_ADDRESS = re.compile(r"[\w.:%/\[\]-]{1,64}", re.ASCII)  # loose: it only keeps long or odd texts out of the log


class Origin(NamedTuple):
    """Where a call comes from."""

    address: str  # of the caller, as a node has seen it
    via: str = ""  # the worker that has forwarded the call
    client: str = ""  # the address for which the caller claims to ask, as a gateway does


class Activity(NamedTuple):
    """What a call adds to the counts at one moment. docs/understand/formats.md describes the numbers."""

    method: str
    origin: Origin
    filter: Filter = ALL_RECORDS
    count_by: Sequence[str] = ()
    ids: Sequence[str] = ()
    calls: int = 0
    failed: int = 0
    refused: int = 0
    records: int = 0
    offsets: Iterable[range] = ()  # can be read only once
    only_system: bool = True  # replicad has written all these records itself
    searched: range = range(0)
    inspected: range = range(0)
    conflicts: int = 0
    duplicates: int = 0


def filter_json(match: Filter, count_by: Sequence[str], *, with_id: bool = False) -> str:
    """Return a filter as it is recorded. Times and short IDs are left out, because an entry collects them."""
    parts = {
        "id": match.id if with_id or len(to_json(match.id)) > ID_BYTES else "",
        "query": match.query,
        "text": match.texts,
        "author": match.author,
        # As values. As keys, a caller could give the record more fields than a query can read.
        "headers": [f"{key}={value}" for key, value in sorted(match.headers.items())],
        "streams": match.streams.patterns,
        "count_by": count_by,
        "clock": "" if match.clock == "arrival" else match.clock,
    }
    return to_json({name: value for name, value in parts.items() if value})


def spanning(first: range, second: range) -> range:
    """Return the smallest range that covers two ascending ones."""
    if first and second:
        return range(min(first.start, second.start), max(first.stop, second.stop))
    return first or second


class Traces:
    """What the traces of all calls share."""

    def __init__(self, live: LiveConfig) -> None:
        self._live = live
        #: Gets each activity, and neither waits nor fails. None while reads are not recorded.
        self.on_activity: Callable[[Principal, Activity], None] | None = None

    def node_of(self, certificate: bytes) -> str:
        """Return the node of this cluster that has the certificate; "" if none has."""
        names = names_in(certificate, of_server=True)
        return next((node.name for node in self._live.config.nodes if node.name in names), "")


class Trace:
    """Reports the activities of one call. The first of them counts the call itself."""

    def __init__(self, traces: Traces, caller: Caller, context: Context, *, method: str, is_read: bool) -> None:
        """Without ``is_read``, the call is reported only if it is refused."""
        self._traces = traces
        self._caller = caller
        self._context = context
        self._peer = context.peer()  # gRPC need not know it once the caller has hung up
        self._method = method
        self._is_read = is_read
        self._filter = ALL_RECORDS
        self._count_by: Sequence[str] = ()
        self._searched = range(0)  # since the last report
        self._inspected = range(0)  # likewise
        self._origin: Origin | None = None
        self._is_counted = False
        self.is_forwarded = False

    # --- for handlers ---------------------------------------------------------------------------------------------

    def asked(self, match: Filter, *, count_by: Sequence[str] = ()) -> None:
        """Note the question. Do so first, so that a refused or failed call has it too.

        Raises:
            BadRequest: Reads are recorded, and the filter is too large to record in full.
        """
        self._filter = match
        self._count_by = count_by
        if not self._is_wanted:
            return
        size_bytes = len(filter_json(match, count_by, with_id=True))
        if size_bytes > FILTER_BYTES:
            raise BadRequest(
                f"the filter is too large for the read audit: {size_bytes} bytes as JSON, and the limit is"
                f" {FILTER_BYTES}; shorten it, or split it into several searches"
            )

    def searches(self, offsets: range) -> None:
        """Note the offsets that the question is about, before the search.

        A caller can test guesses of these records without getting one: by an empty answer, the end of a page, a note,
        an error, or the time that it waits.
        """
        self._searched = spanning(self._searched, offsets)

    def inspects(self, offsets: range) -> None:
        """Note the offsets from which the explanation can reveal field names and value types."""
        self._inspected = spanning(self._inspected, offsets)

    def compared(self, comparisons: Sequence[Comparison]) -> None:
        """Report posted messages whose results reveal whether they equal existing records."""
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
        """Report the records that the next response has, or is about.

        Args:
            records: Their number.
            offsets: Ascending ranges that cover them, in any order. A generator costs nothing while the audit is off.
            only_system: Whether all are replicad's own. Such a read must cause no record: that would be read in turn.
        """
        if records and self._is_wanted:
            self._report(self._activity()._replace(records=records, offsets=offsets, only_system=only_system))

    def refused_messages(self, ids: Sequence[str]) -> None:
        """Report messages that get 403 while their call goes on."""
        if self._is_wanted:
            self._report(self._activity()._replace(refused=len(ids), ids=ids))

    # --- for the gate and the forwarder ---------------------------------------------------------------------------

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.ended(error if isinstance(error, Exception) else None)  # a cancellation is no Exception

    def count(self) -> None:
        """Count a read if it is new, and report what it has searched since the last report."""
        has_news = not self._is_counted or self._searched or self._inspected
        if self._is_read and has_news and self._is_wanted:
            self._report(self._activity())

    def ended(self, error: Exception | None) -> None:
        """Report the end of the call. ``error`` is None also if the caller has hung up."""
        if not self._is_wanted:
            return
        if error is None:
            self.count()
        elif isinstance(error, Forbidden):
            self._report(self._activity()._replace(refused=1))
        elif self._is_read:
            self._report(self._activity()._replace(failed=1))

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Return the metadata that tells the master where a forwarded call comes from."""
        origin = self._find_origin()
        if origin.client:
            return (FROM_METADATA, origin.address), (CLIENT_METADATA, origin.client)
        return ((FROM_METADATA, origin.address),)

    @property
    def _is_wanted(self) -> bool:
        return self._traces.on_activity is not None and not self.is_forwarded

    def _activity(self) -> Activity:
        """Return an activity of this call, without any result."""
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
        # Without TLS, a node looks like any other caller. But then all of them are on this host.
        via = self._traces.node_of(self._caller.certificate)
        if via:
            address = metadata.get(FROM_METADATA, address)
        return Origin(_checked(address), via, _checked(metadata.get(CLIENT_METADATA, "")))


def _checked(address: str) -> str:
    return address if not address or _ADDRESS.fullmatch(address) else "invalid"
