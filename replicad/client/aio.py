"""The asyncio client: the public methods, their documentation, and the checks of their arguments.

The work is done elsewhere. :mod:`replicad.client.post.poster` sends posts, :mod:`replicad.client.reading` reads, and
:mod:`replicad.client.nodes` makes all other calls. A new method also needs a line in :mod:`replicad.client.sync`.

In the examples, ``client`` is an :class:`AsyncClient`. tests/integration/docs/test_docstring_examples.py runs them.

A principal is a caller with a name and roles. A frame is a group of messages in one request, and its lane key is their
write concern and timeout. A voter is a node that counts in majorities. A checkpoint states the log's size and Merkle
root, and voters confirm it with cosignatures. A policy lists the public keys that a verifier trusts. ``never_free`` is
no leak in this process: it only keeps a forked child from freeing objects that share sockets with its parent.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Mapping, Sequence
from contextlib import aclosing
from datetime import timedelta
from functools import lru_cache, partial
from pathlib import Path
from random import Random
from typing import Self, Unpack

from replicad.client import consumers, control, counting, proofs
from replicad.client.availability import Availability
from replicad.client.consumers import AsyncSubscription
from replicad.client.counting import Counts, RecentFields
from replicad.client.cursors import Range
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
from replicad.client.reading import OnDropped, OnExplained, list_or_tail, record_at, record_with_id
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
)
from replicad.errors import BadRequest, IdConflict, NotMaster, ServiceError, TooLarge, Unavailable
from replicad.log.checkpoint import Checkpoint, parse_checkpoint
from replicad.log.limits import LEVELS, MAX_INT64, MAX_PAYLOAD_BYTES, MAX_UINT32
from replicad.log.policy import parse_policy
from replicad.log.record import decode_headers
from replicad.log.streams import id_in_stream
from replicad.net import os_fork
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Consumer, Place, Request, checked_name, place_of
from replicad.wire.public import PAGE_RECORDS
from replicad.wire.v1 import log_pb2 as internal

Results = list[PostResult]  # named here, because inside the class `list` is the method
Consumers = list[Consumer]

_TAIL_LEVELS = tuple(level for level in LEVELS if level != "linearizable")
_cached_lane_key = lru_cache(LaneKey)  # each post needs a key, and most have the same one


class AsyncClient:
    """An asynchronous client for one replicad cluster.

    The client finds the master, retries failed requests and keeps its connections open. Use one client for the whole
    program, in one event loop. A forked child process can use it, too, in an event loop of its own.

    Each method lists the errors that are special to it. Every call can also raise :class:`BadRequest` for an invalid
    argument, :class:`Unauthorized` for wrong credentials, :class:`Forbidden` for a missing role or stream,
    :class:`Unavailable` or another :class:`ServiceError` if all attempts fail, and :class:`PeerError` if a node's
    answer is malformed.

    The logger ``replicad.client`` gets a warning when the cluster is unavailable, and one when it is available again.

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
        """Create the client. It connects at the first call.

        The client reads changed TLS files again, so it can keep running when a certificate is renewed.

        Args:
            addresses: HOST:PORT of one or more nodes, as a list or separated by commas. Default: the environment
                variable REPLICAD_ADDRESS, else 127.0.0.1:50052.
            token: The token to authenticate with. It is sent to other machines only with TLS. Default: AUTH_TOKEN.
            stream: The stream of all posts, ids and reads that name none themselves; False for none. Default:
                REPLICAD_STREAM, else none.
            timeout_s: The timeout of each call in seconds, including all retries. ``math.inf`` is no timeout.
            write_concern: The number of nodes that must have a message on disk before ``post`` returns: a number,
                "majority" or "all". Default: the setting of the server.
            ca: A PEM file with the CA certificates of the nodes. Turns on TLS. The certificate of a node must have the
                host name or IP address that the client connects to. Default: REPLICAD_CA.
            certificate: A PEM file with the client's certificate, to use instead of a token. ``addresses`` must then be
                the nodes' ``mutual_address``. Default: REPLICAD_CERTIFICATE.
            key: A PEM file with the key of that certificate. Default: REPLICAD_KEY.
            encryption: Keys for end-to-end encryption of payloads; ids and headers are not encrypted. Without them,
                encrypted records are returned as they are.

        Raises:
            ValueError: An address, the token, the stream, the timeout or the combination of TLS files is invalid.
            BadRequest: The write concern is invalid.
            ConfigError: The TLS files cannot be used.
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
        """Start without connections and waiting posts. In a forked child, the existing ones belong to the parent."""
        settings = self._settings
        self._rng = Random()  # noqa: S311 - jitter
        self._availability = Availability(settings.addresses)
        self._connections = RelayedConnections(settings.token, self._tls, closed=self._closed)
        self._nodes = self._nodes_at(settings.addresses)
        self._poster: Poster | None = None  # created by the first post, in the running event loop
        self._encrypted: EncryptedPosts | None = None  # created with it

    def _nodes_at(self, addresses: Sequence[str]) -> Nodes:
        return Nodes(addresses, self._connections, timeout_s=self._settings.timeout_s, availability=self._availability)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. Posts that are still waiting fail."""
        self._closed = True
        if self._poster is not None:
            await self._poster.close()
        await self._connections.close()

    # --- post -------------------------------------------------------------------------------------------------------

    async def post(
        self,
        payload: Payload,
        *,
        id: str | None = None,
        stream: StreamChoice = None,
        headers: Mapping[str, str] | None = None,
        expected_size: int | None = None,
        write_concern: str | int | None = None,
        timeout_s: float | None = None,
    ) -> Posted:
        """Post a message and wait until it meets the write concern. Needs the role writer.

        The client retries until the timeout, and the message is in the log at most once. Concurrent calls are sent
        together, so many tasks can post at the same time.

        The ``applied`` of an error shows whether the message is in the log, and its ``id`` is the id of the message. To
        retry later, post the message again with that id, in the same stream.

        Args:
            payload: Bytes, a text (stored as UTF-8), or a dict (stored as JSON with sorted keys).
            id: A unique id of 1 to 128 characters of printable ASCII. Default: a new UUIDv7.
            stream: ``STREAM:`` is put before the id, unless it begins with that. False for none. Default: the client's.
            headers: Keys and values, both texts, that are stored with the message.
            expected_size: Post only if the log has exactly this many records, including replicad's own. Such a post is
                sent alone. The id is looked up first, so posting an applied message again succeeds.
            write_concern: A number of nodes, "majority" or "all". Default: the client's.
            timeout_s: The timeout in seconds, including all retries. Default: the client's.

        Returns:
            The id and the offset of the record. If the log had this message already, ``duplicate`` is true.

        Raises:
            WriteConcernTimeout: The message is in the log, but on too few nodes.
            OutcomeUnknown: No answer came in time. The message may be in the log.
            IdConflict: The log has another message with this id.
            SizeMismatch: The log does not have the ``expected_size``.
            TooLarge: The payload is larger than the cluster's ``limits.payload``.
            StorageFull: The master has no room on its disk.
            ServiceError: All attempts failed, the last one with NotMaster, Unavailable, RateLimited or InternalError.

        Example:
            >>> first = await client.post({"total": 42}, id="order-17", headers={"kind": "order"})
            >>> again = await client.post({"total": 42}, id="order-17", headers={"kind": "order"})
            >>> again.duplicate, again.offset == first.offset
            (True, True)
        """
        encoded = payload if type(payload) is bytes else payload_bytes(payload)
        encoded_headers = headers_bytes(headers) if headers else b""
        if len(encoded) > MAX_PAYLOAD_BYTES:
            raise TooLarge(f"payload has {len(encoded)} bytes; no log takes more than {MAX_PAYLOAD_BYTES}")
        poster = self._poster or self._start_poster()
        send: Send = poster.add
        if expected_size is not None:
            send = partial(self._post_if, checked_number("expected_size", expected_size))
        if self._encrypted is not None:
            send = partial(self._encrypted.add, send)
        key = self._lane_key(write_concern, timeout_s)
        message_id = "" if id is None else checked_id(id)  # for "", the sender creates an id
        if stream_name := chosen_stream(stream, default=self._stream):
            message_id = id_in_stream(message_id or PROCESS_IDS.one(), stream=stream_name)
        return await send(key, message_id, encoded, encoded_headers)

    async def _post_if(self, size: int, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> Posted:
        """Post if the log has this size. That takes a call of its own: the frames of the stream have no condition."""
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
        """Post a record of another log or of a quarantine again, with its id and headers.

        The author of the new record is the principal of this client. An encrypted record stays as it is. The record
        keeps its stream, whichever one the client has.

        Args:
            record: The record, as it is in its log.
            write_concern: A number of nodes, "majority" or "all". Default: the client's.
            timeout_s: The timeout in seconds, including all retries. Default: the client's.

        Returns:
            As :meth:`post`. A record with the same id, headers and payload is a ``duplicate``, whoever its author is.

        Raises:
            BadRequest: The record was decrypted, or is one of replicad's own.
            ServiceError: As for :meth:`post`.

        Example:
            >>> posted = await client.post("hello")
            >>> record = await client.get(posted.id)
            >>> (await client.repost(record)).duplicate
            True
        """
        if record.decrypted:
            raise BadRequest(f"record {record.id!r} was decrypted; read it with a client without encryption")
        poster = self._poster or self._start_poster()
        key = self._lane_key(write_concern, timeout_s)
        payload = payload_bytes(record.payload)
        headers = record_headers_bytes(record.headers)
        try:
            return await poster.add(key, checked_id(record.id), payload, headers)
        except IdConflict as conflict:  # also if only the author differs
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
        """Post many messages fast. You must **check each result**.

        The messages are posted while you read the results; dropping them unread posts nothing, and gives a
        RuntimeWarning. Offsets can be out of order if the client had to send messages again. After an error that the
        message itself causes (BadRequest, TooLarge, IdConflict, or Forbidden for its stream), the following messages
        are still posted.

        Args:
            messages: Payloads, or :class:`NewMessage` for messages with an id or headers. The client reads only a few
                frames of up to 4,096 messages ahead of the results.
            stream: As for :meth:`post`.
            write_concern: A number of nodes, "majority" or "all". Default: the client's.
            timeout_s: The timeout in seconds for each frame, not for the whole call. Default: the client's.

        Yields:
            Lists that together have one result for each message, in the order of the messages. A result is
            :class:`Posted`, or the error that :meth:`post` would raise.

        Raises:
            ServiceError: The list just yielded has an error that its message did not cause. Later messages may be in
                the log.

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
        """Return why the oldest waiting post is delayed. Use it to report problems while posts wait for a long time.

        Returns:
            The error of its latest attempt, or None if no post waits or no attempt has failed.
        """
        return None if self._poster is None else self._poster.delay_reason()

    def _submitter(self, stream: StreamChoice, write_concern: str | int | None, timeout_s: float | None) -> Submit:
        """Return the function that posts the frames of one ``post_many``. Raises ValueError, BadRequest."""
        key = self._lane_key(write_concern, timeout_s)
        return partial(self._submit, key, chosen_stream(stream, default=self._stream))

    def _lane_key(self, write_concern: str | int | None, timeout_s: float | None) -> LaneKey:
        """Return the write concern and timeout of a post. Raises ValueError, BadRequest."""
        concern = self._settings.write_concern if write_concern is None else checked_concern(write_concern)
        return _cached_lane_key(concern, self._timeout(timeout_s))

    def _submit(self, key: LaneKey, stream: str, part: Part) -> asyncio.Future[Results]:
        """Start to post a frame of ``post_many``. The error of an invalid message becomes its result at once."""
        if isinstance(part, BadRequest):
            refused: asyncio.Future[Results] = asyncio.get_running_loop().create_future()
            refused.set_result([part])
            return refused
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

    async def get(self, id: str, *, stream: StreamChoice = None) -> Record:
        """Return the committed record with exactly this id. Needs the role reader.

        Args:
            id: The id of the record.
            stream: As for :meth:`post`.

        Returns:
            The record, decrypted as by :meth:`list`.

        Raises:
            NotFound: The master confirms that there is no such record. If a source has sent an event with this id,
                the error names its records, and ``list(id=id)`` returns them.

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
        level: str = "committed",
        min_offset: int | None = None,
        before_offset: int | None = None,
        newest_first: bool = False,
        scan: bool = False,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[Record, None]:
        """Read records in order, up to the end of the log. Needs the role reader.

        If a node fails, the client continues with another one and skips nothing.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node keeps.
            last: Read this many matching records from the end, instead of starting at ``from_offset``.
            limit: The maximum number of matching records.
            level: "committed" reads the records that cannot be lost any more, and "local" all that the node has.
                "linearizable" is as "committed", and includes everything that was committed before the call.
            min_offset: Wait until the node has the record at this offset. Use the offset of your own post to read it
                from any node.
            before_offset: Only records below this offset.
            newest_first: Begin at the end, or below ``before_offset``, and go down to ``from_offset``.
            scan: Read all records instead of using the node's search index. Much slower.
            explained: Called with the :class:`Explanation` of a search before its first record, and again when it gets
                further notes. These cost a few short searches.
            **filters: Conditions that each record must meet.

                * ``query``: Such as ``verb:(delete OR patch) NOT user.name:system:*`` (docs/use/search.md). Pass
                  values that you do not trust in the other filters, in which no character is an operator.
                * ``stream``: A name, ``NAME.*`` for all below a name, or a list of these. A single name is put before
                  ``id``. False reads all that the token may read. Default: the client's stream, else False.
                * ``id``: Only the record with this id. If there is none, the records ``ID~...`` of a source's event.
                * ``author``: Only records of this author.
                * ``headers``: Only records that have all the headers of this dict, with exactly these values.
                * ``text``: Only records whose payload contains this text as whole words, in any case; or each
                  text of a list. An encrypted payload has no words.
                * ``since``, ``until``: Only records from this time on, and before this time. Give a datetime with a
                  time zone, or a text as on the command line, such as "1h" (ago) or "2027-01-31".
                * ``clock``: The time that these two mean: that of the "arrival" (the default), or of the "event".
                * ``include_system``: Also return replicad's own records; without them, offsets have gaps. A filter on
                  a "replicad:" id or header, or on a "node:" author, always includes them.

        Yields:
            Each record. With encryption, it is decrypted and has ``decrypted`` set. If no key fits or the record was
            changed, it is returned as it is in the log.

        Raises:
            BadRequest: The query is invalid. The error's ``offset`` is the number of characters before the fault.
            OffsetExpired: Retention has dropped the next record. The error's ``offset`` is where you can continue.
            Unavailable: No node answers within the client's timeout. Or the next record is damaged on all nodes; then
                the error's ``offset`` is where you can continue. Or the token's streams have changed meanwhile.
            PeerError: A node has skipped or repeated a record.

        Example:
            >>> posted = await client.post("anna logged in", headers={"app": "portal"})
            >>> async for record in client.list(headers={"app": "portal"}, since="1h", min_offset=posted.offset):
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
        level: str = "committed",
        min_offset: int | None = None,
        before_offset: int | None = None,
        newest_first: bool = False,
        scan: bool = False,
        progress: OnProgress = lambda _: None,
        dropped: OnDropped = lambda _: None,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> RecordBatches:
        """Read records as :meth:`list` does, but yield lists of them, which is faster.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node keeps.
            last: Read this many matching records from the end, instead of starting at ``from_offset``.
            limit: The maximum number of matching records, in all lists together.
            level: "committed", "local" or "linearizable".
            min_offset: Wait until the node has the record at this offset.
            before_offset: Only records below this offset.
            newest_first: Begin at the end, and go down.
            scan: Read all records instead of using the node's search index.
            progress: Called during a search with the part that is done, from 0 to 1.
            dropped: Called with the node's error if there is no ``from_offset``, and retention has dropped records that
                might have matched.
            explained: As for :meth:`list`.
            **filters: Conditions that each record must meet, as for :meth:`list`.

        Yields:
            Lists of at least one record.

        Raises:
            ReplicadError: As for :meth:`list`.

        Example:
            >>> posted = await client.post("hello")
            >>> async for records in client.list_batches(posted.offset, limit=1, min_offset=posted.offset):
            ...     print([record.text for record in records])
            ['hello']
        """
        read_range = Range(
            checked_number("from_offset", from_offset) or 0,
            checked_level(level, LEVELS),
            filter_of(filters, default_stream=self._stream),
            limit=checked_number("limit", limit),
            min_offset=checked_number("min_offset", min_offset),
            end=MAX_INT64 if before_offset is None else checked_number("before_offset", before_offset),
            newest_first=newest_first,
            scan=scan,
            from_begin=from_offset is None or last is not None,
        )
        last = checked_last(last, from_offset)
        batches = list_or_tail(
            self._nodes, read_range, last=last, on_progress=progress, on_dropped=dropped, on_explained=explained
        )
        return self._decrypt(batches)

    def tail(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        level: str = "committed",
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[Record, None]:
        """Read records in order, then wait for new ones. It never ends by itself. Needs the role reader.

        If a node fails, the client continues with another one. It never skips or repeats a record.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node keeps.
            last: Start this many records before the end of the log, instead of ``from_offset``. 0 reads only new ones.
            level: "committed" or "local", as for :meth:`list`.
            explained: As for :meth:`list`.
            **filters: Conditions that each record must meet, as for :meth:`list`.

        Yields:
            Each record, decrypted as by :meth:`list`.

        Raises:
            Unavailable: No node can be reached at first, the next record is damaged on all nodes, or the token's
                streams have changed. The client waits for the end of any later outage.
            ReplicadError: The other errors of :meth:`list`.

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
        dropped: OnDropped = lambda _: None,
        explained: OnExplained | None = None,
        **filters: Unpack[Filters],
    ) -> RecordBatches:
        """Read records as :meth:`tail` does, but yield lists of them, which is faster.

        Args:
            from_offset: The offset to start at. Default: the oldest record that the node keeps.
            last: Start this many records before the end of the log, instead of ``from_offset``.
            level: "committed" or "local".
            waits: Called with an error if no node has answered for the client's timeout, and with None when one
                answers again.
            dropped: As for :meth:`list_batches`.
            explained: As for :meth:`list`.
            **filters: Conditions that each record must meet, as for :meth:`list`.

        Yields:
            Lists of at least one record.

        Raises:
            ReplicadError: As for :meth:`tail`.
        """
        offset = checked_number("from_offset", from_offset) or 0
        from_begin = from_offset is None or last is not None
        level = checked_level(level, _TAIL_LEVELS)
        last = checked_last(last, offset)
        match = filter_of(filters, default_stream=self._stream)
        read_range = Range(offset, level, match, follow=True, from_begin=from_begin)
        batches = list_or_tail(
            self._nodes, read_range, last=last, on_outage=waits, on_dropped=dropped, on_explained=explained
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
        top: int | None = None,
        rarest: int | None = None,
        level: str = "committed",
        from_offset: int | None = None,
        before_offset: int | None = None,
        min_offset: int | None = None,
        scan: bool = False,
        all_notes: bool = False,
        progress: OnProgress = lambda _: None,
        **filters: Unpack[FilterOptions],
    ) -> Counts:
        """Count the records that match. The result is exact, also if a node fails meanwhile. Needs the role reader.

        Args:
            query: As for :meth:`list`. Default: all records.
            by: A field, or a list of two. A record counts once for each of its different values.
            every: The width of buckets of time, such as "1h". Weeks start on Monday, years on 1 January, and
                other buckets at multiples of their width since 1970, all in UTC.
            top: Return only this many values of ``by``: the most frequent ones in all buckets together.
            rarest: The same for the least frequent ones. Not with ``top``.
            level: "committed" or "linearizable", as for :meth:`list`.
            from_offset: The offset to start at. Default: the oldest record that the node keeps.
            before_offset: Only records below this offset.
            min_offset: Wait until the node has the record at this offset.
            scan: Read all records instead of using the node's search index. Much slower.
            all_notes: Make a few short searches for further notes, such as on encrypted records in the range.
            progress: Called with the part that is done, from 0 to 1.
            **filters: As for :meth:`list`. ``clock`` also applies to ``every``.

        Raises:
            BadRequest: The query is invalid, or there are more than 100,000 rows before ``top`` or ``rarest`` applies.
            ReplicadError: The other errors of :meth:`list`.

        Example:
            >>> for user in ("anna", "li", "anna"):
            ...     posted = await client.post({"verb": "shred", "user": user})
            >>> counts = await client.count("verb:shred", by="user", min_offset=posted.offset)
            >>> counts.total, [(row.values, row.count) for row in counts.rows]
            (3, [(('anna',), 2), (('li',), 1)])
        """
        match = filter_of({"query": query, **filters}, default_stream=self._stream)
        request = counting.count_request(
            match,
            by=by,
            every=every,
            level=level,
            scan=scan,
            from_offset=from_offset,
            before_offset=before_offset,
            min_offset=min_offset,
        )
        nodes = self._nodes
        call = partial(nodes.search, rpcs.COUNT)
        counts = await counting.count_all(request, call, top=top, rarest=rarest, on_progress=progress)
        counts = await counting.with_dropped_note(counts, request, nodes.page)
        return await counting.with_further_notes(counts, match, nodes.page) if all_notes else counts

    async def fields(
        self,
        query: str | None = None,
        *,
        limit: int = PAGE_RECORDS,
        min_offset: int | None = None,
        all_notes: bool = False,
        **filters: Unpack[FilterOptions],
    ) -> RecentFields:
        """Return the fields of the newest records that match, with an example of each. Needs the role reader.

        Args:
            query: As for :meth:`list`. Default: all records.
            limit: The most records to examine. Fewer are examined if they have 10,000 different fields.
            min_offset: Wait until the node has the record at this offset.
            all_notes: As for :meth:`count`.
            **filters: As for :meth:`list`.

        Example:
            >>> posted = await client.post({"verb": "stamp", "user": {"name": "anna"}})
            >>> recent = await client.fields("verb:stamp", min_offset=posted.offset)
            >>> [(field.name, field.example) for field in recent.fields]
            [('user.name', 'anna'), ('verb', 'stamp')]
        """
        match = filter_of({"query": query, **filters}, default_stream=self._stream)
        request = counting.fields_request(match, limit=limit, min_offset=min_offset)
        recent = await counting.recent_fields(request, partial(self._nodes.search, rpcs.FIELDS))
        return await counting.with_further_notes(recent, match, self._nodes.page) if all_notes else recent

    async def outcome(self, id: str, *, stream: StreamChoice = None) -> Outcome:
        """Find out whether a message is in the log. Use it after OutcomeUnknown. Needs the role reader.

        Args:
            id: The id of the message.
            stream: That of the post, as for :meth:`post`.

        Returns:
            The offset of its record, and whether that is committed.

        Raises:
            NotFound: The message is not in the log.
            Unavailable: No master answers within the client's timeout, and no other node has the message. It may still
                be in the log.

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
        if status.master_address:  # ask the master first: only it knows how many nodes have the record
            addresses = tuple(dict.fromkeys([status.master_address, *addresses]))
        try:
            response = await self._nodes_at(addresses).call(rpcs.OUTCOME, request, timeout_s=deadline - loop.time())
        except (NotMaster, Unavailable) as error:
            raise Unavailable(f"no master answers, and no other node has the id ({error.message})") from error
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
        """Read committed records from a consumer's position on. Each record arrives **at least once**.

        A consumer is a name whose position the cluster keeps; see :meth:`add_consumer`.

        Args:
            name: A consumer that this client's principal owns.
            follow: False ends at the current end of the log, instead of waiting for new records.
            max_records: The most records in a list.
            waits: As for :meth:`tail_batches`.
            explained: As for :meth:`list`.
            **filters: As for :meth:`list`, but ``include_system`` is true by default. The position also moves past the
                records that do not match. The records that store positions never match.

        Returns:
            A subscription, which yields lists of records. It raises the following errors while you use it.

        Raises:
            NotFound: There is no such consumer.
            Forbidden: This client's principal does not own it.
            BadRequest: It is ``plain``, the client has a stream, and this call has no ``stream``.
            IdConflict: Another instance has committed, or an admin has reset the consumer.
            ReplicadError: As for :meth:`tail`.

        Example:
            >>> posted = await client.post("invoice 7", headers={"kind": "invoice"})
            >>> async with client.consume("invoicing", headers={"kind": "invoice"}, follow=False) as subscription:
            ...     async for records in subscription:
            ...         print([record.text for record in records])
            ...         await subscription.commit()
            ['invoice 7']
        """
        if not checked_number("max_records", max_records):
            raise BadRequest("max_records is 0; give at least 1")
        name = checked_name(name)
        match = filter_of(filters, default_stream=self._stream, include_system=True)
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
        """Return all consumers with their positions and lags, sorted by name.

        Example:
            >>> late = [consumer.name for consumer in await client.list_consumers() if consumer.is_late]
        """
        return await consumers.ask(self._nodes, pb.ListConsumersRequest())

    async def consumer(self, name: str) -> Consumer:
        """Return one consumer with its position and lag.

        Args:
            name: The name of the consumer.

        Raises:
            NotFound: There is no such consumer.
        """
        return await self._ask_for_consumer(pb.ListConsumersRequest(name=checked_name(name)))

    async def add_consumer(
        self, name: str, place: Place, *, owner: str = "", warn_after_s: float | None = None, plain: bool = False
    ) -> Consumer:
        """Create a consumer. Needs the role admin.

        Args:
            name: 1 to 64 of a-z 0-9 . _ -, with a letter or digit first.
            place: Its first position: "start", "end", an offset, or a datetime with a time zone.
            owner: The principal that may move it forward; it needs the role reader. Default: only admins.
            warn_after_s: The status is a warning while a record has waited for more seconds. Default: three hours.
            plain: It is no archive: in ``retention.wait_for``, its position alone lets the nodes drop records.

        Returns:
            The new consumer.

        Raises:
            IdConflict: The name exists.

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
        )
        return await self._ask_for_consumer(request)

    async def reset_consumer(
        self,
        name: str,
        place: Place | None = None,
        *,
        owner: str | None = None,
        warn_after_s: float | None = None,
        plain: bool | None = None,
        give_up_below: int | None = None,
    ) -> Consumer:
        """Change a consumer. An argument that is None keeps its value. Needs the role admin.

        Args:
            name: The name of the consumer.
            place: Its new position: "start", "end", an offset, or a datetime with a time zone.
            owner: The principal that may move it forward; "" for only admins.
            warn_after_s: The status is a warning while a record has waited for more seconds.
            plain: As for :meth:`add_consumer`.
            give_up_below: Let retention drop the records below this offset, even if they are not archived.

        Returns:
            The changed consumer.

        Raises:
            NotFound: There is no such consumer.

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
        )
        if plain is not None:
            request.plain = plain
        return await self._ask_for_consumer(request)

    async def remove_consumer(self, name: str) -> Consumer:
        """Remove a consumer. Needs the role admin.

        Args:
            name: The name of the consumer.

        Returns:
            Its last state.

        Raises:
            NotFound: There is no such consumer.
        """
        return await self._ask_for_consumer(pb.RemoveConsumerRequest(name=checked_name(name)))

    async def commit_consumer(self, name: str, position: int, *, version: str, note: str = "") -> Consumer:
        """Move a consumer forward, for programs that read without :meth:`consume`.

        Args:
            name: A consumer that this client's principal owns.
            position: The offset of the next record to process.
            version: The ``version`` that the consumer had when you read its position.
            note: A text to keep with the position: at most 512 characters of printable ASCII.

        Returns:
            The changed consumer, with the ``version`` for the next commit.

        Raises:
            IdConflict: The consumer has changed since that version.
            NotFound: There is no such consumer.

        Example:
            >>> posted = await client.post("invoice 8")
            >>> before = await client.consumer("invoicing")
            >>> after = await client.commit_consumer("invoicing", posted.offset + 1, version=before.version)
            >>> after.position == posted.offset + 1
            True
        """
        position = checked_number("position", position)
        return await self._ask_for_consumer(
            pb.CommitConsumerRequest(name=checked_name(name), position=position, version=version, note=note)
        )

    async def _ask_for_consumer(self, request: Request) -> Consumer:
        [consumer] = await consumers.ask(self._nodes, request)
        return consumer

    # --- prove ------------------------------------------------------------------------------------------------------

    async def receipt(
        self,
        id: str | None = None,
        *,
        offset: int | None = None,
        stream: StreamChoice = None,
        cosigners: int | None = None,
        all_voters: bool = False,
        bare: bool = False,
        policy: str | bytes | None = None,
    ) -> Receipt:
        """Return a record and the proof that it is in the log, which :func:`verify_receipt` checks offline.

        Waits until the record is committed. Needs the role reader, or writer for this client's own records.

        Args:
            id: The exact id of the record, as for :meth:`get`. After a post, use this.
            offset: The offset of the record, instead of its id.
            stream: As for :meth:`post`. The record at ``offset`` must be in it.
            cosigners: How many nodes must cosign. Default: as many as ``policy`` requires, else a majority.
            all_voters: Also wait for the other voters, for up to 2 s. Use it for a receipt that you store.
            bare: Leave out the salt. The receipt then proves neither payload nor headers.
            policy: The text of a policy to verify the signatures with. Without it, the node that answers is trusted.

        Returns:
            The proof as ``text``, and the ``record``.

        Raises:
            NotFound: There is no such record.
            Unavailable: There is no master, or too few nodes cosign.
            VerificationError: The receipt in the answer failed verification.
            KeyFileError: The policy is invalid.

        Example:
            >>> policy = await client.policy()
            >>> posted = await client.post("contract signed")
            >>> receipt = await client.receipt(posted.id, policy=policy)
            >>> receipt.record.text
            'contract signed'
        """
        if (id is None) == (offset is None):
            raise BadRequest("give either id or offset")
        trusted = None if policy is None else parse_policy(policy)
        request = pb.ReceiptRequest(
            offset=checked_number("offset", offset),
            cosigners=proofs.checked_cosigners(cosigners, trusted),
            all_voters=all_voters,
        )
        stream_name = chosen_stream(stream, default=self._stream)
        if id is None:
            return await proofs.receipt(self._nodes, request, trusted, bare=bare, stream=stream_name)
        with looking_up(id, stream=stream_name) as record_id:
            request.id = record_id
            return await proofs.receipt(self._nodes, request, trusted, bare=bare)

    async def checkpoint(
        self,
        *,
        policy: str | bytes | None = None,
        since: str | bytes | None = None,
        cosigners: int | None = None,
        all_voters: bool = False,
    ) -> Checkpoint:
        """Return a signed statement of the log's size and root, which covers all committed records.

        Args:
            policy: The text of a policy to verify the signatures with.
            since: The ``note`` of an earlier checkpoint. Verify that the log still begins with those records.
            cosigners: How many nodes must cosign. Default: as many as ``policy`` requires, else a majority.
            all_voters: Also wait for the other voters, for up to 2 s.

        Returns:
            The checkpoint. Keep its ``note`` outside the cluster.

        Raises:
            VerificationError: A check has failed. Its ``check`` is "consistency" if the log was rewritten.
            Unavailable: Too few nodes cosign or, with a policy, the cosignatures are older than ten minutes.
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
        """Return the current public keys of the cluster, as a policy for :meth:`receipt` and :meth:`checkpoint`.

        Args:
            cosigners: How many cosignatures the policy requires. Default: a majority of the voters.

        Returns:
            The text of the policy. Get it while you trust the cluster, and keep it outside the cluster.

        Raises:
            VerificationError: The node has sent an invalid policy, or one that requires too few cosignatures.
        """
        return await proofs.policy(self._nodes, proofs.checked_cosigners(cosigners))

    # --- operate ----------------------------------------------------------------------------------------------------

    async def principal(self) -> Principal:
        """Return the name, the roles and the streams of this client's token or certificate.

        Example:
            >>> "writer" in (await client.principal()).roles
            True
        """
        return await self._nodes.principal.current()

    async def status(self, address: str | None = None) -> Status:
        """Return the status of a node, and what it knows of the others. Needs the role reader, admin or monitor.

        Args:
            address: HOST:PORT of the node, which is asked only once. Default: the first node that answers.

        Raises:
            ValueError: The address is not HOST:PORT.

        Example:
            >>> status = await client.status()
            >>> [node.name for node in status.nodes]
            ['node-1', 'node-2', 'node-3']
        """
        request = internal.StatusRequest()
        if address:
            connection = self._connections.to(checked_address(address))
            response = await connection.call(rpcs.FULL_STATUS, request, timeout_s=self._settings.timeout_s)
        else:
            response = await self._nodes.call(rpcs.FULL_STATUS, request)
        return status_from_message(response)

    async def promote(
        self, address: str, *, accept_data_loss: bool = False, timeout_s: float | None = None
    ) -> NewMaster:
        """Make a node the master of a cluster without one. Needs the role admin.

        The node needs the promises of a quorum of voters (docs/understand/semantics.md). If promote is already running
        on the node, this call waits for its result.

        Args:
            address: HOST:PORT of the node.
            accept_data_loss: Ignore the quorums of voters that only the log names. All voters in the node's config must
                answer. Records that only other nodes have are lost.
            timeout_s: How many seconds the node may take. Default: the client's timeout.

        Returns:
            The new master, once it accepts posts.

        Raises:
            Unavailable: The node stays a worker, or does not accept posts in time. It may still succeed.
            BadRequest: The node is not a voter.
        """
        return await control.promote(
            self._connections, checked_address(address), self._timeout(timeout_s), accept_data_loss=accept_data_loss
        )

    async def switchover(
        self, to: str = "", *, address: str | None = None, timeout_s: float | None = None
    ) -> NewMaster:
        """Replace the master by another node without data loss. Posts wait meanwhile. Needs the role admin.

        Args:
            to: The name of the new master. Default: the master chooses a worker, by priority and records.
            address: HOST:PORT of the current master. Default: the client finds it.
            timeout_s: How many seconds the switchover may take. Default: the client's timeout.

        Returns:
            The new master, once it accepts posts.

        Raises:
            Unavailable: There is no master, or the old master continues.
            BadRequest: ``to`` is not a worker with a vote.

        Example:
            >>> master = await client.switchover("node-2")
            >>> master.node
            'node-2'
        """
        timeout_s = self._timeout(timeout_s)
        address = checked_address(address) if address else (await self.status()).master_address
        if not address:
            raise Unavailable("there is no master to replace; use promote")
        return await control.switchover(self._connections, address, to, timeout_s, ask_status=self.status)

    def _timeout(self, timeout_s: float | None) -> float:
        return self._settings.timeout_s if timeout_s is None else checked_timeout(timeout_s)


async def _flatten(batches: RecordBatches) -> AsyncGenerator[Record, None]:
    async with aclosing(batches):
        async for records in batches:
            for record in records:
                yield record
