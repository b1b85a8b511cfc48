"""The asyncio client's public methods and argument validation.

The methods delegate to :mod:`replicad.client.post.poster` for posts, :mod:`replicad.client.read.reading` for reads and
:mod:`replicad.client.nodes` for all other requests. When you add a method, also wrap it in :mod:`replicad.client.sync`.

tests/integration/docs/test_docstring_examples.py runs the examples with ``client`` bound to an :class:`AsyncClient`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Mapping, Sequence
from contextlib import aclosing
from datetime import date, timedelta
from functools import lru_cache, partial
from pathlib import Path
from random import Random
from typing import Self, Unpack

from replicad.client import consumers, control, evidence, os_fork, proofs
from replicad.client.alerts import Alert
from replicad.client.availability import Availability
from replicad.client.consumers import AsyncSubscription
from replicad.client.cursor import Range
from replicad.client.encryption import Encryption
from replicad.client.fork.relay import RelayedConnections
from replicad.client.ids import PROCESS_IDS
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.post.bulk import Submit, UnreadWarning, post_async_iterable, post_iterable
from replicad.client.post.encrypted import EncryptedPosts, Send, decrypt_batches
from replicad.client.post.frames import LaneKey
from replicad.client.post.messages import (
    BulkMessage,
    Part,
    checked_id,
    headers_bytes,
    payload_bytes,
    record_headers_bytes,
    reject_single_message,
)
from replicad.client.post.poster import Poster, PostTiming
from replicad.client.read import counting
from replicad.client.read.counting import Counts, RecentFields
from replicad.client.read.reading import OnDeleted, OnExplained, event_page, list_or_tail, record_at, record_with_id
from replicad.client.retry import Route
from replicad.client.settings import (
    checked_address,
    checked_concern,
    checked_last,
    checked_level,
    checked_number,
    checked_timeout,
    client_stream,
    make_settings,
)
from replicad.client.status import status_from_message
from replicad.client.streams import chosen_stream, filter_of, looking_up
from replicad.client.tls import ClientTls
from replicad.client.types import (
    FilterOptions,
    Filters,
    Id,
    NewMaster,
    OnProgress,
    Outcome,
    Payload,
    Posted,
    PostResult,
    Principal,
    Receipt,
    Record,
    RecordBatches,
    Status,
    StreamChoice,
    TimelinePage,
)
from replicad.errors import BadRequest, IdConflict, NotMaster, ServiceError, TooLarge, Unavailable
from replicad.log.checkpoint import Checkpoint, parse_checkpoint
from replicad.log.limits import LEVELS, MAX_INT64, MAX_PAYLOAD_BYTES, MAX_UINT32, TAIL_LEVELS
from replicad.log.policy import parse_policy
from replicad.log.record import decode_headers
from replicad.log.streams import id_in_stream
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Consumer, Place, Request, check_declared, checked_name, place_of
from replicad.wire.public import PAGE_RECORDS
from replicad.wire.timeline import ORDERS

Results = list[PostResult]  # defined here because the `list` method shadows the builtin inside the class
Consumers = list[Consumer]
Alerts = list[Alert]

_cached_lane_key = lru_cache(LaneKey)  # every post needs a key, and most share the same one


class AsyncClient:
    """An asynchronous client for a replicad cluster.

    The client locates the master, retries failed requests and keeps its connections open. Create one client and share
    it throughout your program, but use it from only one event loop. After a fork, the child process can use the
    inherited client in a new event loop.

    In addition to the errors that it documents, every method can raise :class:`BadRequest` for an invalid argument,
    :class:`Unauthorized` for invalid credentials, :class:`Forbidden` for a missing role or stream permission,
    :class:`Unavailable` or another :class:`ServiceError` if all attempts fail, and :class:`PeerError` for a malformed
    response.

    The ``replicad.client`` logger emits one warning when the cluster becomes unavailable and another when it recovers.

    Example:
        >>> async with AsyncClient(timeout_s=30) as client:  # uses REPLICAD_ADDRESS and AUTH_TOKEN
        ...     posted = await client.post("hello")
        ...     record = await client.get(posted.id)
        >>> record.text
        'hello'
    """

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        stream: StreamChoice = None,
        timeout_s: float = 10.0,
        write_concern: str | int | None = None,
        ca: str | Path | None = None,
        certificate: str | Path | None = None,
        key: str | Path | None = None,
        encryption: Encryption | None = None,
    ) -> None:
        """Create a client, which connects on first use.

        TLS files are reloaded when they change, so the client keeps working after a certificate renewal.

        Args:
            addresses: HOST:PORT of one or more nodes, as a list or a comma-separated string. Default: the
                REPLICAD_ADDRESS environment variable, or 127.0.0.1:50052.
            token: The authentication token. It is sent to other machines only over TLS. Default: AUTH_TOKEN.
            stream: The default stream for posts, ID lookups and reads, or False for none. Default: REPLICAD_STREAM, if
                set.
            timeout_s: The timeout for each call in seconds, including retries. ``math.inf`` disables it.
            write_concern: The number of nodes that must have a message on disk before ``post`` returns: a number,
                "majority" or "all". Default: the server's setting.
            ca: A PEM file containing the nodes' CA certificates. Enables TLS. Each node's certificate must be valid for
                the host name or IP address that the client connects to. Default: REPLICAD_CA.
            certificate: A PEM file containing a client certificate to use instead of a token. ``addresses`` must then
                point to each node's ``mutual_address``. Default: REPLICAD_CERTIFICATE.
            key: A PEM file containing the certificate's private key. Default: REPLICAD_KEY.
            encryption: Keys for end-to-end payload encryption; IDs and headers are not encrypted. Without keys,
                encrypted records are returned as stored.

        Raises:
            ValueError: An address, the token, the stream, the timeout or the combination of TLS files is invalid.
            BadRequest: The write concern is invalid.
            ConfigError: The TLS files are unusable.
        """
        settings = make_settings(
            addresses,
            token=token,
            timeout_s=timeout_s,
            write_concern=write_concern,
            ca=ca,
            certificate=certificate,
            key=key,
        )
        self._settings = settings
        self._stream = client_stream(stream)
        self._encryption = encryption
        self._tls = ClientTls(settings.tls) if settings.tls else None
        self._closed = False
        self._reset()
        os_fork.reset_in_child(self, AsyncClient._reset)

    def _reset(self) -> None:
        """Initialize the per-process state.

        This is repeated after a fork, because the child must not use its parent's connections or pending posts.
        """
        settings = self._settings
        self._rng = Random()  # noqa: S311 - jitter
        self._availability = Availability(settings.addresses)
        self._connections = RelayedConnections(settings.token, self._tls, closed=self._closed)
        self._nodes = self._nodes_at(settings.addresses)
        self._poster: Poster | None = None  # created by the first post, in the running event loop
        self._encrypted: EncryptedPosts | None = None  # created together with _poster

    def _nodes_at(self, addresses: Sequence[str]) -> Nodes:
        return Nodes(addresses, self._connections, timeout_s=self._settings.timeout_s, availability=self._availability)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. Pending posts fail."""
        self._closed = True
        if self._poster is not None:
            await self._poster.close()
        await self._connections.close()

    # --- post -------------------------------------------------------------------------------------------------------

    async def post(
        self,
        payload: Payload,
        *,
        id: Id | None = None,
        stream: StreamChoice = None,
        headers: Mapping[str, str] | None = None,
        expected_size: int | None = None,
        write_concern: str | int | None = None,
        timeout_s: float | None = None,
    ) -> Posted:
        """Post a message and wait until the write concern is met. Requires the ``writer`` role.

        The client retries until the timeout expires, and the message is stored at most once. Concurrent calls are
        batched, so many tasks can post at the same time.

        On failure, the error's ``applied`` attribute indicates whether the message is in the log, and ``id`` holds the
        message ID. To retry later, post the message with the same ID and stream.

        Args:
            payload: Bytes, a string (stored as UTF-8), or a dict or dataclass (stored as JSON with sorted keys). In
                JSON, an ``Enum`` becomes its value and a set a sorted list. Decimals, UUIDs, paths, IP addresses,
                dates, times and durations become strings. A ``datetime`` needs a time zone, and is stored in UTC.
            id: A unique ID of 1 to 128 printable ASCII characters, or a value such as an int or a UUID, which is
                converted to a string. Default: a new UUIDv7.
            stream: The stream to post to, or False for none. The ID is prefixed with ``STREAM:`` unless it already has
                that prefix. Default: the client's stream.
            headers: String keys and values to store with the message.
            expected_size: Post only if the log size, including system records, equals this value. Conditional posts are
                not batched. Deduplication happens first, so retrying a message that was already stored succeeds.
            write_concern: A number of nodes, "majority" or "all". Default: the client's write concern.
            timeout_s: The timeout in seconds, including retries. Default: the client's timeout.

        Returns:
            The record's ID and offset. ``duplicate`` is true if the message was already in the log.

        Raises:
            WriteConcernTimeout: The message is in the log, but on too few nodes.
            OutcomeUnknown: No response arrived in time. The message may be in the log.
            IdConflict: The log contains a different message with this ID. It may be an earlier attempt with another
                timestamp, so use a new ID only for a different event. Without the reader role, this is also raised
                if another author has posted the same message.
            Erased: The record with this ID has been erased.
            SizeMismatch: The log size differs from ``expected_size``.
            TooLarge: The payload exceeds the cluster's ``limits.payload``.
            StorageFull: The master is out of disk space.
            ServiceError: All attempts failed, the last with NotMaster, Unavailable, RateLimited or InternalError.

        Example:
            >>> first = await client.post({"total": 42}, id="order-17", headers={"kind": "order"})
            >>> again = await client.post({"total": 42}, id="order-17", headers={"kind": "order"})
            >>> again.duplicate, again.offset == first.offset
            (True, True)
        """
        encoded = payload if type(payload) is bytes else payload_bytes(payload)
        encoded_headers = headers_bytes(headers) if headers else b""
        if len(encoded) > MAX_PAYLOAD_BYTES:
            raise TooLarge(f"payload of {len(encoded)} bytes exceeds the hard limit of {MAX_PAYLOAD_BYTES} bytes")
        poster = self._poster or self._start_poster()
        send: Send = poster.add
        if expected_size is not None:
            send = partial(self._post_if, checked_number("expected_size", expected_size))
        if self._encrypted is not None:
            send = partial(self._encrypted.add, send)
        key = self._lane_key(write_concern, timeout_s)
        message_id = "" if id is None else checked_id(id)  # "" makes the sender generate an ID
        if stream_name := chosen_stream(stream, default=self._stream):
            message_id = id_in_stream(message_id or PROCESS_IDS.one(), stream=stream_name)
        return await send(key, message_id, encoded, encoded_headers)

    async def _post_if(self, size: int, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> Posted:
        """Post the message only if the log size equals ``size``.

        This uses a unary RPC, because the streaming RPC used for other posts does not support conditions.
        """
        request = pb.PostRequest(
            id=message_id or PROCESS_IDS.one(),
            payload=payload,
            headers=decode_headers(headers),
            expected_size=size,
            write_concern=key.write_concern,
            timeout_ms=min(max(1, int(key.timeout_s * 1000)), MAX_UINT32),
        )
        try:
            posted = await self._nodes.post(request)
        except ServiceError as error:
            error.id = request.id
            raise
        return Posted(request.id, posted.offset, posted.duplicate, posted.nodes)

    async def repost(
        self, record: Record, *, write_concern: str | int | None = None, timeout_s: float | None = None
    ) -> Posted:
        """Repost a record from another log or from quarantine, preserving its ID and headers.

        This client's principal becomes the author. Encrypted records are posted unchanged, and the record stays in its
        original stream regardless of the client's stream.

        Args:
            record: The record as stored in its original log.
            write_concern: A number of nodes, "majority" or "all". Default: the client's write concern.
            timeout_s: The timeout in seconds, including retries. Default: the client's timeout.

        Returns:
            See :meth:`post`. ``duplicate`` is true if the log already contains a record with the same ID, headers and
            payload, even from a different author.

        Raises:
            BadRequest: The record has been decrypted or erased, or is a system record.
            ServiceError: See :meth:`post`.

        Example:
            >>> posted = await client.post("hello")
            >>> record = await client.get(posted.id)
            >>> (await client.repost(record)).duplicate
            True
        """
        if record.erased:
            raise BadRequest(f"cannot repost record {record.id!r}, because its content has been erased")
        if record.decrypted:
            raise BadRequest(
                f"cannot repost decrypted record {record.id!r}; read the record using a client without encryption "
                "keys, so that it stays encrypted"
            )
        poster = self._poster or self._start_poster()
        key = self._lane_key(write_concern, timeout_s)
        payload = payload_bytes(record.payload)
        headers = record_headers_bytes(record.headers)
        try:
            return await poster.add(key, checked_id(record.id), payload, headers)
        except IdConflict as conflict:  # raised even if only the author differs
            stored = await record_at(self._nodes, conflict.offset)
            content = (record.id, record.headers, record.payload)
            if stored is None or (stored.id, stored.headers, stored.payload) != content:
                raise
            return Posted(record.id, stored.offset, duplicate=True, nodes=conflict.nodes)

    def post_many(
        self,
        messages: Iterable[BulkMessage] | AsyncIterable[BulkMessage],
        *,
        stream: StreamChoice = None,
        write_concern: str | int | None = None,
        timeout_s: float | None = None,
    ) -> AsyncGenerator[Results, None]:
        """Post messages in bulk. You must **check each result**.

        Messages are posted only as you iterate over the results. If you never iterate, nothing is posted and a
        RuntimeWarning is emitted. If messages have to be resent, they may be stored out of order.

        An error specific to one message (BadRequest, TooLarge, IdConflict, or Forbidden for the message's stream) is
        returned as that message's result and does not stop later messages from being posted.

        Args:
            messages: Payloads, or :class:`NewMessage` objects to set an ID or headers. The client reads ahead of the
                results by only a few frames of up to 4,096 messages each.
            stream: See :meth:`post`.
            write_concern: A number of nodes, "majority" or "all". Default: the client's write concern.
            timeout_s: The timeout in seconds for each frame, not for the whole call. Default: the client's timeout.

        Yields:
            Lists of results, with one result per message, in input order. Each result is either :class:`Posted` or the
            error that :meth:`post` would raise.

        Raises:
            ServiceError: An error occurred that is not specific to one message. It is raised after the list containing
                it has been yielded. Later messages may already be in the log.

        Example:
            >>> async for results in client.post_many(["one", NewMessage("two", id=""), "three"]):
            ...     for result in results:
            ...         print("posted" if isinstance(result, Posted) else result.name)
            posted
            BAD_REQUEST
            posted
        """
        reject_single_message(messages)
        submit = self._submitter(stream, write_concern, timeout_s)
        if isinstance(messages, Iterable):
            return post_iterable(messages, submit, UnreadWarning())
        return post_async_iterable(messages, submit, UnreadWarning())

    async def delay_reason(self) -> ServiceError | None:
        """Return why the oldest pending post is delayed, so that you can report problems during a long wait.

        Returns:
            The error from the post's latest attempt, or None if no post is pending or no attempt has failed.
        """
        return None if self._poster is None else self._poster.delay_reason()

    def _submitter(self, stream: StreamChoice, write_concern: str | int | None, timeout_s: float | None) -> Submit:
        """Return a function that posts frames for one ``post_many`` call. Raises ValueError, BadRequest."""
        key = self._lane_key(write_concern, timeout_s)
        return partial(self._submit, key, chosen_stream(stream, default=self._stream))

    def _lane_key(self, write_concern: str | int | None, timeout_s: float | None) -> LaneKey:
        """Return a post's write concern and timeout, applying the client's defaults. Raises ValueError, BadRequest."""
        concern = self._settings.write_concern if write_concern is None else checked_concern(write_concern)
        return _cached_lane_key(concern, self._timeout(timeout_s))

    def _submit(self, key: LaneKey, stream: str, part: Part) -> asyncio.Future[Results]:
        """Submit one frame of ``post_many`` input and return a future for its results.

        If a message failed validation, ``part`` is its BadRequest error instead of a frame. In that case, nothing is
        sent, and the future resolves immediately with the error as its only result.
        """
        if isinstance(part, BadRequest):
            rejected: asyncio.Future[Results] = asyncio.get_running_loop().create_future()
            rejected.set_result([part])
            return rejected
        if stream:
            part = part._replace(ids=[id_in_stream(message_id, stream=stream) for message_id in part.ids])
        poster = self._poster or self._start_poster()
        return (self._encrypted or poster).submit(key, part)

    def _start_poster(self, timing: PostTiming | None = None) -> Poster:
        """Start the task that sends posts. Raises Unavailable if the client was closed."""
        if self._closed:
            raise Unavailable("the client was closed")
        route = Route(self._settings.addresses, self._rng)
        poster = Poster(route, self._connections, self._availability, self._rng, timing or PostTiming())
        self._poster = os_fork.never_free(poster)
        if self._encryption is not None:
            self._encrypted = EncryptedPosts(self._encryption, self._poster, self._nodes)
        return self._poster

    # --- read -------------------------------------------------------------------------------------------------------

    async def get(self, id: Id, *, stream: StreamChoice = None) -> Record:
        """Return the committed record with this exact ID. Requires the ``reader`` role.

        Args:
            id: The record ID.
            stream: See :meth:`post`.

        Returns:
            The record, decrypted as described for :meth:`list`.

        Raises:
            NotFound: The master confirmed that the record does not exist. If ``id`` is a log shipper's event ID, the
                error lists the record IDs derived from it. Use ``list(id=id)`` to read those records.

        Example:
            >>> posted = await client.post({"total": 42}, id="order-18")
            >>> record = await client.get("order-18")
            >>> record.json()
            {'total': 42}
        """
        with looking_up(id, stream=chosen_stream(stream, default=self._stream)) as record_id:
            record = await record_with_id(record_id, self._nodes.page)
        return record if self._encryption is None else self._encryption.open(record)

    def list(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        limit: int | None = None,
        level: str = "confirmed",
        min_offset: int | None = None,
        before_offset: int | None = None,
        newest_first: bool = False,
        order: str = "arrival",
        scan: bool = False,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[Record, None]:
        """Read records in order, up to the end of the log. Requires the ``reader`` role.

        If a node fails, the read resumes on another node without skipping records.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node retains.
            last: Read the last N matching records instead of starting at ``from_offset``.
            limit: The maximum number of records to return.
            level: "confirmed" includes every record that a majority had acknowledged before the call, and fails if no
                master confirms that. "committed" needs no master, but may lack the newest records. "linearizable" also
                waits for posts with a lower write concern. "local" includes records that can still be lost.
            min_offset: Wait until the node has the record at this offset.
            before_offset: Read only records below this offset.
            newest_first: Read backwards from the end of the log, or from ``before_offset``, down to ``from_offset``.
            order: "arrival" for offset order, or "event" to sort by event time and then by offset. ``newest_first``,
                ``last`` and ``limit`` refer to this order. Records without an event time sort by their arrival time.
            scan: Examine every record instead of using the node's search index. Much slower.
            explained: Called with the search's :class:`Explanation` before the first record, and again when hints are
                added. Computing the hints takes a few short extra searches.
            **filters: Conditions that each record must meet.

                * ``query``: For example, ``verb:(delete OR patch) NOT user.name:system:*`` (docs/use/search.md). Pass
                  untrusted values through the other filters, which treat every character literally.
                * ``where``: Matches records in which every field in this dict has exactly this value, as with
                  ``field:="value"``. Values are compared as :meth:`post` would store them, so ``7`` matches ``"7"``.
                  A number matches every equal one, such as ``7.0``. None, lists and built-in fields are rejected.
                * ``stream``: A name, ``NAME.*`` for all streams under a name, or a list of these. A single name is also
                  prefixed to ``id``. False reads everything the token can access. Default: the client's stream, if any.
                * ``id``: Matches the record with this ID. If there is none, matches log shipper events that are stored
                  as ``ID~...``.
                * ``author``: Matches records posted by this principal.
                * ``headers``: Matches records that contain every header in this dict, with exactly these values.
                * ``text``: Matches payloads that contain this string as whole words, ignoring case. If you pass a
                  list, every string must match. Encrypted payloads never match.
                * ``since``, ``until``: The inclusive start and exclusive end of a time range. Pass a timezone-aware
                  datetime, a date, or a string in command-line syntax, such as "1h" (ago) or "2027-01-31".
                * ``timezone``: The zone for dates, "today", "yesterday" and times without an offset in ``query``,
                  ``since`` and ``until``, such as "Asia/Shanghai". Default: UTC.
                * ``clock``: Whether ``since`` and ``until`` refer to "arrival" or "event" time. Default: the
                  clock that the records are ordered by.
                * ``include_system``: Include replicad's system records; without them, offsets have gaps. Filtering on
                  a "replicad:" ID or header, or on a "node:" author, always includes them.
                * ``include_undecided``: Include the records that may match, but whose event is too large to evaluate,
                  with ``Record.undecided`` set. Otherwise, ``Explanation.undecided`` counts them.
                * ``extract``: An RE2 regular expression to apply to the text of each match. Its named groups are
                  returned in ``Record.extracted``, and :meth:`count` can group by them.

        Yields:
            Each matching record. A client with encryption keys decrypts it and sets ``decrypted``. If no key matches or
            the record has been tampered with, it is returned as stored.

        Raises:
            BadRequest: The query is invalid. The error's ``offset`` is the zero-based character position of the
                problem.
            OffsetExpired: Retention has deleted the next record. You can resume at the error's ``offset``.
            Unavailable: No node responded or no master confirmed within the client's timeout, the token's stream
                permissions changed during the read, or the next record is corrupt on all nodes. In the last case, you
                can resume at the error's ``offset``.
            PeerError: A node skipped or repeated a record.

        Example:
            >>> posted = await client.post("anna logged in", headers={"app": "portal"})
            >>> async for record in client.list(headers={"app": "portal"}, since="1h"):
            ...     print(record.text)
            anna logged in
        """
        return _flatten(
            self.list_batches(
                from_offset,
                last=last,
                limit=limit,
                level=level,
                min_offset=min_offset,
                before_offset=before_offset,
                newest_first=newest_first,
                order=order,
                scan=scan,
                explained=explained,
                **filters,
            )
        )

    def list_batches(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        limit: int | None = None,
        level: str = "confirmed",
        min_offset: int | None = None,
        before_offset: int | None = None,
        newest_first: bool = False,
        order: str = "arrival",
        scan: bool = False,
        progress: OnProgress = lambda _: None,
        dropped: OnDeleted = lambda _: None,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> RecordBatches:
        """Like :meth:`list`, but yield lists of records, which is faster.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node retains.
            last: Read the last N matching records instead of starting at ``from_offset``.
            limit: The maximum total number of records to return.
            level: "confirmed", "committed", "linearizable" or "local".
            min_offset: Wait until the node has the record at this offset.
            before_offset: Read only records below this offset.
            newest_first: Read backwards from the end.
            order: "arrival" or "event".
            scan: Examine every record instead of using the node's search index. Much slower.
            progress: Called during a search with the fraction completed, from 0 to 1.
            dropped: Called with an error if ``from_offset`` is omitted and retention has deleted records that
                might have matched.
            explained: See :meth:`list`.
            **filters: See :meth:`list`.

        Yields:
            Non-empty lists of records.

        Raises:
            ReplicadError: See :meth:`list`.

        Example:
            >>> posted = await client.post("hello")
            >>> async for records in client.list_batches(posted.offset, limit=1):
            ...     print([record.text for record in records])
            ['hello']
        """
        read_range = self._list_range(
            from_offset,
            filters,
            last=last,
            limit=limit,
            level=level,
            min_offset=min_offset,
            before_offset=before_offset,
            newest_first=newest_first,
            order=order,
            scan=scan,
        )
        last = checked_last(last, from_offset)
        batches = list_or_tail(
            self._nodes, read_range, last=last, on_progress=progress, on_deleted=dropped, on_explained=explained
        )
        return self._decrypt(batches)

    async def page(
        self,
        cursor: str | None = None,
        *,
        limit: int = 100,
        newest_first: bool = False,
        level: str = "confirmed",
        min_offset: int | None = None,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> TimelinePage:
        """Return one page of records in event time order. Requires the ``reader`` role.

        A cursor marks only a position in that order, so it is safe to accept from users, and new records do not shift
        later pages. Pass the same filters and direction for every page.

        Args:
            cursor: The previous page's ``next_cursor``. Default: the first page.
            limit: The maximum number of records to return.
            newest_first: Start with the latest event.
            level: "confirmed", "committed" or "linearizable"; see :meth:`list`.
            min_offset: Wait until the node has the record at this offset.
            explained: See :meth:`list`.
            **filters: See :meth:`list`. Here, ``since`` and ``until`` refer to event time unless you pass ``clock``.

        Raises:
            BadRequest: The cursor is invalid.
            ReplicadError: See :meth:`list` for other errors.

        Example:
            >>> for day in ("2025-03-14", "2025-03-12"):
            ...     posted = await client.post({"time": day, "ship": "Ada"})
            >>> first = await client.page(where={"ship": "Ada"}, limit=1)
            >>> second = await client.page(first.next_cursor, where={"ship": "Ada"}, limit=1)
            >>> first.records[0].event_time().day, second.records[0].event_time().day, second.next_cursor
            (12, 14, None)
        """
        if not checked_number("limit", limit):
            raise BadRequest("limit must be at least 1")
        read_range = self._list_range(
            None,
            filters,
            last=None,
            limit=limit,
            level=level,
            min_offset=min_offset,
            before_offset=None,
            newest_first=newest_first,
            order="event",
            scan=False,
        )
        return await event_page(self._nodes, read_range, cursor, on_explained=explained, decrypt=self._decrypt)

    def _list_range(
        self,
        from_offset: int | None,
        filters: Filters,
        *,
        last: int | None,
        limit: int | None,
        level: str,
        min_offset: int | None,
        before_offset: int | None,
        newest_first: bool,
        scan: bool,
        order: str = "arrival",
    ) -> Range:
        """Validate the arguments of a read that ends. Raises BadRequest."""
        if order not in ORDERS:
            raise BadRequest(f"order must be 'arrival' or 'event', not {order!r}")
        if order == "event" and (filters.get("since") or filters.get("until")):
            filters.setdefault("clock", "event")
        return Range(
            checked_number("from_offset", from_offset) or 0,
            checked_level(level, LEVELS),
            filter_of(filters, default_stream=self._stream),
            limit=checked_number("limit", limit),
            min_offset=checked_number("min_offset", min_offset),
            end=MAX_INT64 if before_offset is None else checked_number("before_offset", before_offset),
            newest_first=newest_first,
            order=order,
            scan=scan,
            from_begin=from_offset is None or last is not None,
        )

    def tail(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        level: str = "committed",
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[Record, None]:
        """Read records in order, then follow the log indefinitely. Requires the ``reader`` role.

        If a node fails, the read resumes on another node without skipping or repeating records.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node retains.
            last: Start with the last N records instead of at ``from_offset``. Pass 0 to read only new records.
            level: "committed" or "local"; see :meth:`list`.
            explained: See :meth:`list`.
            **filters: See :meth:`list`.

        Yields:
            Each matching record, decrypted as described for :meth:`list`.

        Raises:
            Unavailable: No node is reachable initially, the next record is corrupt on all nodes, or the token's stream
                permissions have changed. If the cluster becomes unreachable after reading has started, the client waits
                for it to recover instead of raising this error.
            ReplicadError: See :meth:`list` for other errors.

        Example:
            >>> posted = await client.post("hello")
            >>> async for record in client.tail(posted.offset):
            ...     print(record.text)
            ...     break
            hello
        """
        return _flatten(self.tail_batches(from_offset, last=last, level=level, explained=explained, **filters))

    def tail_batches(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        level: str = "committed",
        waits: OnOutage = lambda _: None,
        dropped: OnDeleted = lambda _: None,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> RecordBatches:
        """Like :meth:`tail`, but yield lists of records, which is faster.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node retains.
            last: Start with the last N records instead of at ``from_offset``.
            level: "committed" or "local".
            waits: A callback for reporting outages. It is called with the error if the cluster is unavailable for
                longer than the client's timeout, and with None when the cluster recovers.
            dropped: See :meth:`list_batches`.
            explained: See :meth:`list`.
            **filters: See :meth:`list`.

        Yields:
            Non-empty lists of records.

        Raises:
            ReplicadError: See :meth:`tail`.
        """
        offset = checked_number("from_offset", from_offset) or 0
        from_begin = from_offset is None or last is not None
        level = checked_level(level, TAIL_LEVELS)
        last = checked_last(last, offset)
        match = filter_of(filters, default_stream=self._stream)
        read_range = Range(offset, level, match, follow=True, from_begin=from_begin)
        batches = list_or_tail(
            self._nodes, read_range, last=last, on_outage=waits, on_deleted=dropped, on_explained=explained
        )
        return self._decrypt(batches)

    def _decrypt(self, batches: RecordBatches) -> RecordBatches:
        return batches if self._encryption is None else decrypt_batches(batches, self._encryption)

    async def count(
        self,
        query: str | None = None,
        *,
        by: str | Sequence[str] | None = None,
        every: timedelta | str | None = None,
        timezone: str | None = None,
        distinct: str | None = None,
        sum: str | None = None,
        top: int | None = None,
        rarest: int | None = None,
        seen: bool = False,
        new_since: date | str | None = None,
        level: str = "confirmed",
        from_offset: int | None = None,
        before_offset: int | None = None,
        min_offset: int | None = None,
        scan: bool = False,
        all_notes: bool = False,
        progress: OnProgress = lambda _: None,
        **filters: Unpack[FilterOptions],
    ) -> Counts:
        """Count matching records. The result is exact even if a node fails. Requires the ``reader`` role.

        Args:
            query: See :meth:`list`. Default: all records.
            by: The field to group by, or a list of up to three. A record is counted once per distinct value.
            every: The time bucket width, such as "1h" or "1mo". Weeks start on Monday, months and years follow the
                calendar, and other buckets start at multiples of their width since 1970.
            timezone: The zone for the buckets and the filters, such as "Asia/Shanghai". Default: UTC.
            distinct: Also count this field's distinct values in each row, and rank the rows by that number.
            sum: Also add up this field's numbers in each row, and rank the rows by the sum. Excludes ``distinct``.
            top: Return only the N most frequent values of ``by``, ranked across all buckets.
            rarest: Return only the N least frequent values. Cannot be combined with ``top``.
            seen: Add each row's first and last time on the chosen ``clock``.
            new_since: Return only the values of ``by`` that were first seen since this time, such as "7d". Implies
                ``seen``. ``since`` limits how far back the search looks.
            level: "confirmed", "committed" or "linearizable"; see :meth:`list`.
            from_offset: The offset to start at. Default: the oldest record that the node retains.
            before_offset: Count only records below this offset.
            min_offset: Wait until the node has the record at this offset.
            scan: Examine every record instead of using the node's search index. Much slower.
            all_notes: Run a few short searches for additional hints, for example about encrypted records in the range.
            progress: Called with the fraction completed, from 0 to 1.
            **filters: See :meth:`list`. ``clock`` also applies to ``every``.

        Raises:
            BadRequest: The query is invalid, or the result exceeds 100,000 rows before being limited by ``top`` or
                ``rarest``.
            ReplicadError: See :meth:`list` for other errors.

        Example:
            >>> for user in ("anna", "li", "anna"):
            ...     posted = await client.post({"verb": "shred", "user": user})
            >>> counts = await client.count("verb:shred", by="user")
            >>> counts.total, [(row.values, row.count) for row in counts.rows]
            (3, [(('anna',), 2), (('li',), 1)])
        """
        match = filter_of({"query": query, "timezone": timezone, **filters}, default_stream=self._stream)
        request = counting.count_request(
            match,
            by=by,
            every=every,
            timezone=timezone,
            distinct=distinct,
            sum=sum,
            seen=seen,
            level=level,
            scan=scan,
            from_offset=from_offset,
            before_offset=before_offset,
            min_offset=min_offset,
        )
        nodes = self._nodes
        call = partial(nodes.search, rpcs.COUNT)
        counts = await counting.count_all(
            request, call, top=top, rarest=rarest, new_since=new_since, with_empty_periods=True, on_progress=progress
        )
        counts = await counting.with_deleted_hint(counts, request, nodes.page)
        return await counting.with_further_hints(counts, match, nodes.page) if all_notes else counts

    async def fields(
        self,
        query: str | None = None,
        *,
        limit: int = PAGE_RECORDS,
        timezone: str | None = None,
        level: str = "confirmed",
        min_offset: int | None = None,
        all_notes: bool = False,
        **filters: Unpack[FilterOptions],
    ) -> RecentFields:
        """Return the fields in the newest matching records, with example values. Requires the ``reader`` role.

        Args:
            query: See :meth:`list`. Default: all records.
            limit: The maximum number of records to examine. The search stops early at 10,000 distinct fields.
            timezone: See :meth:`list`.
            level: See :meth:`count`.
            min_offset: Wait until the node has the record at this offset.
            all_notes: See :meth:`count`.
            **filters: See :meth:`list`.

        Example:
            >>> posted = await client.post({"verb": "stamp", "user": {"name": "anna"}})
            >>> recent = await client.fields("verb:stamp")
            >>> [(field.name, field.example) for field in recent.fields]
            [('user.name', 'anna'), ('verb', 'stamp')]
        """
        match = filter_of({"query": query, "timezone": timezone, **filters}, default_stream=self._stream)
        request = counting.fields_request(match, limit=limit, level=level, min_offset=min_offset)
        recent = await counting.recent_fields(request, partial(self._nodes.search, rpcs.FIELDS))
        return await counting.with_further_hints(recent, match, self._nodes.page) if all_notes else recent

    async def outcome(self, id: Id, *, stream: StreamChoice = None) -> Outcome:
        """Check whether a message is in the log, typically after OutcomeUnknown. Requires the ``reader`` role.

        Args:
            id: The message ID.
            stream: The stream that the message was posted to; see :meth:`post`.

        Returns:
            The record's offset and whether it is committed.

        Raises:
            NotFound: The message is not in the log.
            Unavailable: No master responded within the client's timeout, and no other node has the message. It may
                still be in the log.

        Example:
            >>> posted = await client.post("hello")
            >>> outcome = await client.outcome(posted.id)
            >>> outcome.offset == posted.offset
            True
        """
        with looking_up(checked_id(id), stream=chosen_stream(stream, default=self._stream)) as message_id:
            return await self._outcome(pb.OutcomeRequest(id=message_id))

    async def _outcome(self, request: pb.OutcomeRequest) -> Outcome:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._settings.timeout_s
        addresses = self._settings.addresses
        status = await self.status()
        if status.master_address:  # prefer the master, which alone tracks how many nodes have the record
            addresses = tuple(dict.fromkeys([status.master_address, *addresses]))
        try:
            response = await self._nodes_at(addresses).call(rpcs.OUTCOME, request, timeout_s=deadline - loop.time())
        except (NotMaster, Unavailable) as error:
            raise Unavailable(
                "cannot determine the outcome of the post: no master responded, and the ID was not found on another "
                f"node ({error.message})"
            ) from error
        time_ms = response.time.ToMilliseconds()
        return Outcome(request.id, response.offset, response.epoch, time_ms, response.committed, response.nodes)

    # --- consume ----------------------------------------------------------------------------------------------------

    def consume(
        self,
        name: str,
        *,
        follow: bool = True,
        max_records: int = consumers.MAX_RECORDS,
        waits: OnOutage = lambda _: None,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> AsyncSubscription:
        """Read committed records, starting at a consumer's position. Each record is delivered **at least once**.

        Create the consumer first with :meth:`add_consumer`.

        Args:
            name: A consumer owned by this client's principal.
            follow: If False, stop at the current end of the log instead of waiting for new records.
            max_records: The maximum number of records per list.
            waits: See :meth:`tail_batches`.
            explained: See :meth:`list`.
            **filters: See :meth:`list`, except that ``include_system`` and ``include_undecided`` default to true. The
                position also advances past non-matching records. Position records and timestamp records never match.

        Returns:
            A subscription that yields lists of records. The errors below are raised by the subscription, not by this
            call.

        Raises:
            NotFound: The consumer does not exist.
            Forbidden: This client's principal does not own the consumer.
            BadRequest: The consumer is ``plain``, the client has a default stream, and ``stream`` was not specified.
            IdConflict: Another process has committed a position for this consumer, or an admin has reset it.
            ReplicadError: See :meth:`tail`.

        Example:
            >>> posted = await client.post("invoice 7", headers={"kind": "invoice"})
            >>> async with client.consume("invoicing", headers={"kind": "invoice"}, follow=False) as subscription:
            ...     async for records in subscription:
            ...         print([record.text for record in records])
            ...         await subscription.commit()
            ['invoice 7']
        """
        if not checked_number("max_records", max_records):
            raise BadRequest("max_records must be at least 1")
        name = checked_name(name)
        match = filter_of({"include_undecided": True, **filters}, default_stream=self._stream, include_system=True)
        return AsyncSubscription(
            self._nodes,
            name,
            match,
            has_default_stream=bool(self._stream) and filters.get("stream") is None,
            follow=follow,
            max_records=max_records,
            on_outage=waits,
            on_explained=explained,
            decrypt=self._decrypt,
        )

    async def list_consumers(self) -> Consumers:
        """Return every consumer with its position and lag, sorted by name.

        Example:
            >>> late = [consumer.name for consumer in await client.list_consumers() if consumer.is_late]
        """
        return await consumers.send_request(self._nodes, pb.ListConsumersRequest())

    async def consumer(self, name: str) -> Consumer:
        """Return a consumer with its position and lag.

        Args:
            name: The consumer name.

        Raises:
            NotFound: The consumer does not exist.
        """
        return await self._request_consumer(pb.ListConsumersRequest(name=checked_name(name)))

    async def add_consumer(
        self,
        name: str,
        place: Place,
        *,
        owner: str = "",
        warn_after_s: float | None = None,
        plain: bool = False,
        archiver: bool = False,
    ) -> Consumer:
        """Create a consumer. Requires the ``admin`` role.

        Args:
            name: 1 to 64 characters from ``a-z 0-9 . _ -``, starting with a letter or digit.
            place: The initial position: "start", "end", an offset or a timezone-aware datetime.
            owner: The principal allowed to advance the position. It must have the ``reader`` role. By default, only
                admins can advance the position.
            warn_after_s: Show a warning in the cluster status if a record remains unconsumed for more than this many
                seconds. Default: three hours.
            plain: Declare that the consumer is not an archiver. If such a consumer is listed in ``retention.wait_for``,
                retention waits only for its position to pass the records, not for a deletion approval.
            archiver: Declare that an archiver will use the consumer, so that retention waits for it by default. The
                name ``archive`` implies this.

        Returns:
            The new consumer.

        Raises:
            IdConflict: A consumer with this name already exists.

        Example:
            >>> consumer = await client.add_consumer("shipping", "end", warn_after_s=60)
            >>> consumer.warn_after_ms
            60000
            >>> removed = await client.remove_consumer("shipping")
        """
        request = pb.AddConsumerRequest(
            name=checked_name(name),
            place=place_of(place),
            owner=owner,
            warn_after_ms=consumers.checked_ms(warn_after_s),
            plain=plain,
            archiver=archiver,
        )
        return await self._request_consumer(request)

    async def reset_consumer(
        self,
        name: str,
        place: Place | None = None,
        *,
        owner: str | None = None,
        warn_after_s: float | None = None,
        plain: bool | None = None,
        give_up_below: int | None = None,
        archiver: bool = False,
    ) -> Consumer:
        """Update a consumer. Settings passed as None are left unchanged. Requires the ``admin`` role.

        Args:
            name: The consumer name.
            place: The new position: "start", "end", an offset or a timezone-aware datetime.
            owner: The principal allowed to advance the position, or "" for admins only.
            warn_after_s: See :meth:`add_consumer`.
            plain: See :meth:`add_consumer`.
            give_up_below: Allow retention to delete records below this offset even if they are not archived.
            archiver: See :meth:`add_consumer`. False leaves the setting unchanged.

        Returns:
            The updated consumer.

        Raises:
            NotFound: The consumer does not exist.

        Example:
            >>> consumer = await client.reset_consumer("invoicing", "start")
            >>> consumer.position
            0
        """
        request = pb.ResetConsumerRequest(
            name=checked_name(name),
            place=None if place is None else place_of(place),
            owner=owner,
            warn_after_ms=consumers.checked_ms(warn_after_s),
            give_up_below=checked_number("give_up_below", give_up_below),
            archiver=archiver,
        )
        if plain is not None:
            request.plain = plain
        return await self._request_consumer(request)

    async def remove_consumer(self, name: str) -> Consumer:
        """Remove a consumer. Requires the ``admin`` role.

        Args:
            name: The consumer name.

        Returns:
            The consumer's final state.

        Raises:
            NotFound: The consumer does not exist.
        """
        return await self._request_consumer(pb.RemoveConsumerRequest(name=checked_name(name)))

    async def commit_consumer(self, name: str, position: int, *, version: str, note: str = "") -> Consumer:
        """Advance a consumer's position. Intended for programs that read without :meth:`consume`.

        Args:
            name: A consumer owned by this client's principal.
            position: The offset of the next record to process.
            version: The consumer's ``version`` at the time you read its position.
            note: A printable ASCII string of at most 512 characters to store with the position.

        Returns:
            The updated consumer, including the ``version`` for the next commit.

        Raises:
            IdConflict: The consumer has changed since that version.
            NotFound: The consumer does not exist.

        Example:
            >>> posted = await client.post("invoice 8")
            >>> before = await client.consumer("invoicing")
            >>> after = await client.commit_consumer("invoicing", posted.offset + 1, version=before.version)
            >>> after.position == posted.offset + 1
            True
        """
        position = checked_number("position", position)
        return await self._request_consumer(
            pb.CommitConsumerRequest(name=checked_name(name), position=position, version=version, note=note)
        )

    async def _request_consumer(self, request: Request) -> Consumer:
        [consumer] = await consumers.send_request(self._nodes, request)
        check_declared(request, consumer)
        return consumer

    # --- alerts -----------------------------------------------------------------------------------------------------

    async def alerts(
        self,
        *,
        include_acknowledged: bool = False,
        rule: str | None = None,
        since: date | str | None = None,
        last: int | None = None,
    ) -> Alerts:
        """Return the open alerts that rules have raised, oldest first. Requires the ``reader`` role.

        Args:
            include_acknowledged: Also return the alerts that someone has acknowledged.
            rule: Only the alerts of this rule.
            since: Only those raised at or after this time; see :meth:`list`.
            last: Only the newest N.

        Example:
            >>> for alert in await client.alerts(rule="ssh-guessing"):
            ...     print(alert.offset, alert.values["source.ip"])
        """
        from replicad.client.alert_log import AlertLog  # noqa: PLC0415 - would slow down startup

        limit = checked_number("last", last)
        log = await AlertLog.open(self._nodes)
        return await log.listing(limit=limit, includes_acknowledged=include_acknowledged, rule=rule, since=since)

    async def acknowledge(self, *alerts: int, note: str) -> None:
        """Record under this client's name that alerts have been dealt with. Requires ``reader`` and ``writer``.

        Args:
            *alerts: The ``offset`` of each alert.
            note: What was found or done, in up to 2,000 characters.

        Raises:
            NotFound: One of the alerts does not exist, so none was acknowledged.
        """
        from replicad.client.alert_log import AlertLog  # noqa: PLC0415 - would slow down startup

        await (await AlertLog.open(self._nodes)).acknowledge(alerts, note)

    # --- prove ------------------------------------------------------------------------------------------------------

    async def receipt(
        self,
        id: Id | None = None,
        *,
        offset: int | None = None,
        stream: StreamChoice = None,
        cosigners: int | None = None,
        all_voters: bool = False,
        bare: bool = False,
        policy: str | bytes | None = None,
    ) -> Receipt:
        """Return a record with proof that it is in the log. :func:`verify_receipt` can check the proof offline.

        Waits until the record is committed. Requires the ``reader`` role, or ``writer`` for the client's own records.

        Args:
            id: The exact record ID; see :meth:`get`. Prefer this to ``offset`` after a post.
            offset: The record's offset, as an alternative to ``id``.
            stream: See :meth:`post`. The record at ``offset`` must belong to this stream.
            cosigners: The number of nodes that must cosign. Default: as required by ``policy``, or a majority.
            all_voters: Wait up to 2 s for the remaining voters to cosign. Recommended for receipts that you store.
            bare: Omit the record's salt, so that the receipt cannot be used to verify the payload or headers.
            policy: The policy text to verify signatures against. If omitted, the responding node is trusted.

        Returns:
            A receipt containing the proof (``text``) and the ``record``.

        Raises:
            NotFound: The record does not exist.
            Unavailable: There is no master, or too few nodes cosigned.
            VerificationError: The receipt failed verification.
            KeyFileError: The policy is invalid.

        Example:
            >>> policy = await client.policy()
            >>> posted = await client.post("contract signed")
            >>> receipt = await client.receipt(posted.id, policy=policy)
            >>> receipt.record.text
            'contract signed'
        """
        if (id is None) == (offset is None):
            raise BadRequest("specify either id or offset")
        trusted = None if policy is None else parse_policy(policy)
        request = pb.ReceiptRequest(
            offset=checked_number("offset", offset),
            cosigners=proofs.checked_cosigners(cosigners, trusted),
            all_voters=all_voters,
        )
        stream_name = chosen_stream(stream, default=self._stream)
        if id is None:
            return (await proofs.receipts(self._nodes, request, trusted, bare=bare, stream=stream_name))[0]
        with looking_up(id, stream=stream_name) as record_id:
            request.id = record_id
            return (await proofs.receipts(self._nodes, request, trusted, bare=bare))[0]

    def evidence(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        limit: int | None = None,
        level: str = "confirmed",
        min_offset: int | None = None,
        before_offset: int | None = None,
        newest_first: bool = False,
        scan: bool = False,
        progress: OnProgress = lambda _: None,
        dropped: OnDeleted = lambda _: None,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[str, None]:
        """Export the result of :meth:`list` with a receipt for each record, for :func:`verify_evidence`.

        Requires the ``reader`` role, a master and a majority of nodes. Encrypted payloads are exported as stored.
        The file includes the codes of the search's hints, so that its recipient learns why matches may be missing.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node retains.
            last: Read the last N matching records instead of starting at ``from_offset``.
            limit: The maximum total number of records to return.
            level: "confirmed", "committed" or "linearizable".
            min_offset: Wait until the node has the record at this offset.
            before_offset: Read only records below this offset.
            newest_first: Read backwards from the end.
            scan: Examine every record instead of using the node's search index. Much slower.
            progress: Called during a search with the fraction completed, from 0 to 1.
            dropped: Called with the node's error if ``from_offset`` is omitted and retention has deleted records that
                might have matched.
            explained: See :meth:`list`.
            **filters: See :meth:`list`. ``extract`` is not supported.

        Yields:
            The lines of the evidence file, including their line endings.

        Raises:
            OffsetExpired: Retention deleted a match during the export.
            Unavailable: Too few nodes cosigned, or the cluster's policy changed during the export.
            VerificationError: A node returned a record that does not match its receipt.
        """
        read_range = self._list_range(
            from_offset,
            filters,
            last=last,
            limit=limit,
            level=level,
            min_offset=min_offset,
            before_offset=before_offset,
            newest_first=newest_first,
            scan=scan,
        )
        last = checked_last(last, from_offset)
        query = evidence.describe(read_range, last)
        hints = evidence.HintCollector(read_range, on_explained=explained, on_deleted=dropped)
        batches = list_or_tail(
            self._nodes,
            read_range,
            last=last,
            paged=True,
            on_progress=progress,
            on_deleted=hints.deleted,
            on_explained=hints.explained,
        )
        return evidence.export(self._nodes, batches, query=query, hints=hints)

    async def checkpoint(
        self,
        *,
        policy: str | bytes | None = None,
        since: str | bytes | None = None,
        cosigners: int | None = None,
        all_voters: bool = False,
    ) -> Checkpoint:
        """Return a signed statement of the log's size and root, covering all committed records.

        Args:
            policy: The policy text to verify signatures against.
            since: The ``note`` of an earlier checkpoint. If set, verify that the current log extends that checkpoint.
            cosigners: The number of nodes that must cosign. Default: as required by ``policy``, or a majority.
            all_voters: Wait up to 2 s for the remaining voters to cosign.

        Returns:
            The checkpoint. Store its ``note`` outside the cluster.

        Raises:
            VerificationError: Verification failed. The error's ``check`` is "consistency" if the log was rewritten.
            Unavailable: Too few nodes cosigned, or ``policy`` is set and the cosignatures are over ten minutes old.
            KeyFileError: The policy is invalid.

        Example:
            >>> policy = await client.policy()
            >>> earlier = await client.checkpoint(policy=policy)
            >>> later = await client.checkpoint(policy=policy, since=earlier.note)
            >>> later.size >= earlier.size
            True
        """
        trusted = None if policy is None else parse_policy(policy)
        earlier = None if since is None else parse_checkpoint(since)
        required = proofs.checked_cosigners(cosigners, trusted)
        return await proofs.checkpoint(
            self._nodes, cosigners=required, policy=trusted, since=earlier, all_voters=all_voters
        )

    async def policy(self, *, cosigners: int | None = None) -> str:
        """Return the cluster's current public keys as a policy for :meth:`receipt` and :meth:`checkpoint`.

        Args:
            cosigners: The number of cosignatures that the policy requires. Default: a majority of the voters.

        Returns:
            The policy text. Later verification depends on it, so fetch it at a time when you trust the cluster, and
            store it outside the cluster.

        Raises:
            VerificationError: The returned policy is invalid or requires too few cosignatures.
        """
        return await proofs.policy(self._nodes, proofs.checked_cosigners(cosigners))

    # --- operate ----------------------------------------------------------------------------------------------------

    async def principal(self) -> Principal:
        """Return the name, roles and streams associated with this client's token or certificate.

        Example:
            >>> "writer" in (await client.principal()).roles
            True
        """
        return await self._nodes.principal.current()

    async def status(self, address: str | None = None) -> Status:
        """Return a node's status and its view of its peers. Requires the ``reader``, ``admin`` or ``monitor`` role.

        Args:
            address: HOST:PORT of a node to query, without retries. Default: the first node that responds.

        Raises:
            ValueError: The address is not HOST:PORT.

        Example:
            >>> status = await client.status()
            >>> [node.name for node in status.nodes]
            ['node-1', 'node-2', 'node-3']
        """
        request = rpcs.FULL_STATUS_REQUEST
        if address:
            connection = self._connections.to(checked_address(address))
            response = await connection.call(rpcs.FULL_STATUS, request, timeout_s=self._settings.timeout_s)
        else:
            response = await self._nodes.call(rpcs.FULL_STATUS, request)
        return status_from_message(response)

    async def promote(
        self, address: str, *, accept_data_loss: bool = False, timeout_s: float | None = None
    ) -> NewMaster:
        """Promote a node in a cluster that has no master. Requires the ``admin`` role.

        The node must collect promises from a quorum of voters (docs/reference/semantics.md). If a promotion is already
        in progress on the node, this call waits for its result.

        Args:
            address: HOST:PORT of the node.
            accept_data_loss: Proceed even if the earlier voter sets recorded in the log cannot form a quorum. All
                voters in the node's current config must respond. Any record that none of these voters has is lost.
            timeout_s: The time limit for the promotion, in seconds. Default: the client's timeout.

        Returns:
            The new master, once it accepts posts.

        Raises:
            Unavailable: The node remained a worker or did not start accepting posts in time. The promotion may still
                succeed.
            BadRequest: The node is not a voter.
        """
        return await control.promote(
            self._connections, checked_address(address), self._timeout(timeout_s), accept_data_loss=accept_data_loss
        )

    async def switchover(
        self, to: str = "", *, address: str | None = None, timeout_s: float | None = None
    ) -> NewMaster:
        """Hand the master role over to another node without data loss. Requires the ``admin`` role.

        Posts are delayed until the switchover completes.

        Args:
            to: The name of the new master. By default, the master picks a worker by priority and replication progress.
            address: HOST:PORT of the current master. Default: discovered automatically.
            timeout_s: The time limit for the switchover, in seconds. Default: the client's timeout.

        Returns:
            The new master, once it accepts posts.

        Raises:
            Unavailable: There is no master, or the old master kept its role.
            BadRequest: ``to`` is not a voting worker.

        Example:
            >>> master = await client.switchover("node-2")
            >>> master.node
            'node-2'
        """
        timeout_s = self._timeout(timeout_s)
        address = checked_address(address) if address else (await self.status()).master_address
        if not address:
            raise Unavailable("cannot switch over: there is no master to replace; use `promote` instead")
        return await control.switchover(self._connections, address, to, timeout_s, fetch_status=self.status)

    def _timeout(self, timeout_s: float | None) -> float:
        return self._settings.timeout_s if timeout_s is None else checked_timeout(timeout_s)


async def _flatten(batches: RecordBatches) -> AsyncGenerator[Record, None]:
    async with aclosing(batches):
        async for records in batches:
            for record in records:
                yield record
