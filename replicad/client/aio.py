"""The asyncio client. :mod:`replicad.client.post.poster` describes how a post is sent."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Mapping, Sequence
from contextlib import aclosing
from functools import lru_cache, partial
from pathlib import Path
from random import Random
from typing import Self, Unpack

from replicad.client import consumers, control, proofs
from replicad.client.availability import Availability
from replicad.client.connection import OUTCOME, STATUS
from replicad.client.consumers import AsyncSubscription
from replicad.client.cursors import Range
from replicad.client.encryption import Encryption
from replicad.client.fork.relay import RelayedConnections
from replicad.client.ids import PROCESS_IDS
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.post.bulk import UnreadWarning, post_async_iterable, post_iterable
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
from replicad.client.reading import OnDropped, OnProgress, list_or_tail, record_at, record_with_id
from replicad.client.retry import Route
from replicad.client.settings import (
    checked_address,
    checked_concern,
    checked_last,
    checked_level,
    checked_number,
    checked_timeout,
    make_settings,
)
from replicad.client.status import status_of
from replicad.client.tls import ClientTls
from replicad.client.types import (
    Filters,
    NewMaster,
    Outcome,
    Payload,
    Posted,
    PostResult,
    Receipt,
    Record,
    RecordBatches,
    Status,
)
from replicad.errors import BadRequest, IdConflict, NotMaster, ServiceError, TooLarge, Unavailable
from replicad.log.checkpoint import Checkpoint, parse_checkpoint
from replicad.log.limits import LEVELS, MAX_INT64, MAX_PAYLOAD_BYTES, MAX_UINT32
from replicad.log.parsing import parse_peer
from replicad.log.policy import parse_policy
from replicad.log.record import decode_headers
from replicad.net import os_fork
from replicad.v1 import log_pb2 as pb
from replicad.wire.consumers import Consumer, Place, Request, checked_name, place_of
from replicad.wire.filters import Filter

Results = list[PostResult]  # named here, because inside the class `list` is the method
Consumers = list[Consumer]

_cached_lane_key = lru_cache(LaneKey)  # each post needs a key, and most have the same one


class AsyncClient:
    """An asynchronous client for one replicad cluster.

    >>> async with AsyncClient("10.0.0.1:50052,10.0.0.2:50052") as client:
    ...     posted = await client.post("hello")

    The client finds the master, retries failed requests and keeps its connections open. Use one client for the whole
    program, in one event loop. A forked child process can use it, too, in an event loop of its own.

    The logger ``replicad.client`` gets a warning when the cluster is unavailable, and one when it is available again.

    **Parameters:**

    * **addresses** - HOST:PORT of one or more nodes, as a list or separated by commas. Default: the environment
      variable REPLICAD_ADDRESS, else 127.0.0.1:50052.
    * **token** - The token to authenticate with. Default: AUTH_TOKEN. The client sends it to other machines only with
      TLS.
    * **timeout_s** - The timeout of each call in seconds, including all retries. ``math.inf`` is no timeout.
    * **write_concern** - The number of nodes that must have a message on disk before ``post`` returns: a number,
      "majority" or "all". Default: the setting of the server.
    * **ca** - A PEM file with the CA certificates of the nodes. Turns on TLS. The certificate of a node must have the
      host name or IP address that the client connects to. Default: REPLICAD_CA.
    * **certificate**, **key** - PEM files of the client's certificate, to use instead of a token. ``addresses`` must
      then be the nodes' ``mutual_address``. Default: REPLICAD_CERTIFICATE and REPLICAD_KEY.
    * **encryption** - Keys for end-to-end encryption of payloads; ids and headers are not encrypted. Without them,
      encrypted records are returned as they are.

    The client reads changed TLS files again, so it can keep running when a certificate is renewed.

    Raises ValueError for invalid arguments, and ConfigError if the TLS files can't be used.
    """

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        timeout_s: float = 10.0,
        write_concern: str | int | None = None,
        ca: str | Path | None = None,
        certificate: str | Path | None = None,
        key: str | Path | None = None,
        encryption: Encryption | None = None,
    ) -> None:
        self._settings = settings = make_settings(
            addresses,
            token=token,
            timeout_s=timeout_s,
            write_concern=write_concern,
            ca=ca,
            certificate=certificate,
            key=key,
        )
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
        headers: Mapping[str, str] | None = None,
        expected_size: int | None = None,
        write_concern: str | int | None = None,
        timeout_s: float | None = None,
    ) -> Posted:
        """Post a message and wait until it meets the write concern.

        The client retries until the timeout, and the message is in the log at most once. Concurrent calls are sent
        together, so many tasks can post at the same time.

        **Parameters:**

        * **payload** - The message. Text is encoded as UTF-8, and a dict as JSON with sorted keys.
        * **id** - A unique id of 1 to 128 characters of printable ASCII. If the log has the message with this id
          already, the result has its offset, and ``duplicate`` is true. Default: a new UUIDv7.
        * **headers** - Keys and values that are stored with the message.
        * **expected_size** - Post only if the log has exactly this many records, including replicad's own. Such a post
          is sent alone. The id is looked up first, so posting an applied message again succeeds.
        * **write_concern**, **timeout_s** - Replace the settings of the client.

        Every error is a :class:`ServiceError`. Its ``applied`` shows whether the message is in the log, and its ``id``
        is the id of the message. To retry later, post the message again with the same id.

        Raises WriteConcernTimeout if the message is in the log, but on too few nodes; OutcomeUnknown if no answer came
        in time; IdConflict if the log has another message with this id; SizeMismatch if it does not have the
        ``expected_size``; BadRequest, TooLarge, Unauthorized, Forbidden or StorageFull; and NotMaster, Unavailable,
        RateLimited or InternalError if all attempts failed.
        """
        encoded = payload if type(payload) is bytes else payload_bytes(payload)
        encoded_headers = headers_bytes(headers) if headers else b""
        if len(encoded) > MAX_PAYLOAD_BYTES:
            raise TooLarge(f"payload has {len(encoded)} bytes; no log takes more than {MAX_PAYLOAD_BYTES}")
        send: Send = (self._poster or self._start_poster()).add
        if expected_size is not None:
            send = partial(self._post_if, checked_number("expected_size", expected_size))
        if self._encrypted is not None:
            send = partial(self._encrypted.add, send)
        key = self._lane_key(write_concern, timeout_s)
        return await send(key, "" if id is None else checked_id(id), encoded, encoded_headers)

    async def _post_if(self, size: int, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> Posted:
        """Post with replicad.v1.Log: a node of release 0.3 would ignore a condition in a frame."""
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

        The author of the new record is the principal of this client. An encrypted record stays as it is. If the log has
        a record with the same id, headers and payload, the result is that record, with ``duplicate`` true.

        Raises the errors of :meth:`post`, and BadRequest for a decrypted record or one that the log wrote itself.
        """
        if record.decrypted:
            raise BadRequest(f"record {record.id!r} was decrypted; read it with a client without encryption")
        poster = self._poster or self._start_poster()
        key = self._lane_key(write_concern, timeout_s)
        payload, encoded = payload_bytes(record.payload), record_headers_bytes(record.headers)
        try:
            return await poster.add(key, checked_id(record.id), payload, encoded)
        except IdConflict as conflict:  # also if only the author differs
            found = await record_at(self._nodes, conflict.offset)
            same = (record.id, record.headers, record.payload)
            if found is None or (found.id, found.headers, found.payload) != same:
                raise
            return Posted(record.id, found.offset, duplicate=True, nodes=conflict.nodes)

    def post_many(
        self,
        messages: Iterable[BulkMessage] | AsyncIterable[BulkMessage],
        *,
        write_concern: str | int | None = None,
        timeout_s: float | None = None,
    ) -> AsyncGenerator[Results, None]:
        """Post many messages fast. Yields lists with a result for each message, in the order of the messages.

        A result is :class:`Posted`, or the error that :meth:`post` would raise. **Check each result.** The messages are
        posted while you read the results; dropping them unread posts nothing, and gives a RuntimeWarning.

        >>> async for results in client.post_many(messages):
        ...     refused += [each for each in results if isinstance(each, ServiceError)]

        **Parameters:**

        * **messages** - Payloads, or :class:`NewMessage` for messages with an id or headers. The client reads only a
          few thousand messages ahead of the results.
        * **write_concern**, **timeout_s** - Replace the settings of the client. The timeout is for each group of
          messages that is sent together, not for the whole call.

        Offsets can be out of order if the client had to send messages again.

        After an error that the message itself causes (BadRequest, TooLarge, IdConflict), the following messages are
        still posted. Any other error is also raised after its list; later messages may then be in the log.
        """
        reject_single_message(messages)
        submit = partial(self._submit, self._lane_key(write_concern, timeout_s))
        if isinstance(messages, Iterable):
            return post_iterable(messages, submit, UnreadWarning())
        return post_async_iterable(messages, submit, UnreadWarning())

    async def delay_reason(self) -> ServiceError | None:
        """Return why the oldest waiting post is delayed, or None if no attempt has failed.

        Use it to report problems while posts wait with a long timeout.
        """
        return None if self._poster is None else self._poster.delay_reason()

    async def _post_part(self, part: Part, key: LaneKey) -> Results:
        """Post a frame, for the post_many of the blocking client."""
        return await self._submit(key, part)

    def _lane_key(self, write_concern: str | int | None, timeout_s: float | None) -> LaneKey:
        """Return the write concern and timeout of a post. Raises ValueError, BadRequest."""
        concern = self._settings.write_concern if write_concern is None else checked_concern(write_concern)
        return _cached_lane_key(concern, self._timeout(timeout_s))

    def _submit(self, key: LaneKey, part: Part) -> asyncio.Future[Results]:
        if isinstance(part, BadRequest):
            refused: asyncio.Future[Results] = asyncio.get_running_loop().create_future()
            refused.set_result([part])
            return refused
        poster = self._poster or self._start_poster()
        return (self._encrypted or poster).submit(key, part)

    def _start_poster(self, timing: PostTiming | None = None) -> Poster:
        if self._closed:
            raise Unavailable("the client was closed")
        route = Route(self._settings.addresses, self._rng)
        poster = Poster(route, self._connections, self._availability, self._rng, timing or PostTiming())
        self._poster = os_fork.never_free(poster)
        if self._encryption is not None:
            self._encrypted = EncryptedPosts(self._encryption, self._poster, self._nodes)
        return self._poster

    # --- read -------------------------------------------------------------------------------------------------------

    async def get(self, id: str) -> Record:
        """Return the committed record with exactly this id, decrypted as by :meth:`list`.

        Raises:
            NotFound: The master confirms that there is no such record. If a source has sent an event with this id,
                the error names its records, and ``list(id=id)`` returns them.
            ServiceError: As for :meth:`list`.
        """
        record = await record_with_id(_checked_key(id), self._nodes.page)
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
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[Record, None]:
        """Read records in order, up to the end of the log.

        >>> async for record in client.list(last=10):
        ...     print(record.offset, record.text)

        **Parameters:**

        * **from_offset** - The offset to start at. Default: the oldest record that the node keeps.
        * **last** - Read this many records from the end, instead of starting at ``from_offset``.
        * **limit** - The maximum number of records.
        * **level** - "committed": records that can't be lost any more. "local": all records that the node has.
          "linearizable": as "committed", and includes everything committed before the call.
        * **min_offset** - Wait until the node has the record at this offset. Use the offset of your own post to read it
          from any node.
        * **before_offset** - Only records below this offset.
        * **newest_first** - Begin at the end, or below ``before_offset``, and go down to ``from_offset``.
        * **scan** - Read all records instead of using the node's search index. Much slower.
        * **id** - Only the record with this id. If there is none, the records ``ID~...`` of a source's event.
        * **author** - Only records of this author.
        * **headers** - Only records that have all these headers, with exactly these values.
        * **text** - Only records whose payload contains this text as whole words, in any ASCII case; or each of several
          texts. An encrypted payload has no words.
        * **since**, **until** - Only records from this time on, and before this time: a datetime with a time zone,
          or a text as on the command line, such as "1h" (ago) or "2027-01-31".
        * **include_system** - Also return replicad's own records; without them, offsets have gaps. A filter on a
          "replicad:" id or header, or on a "node:" author, always includes them.

        ``last`` and ``limit`` count the records that match.

        If a node fails, the client continues with another one and skips nothing. With encryption, records are decrypted
        and have ``decrypted`` set. If no key fits or the record was changed, it is returned as it is in the log.

        Raises OffsetExpired, BadRequest, Unauthorized or Forbidden; Unavailable or another error if no node answers
        within the client's timeout; and PeerError if a node skips or repeats a record. If the next record was dropped,
        or is damaged on all nodes, the OffsetExpired or Unavailable has in ``offset`` where to continue.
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
        **filters: Unpack[Filters],
    ) -> RecordBatches:
        """Read records as :meth:`list` does, but yield lists of them, which is faster.

        During a search, ``progress`` is called with the part that is done, from 0 to 1. If there is no
        ``from_offset``, and records that might have matched were dropped, ``dropped`` is called with the node's error.
        """
        filters.setdefault("include_system", False)
        wanted = Range(
            checked_number("from_offset", from_offset) or 0,
            checked_level(level, LEVELS),
            Filter.of(**filters),
            limit=checked_number("limit", limit),
            min_offset=checked_number("min_offset", min_offset),
            end=MAX_INT64 if before_offset is None else checked_number("before_offset", before_offset),
            newest_first=newest_first,
            scan=scan,
            from_begin=from_offset is None or last is not None,
        )
        last = checked_last(last, from_offset)
        return self._decrypted(list_or_tail(self._nodes, wanted, last=last, progress=progress, dropped=dropped))

    def tail(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        level: str = "committed",
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[Record, None]:
        """Read records in order, then wait for new ones. It never ends by itself.

        **Parameters:**

        * **from_offset** - The offset to start at. Default: the oldest record that the node keeps.
        * **last** - Start this many records before the end of the log, instead of ``from_offset``. 0 reads only new
          records.
        * **level** - "committed" or "local", as for :meth:`list`.
        * **id**, **author**, **headers**, **text**, **since**, **until**, **include_system** - Filters, as for
          :meth:`list`.

        If a node fails, the client continues with another one. It never skips or repeats a record.

        Raises the errors of :meth:`list`, but Unavailable only if no node can be reached at first or the next record is
        damaged.
        """
        return _flatten(self.tail_batches(from_offset, last=last, level=level, **filters))

    def tail_batches(
        self,
        from_offset: int | None = None,
        *,
        last: int | None = None,
        level: str = "committed",
        waits: OnOutage = lambda _: None,
        dropped: OnDropped = lambda _: None,
        **filters: Unpack[Filters],
    ) -> RecordBatches:
        """Read records as :meth:`tail` does, but yield lists of them, which is faster.

        ``waits`` is called with an error if no node has answered for the client's timeout, and with None when one
        answers again. ``dropped`` is as for :meth:`list_batches`.
        """
        offset, from_begin = checked_number("from_offset", from_offset) or 0, from_offset is None or last is not None
        level, last = checked_level(level, LEVELS[:2]), checked_last(last, offset)
        filters.setdefault("include_system", False)
        wanted = Range(offset, level, Filter.of(**filters), follow=True, from_begin=from_begin)
        return self._decrypted(list_or_tail(self._nodes, wanted, last=last, waits=waits, dropped=dropped))

    def _decrypted(self, batches: RecordBatches) -> RecordBatches:
        return batches if self._encryption is None else decrypt_batches(batches, self._encryption)

    async def outcome(self, id: str) -> Outcome:
        """Return the offset of the message with this id, and whether it is committed.

        Use it after OutcomeUnknown.

        Raises NotFound if the message is not in the log. Raises Unavailable if no master answers within the client's
        timeout and no other node has the message: it may still be in the log.
        """
        request, loop = pb.OutcomeRequest(id=checked_id(id)).SerializeToString(), asyncio.get_running_loop()
        addresses, deadline = self._settings.addresses, loop.time() + self._settings.timeout_s
        if master := (await self.status()).master_address:  # only the master knows how many nodes have the record
            addresses = tuple(dict.fromkeys([master, *addresses]))
        try:
            data = await self._nodes_at(addresses).query(OUTCOME, request, timeout_s=deadline - loop.time())
        except (NotMaster, Unavailable) as error:
            raise Unavailable(f"no master answers, and no other node has the id ({error.message})") from error
        found = parse_peer(pb.OutcomeResponse, data)
        return Outcome(id, found.offset, found.epoch, found.time.ToMilliseconds(), found.committed, found.nodes)

    # --- consume ----------------------------------------------------------------------------------------------------

    def consume(
        self,
        name: str,
        *,
        follow: bool = True,
        max_records: int = consumers.MAX_RECORDS,
        waits: OnOutage = lambda _: None,
        **filters: Unpack[Filters],
    ) -> AsyncSubscription:
        """Read lists of committed records from a consumer's position on. Each record arrives **at least once**.

        >>> async with client.consume("billing", headers={"kind": "order"}) as subscription:
        ...     async for records in subscription:
        ...         await process(records)
        ...         await subscription.commit()

        **Parameters:**

        * **name** - A consumer that this client's principal owns.
        * **follow** - False ends at the current end of the log, instead of waiting for new records.
        * **max_records** - The most records in a list.
        * **waits** - As for :meth:`tail_batches`.
        * **id**, **author**, **headers**, **text**, **since**, **until**, **include_system** - Filters, as for
          :meth:`list`. The position also moves past the records that do not match. Position records never match.
          ``include_system`` is true by default.

        Raises NotFound for an unknown name; Forbidden; IdConflict if another instance has committed or an admin has
        reset the consumer; and the errors of :meth:`tail`.
        """
        if not checked_number("max_records", max_records):
            raise BadRequest("max_records is 0; give at least 1")
        name, match = checked_name(name), Filter.of(**filters)
        return AsyncSubscription(
            self._nodes, name, match, follow=follow, max_records=max_records, waits=waits, decrypted=self._decrypted
        )

    async def list_consumers(self) -> Consumers:
        """Return all consumers with their positions and lags, sorted by name."""
        return await consumers.ask(self._nodes, pb.ListConsumersRequest())

    async def consumer(self, name: str) -> Consumer:
        """Return one consumer. Raises NotFound."""
        return await self._consumer(pb.ListConsumersRequest(name=checked_name(name)))

    async def add_consumer(
        self, name: str, place: Place, *, owner: str = "", warn_after_s: float | None = None, plain: bool = False
    ) -> Consumer:
        """Create a consumer. Needs the role admin.

        **Parameters:**

        * **name** - 1 to 64 of a-z 0-9 . _ -, with a letter or digit first.
        * **place** - Its first position: "start", "end", an offset, or a datetime with a time zone.
        * **owner** - The principal that may move it forward; it needs the role reader. Default: only admins.
        * **warn_after_s** - The status is a warning while a record has waited longer. Default: three hours.
        * **plain** - It is no archive: in `retention.wait_for`, its position alone lets the nodes drop records.

        Raises IdConflict if the name exists; BadRequest; Forbidden.
        """
        request = pb.AddConsumerRequest(
            name=checked_name(name),
            place=place_of(place),
            owner=owner,
            warn_after_ms=consumers.checked_ms(warn_after_s),
            plain=plain,
        )
        return await self._consumer(request)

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
        """Change a consumer; None keeps a value. See :meth:`add_consumer`. Raises NotFound, BadRequest, Forbidden.

        ``give_up_below`` lets retention drop the records below that offset, even if they are not archived.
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
        return await self._consumer(request)

    async def remove_consumer(self, name: str) -> Consumer:
        """Remove a consumer, and return its last state. Raises NotFound, or Forbidden without the role admin."""
        return await self._consumer(pb.RemoveConsumerRequest(name=checked_name(name)))

    async def commit_consumer(self, name: str, position: int, *, version: str, note: str = "") -> Consumer:
        """Move a consumer forward, for programs that read without :meth:`consume`. Returns its new state.

        ``version`` is that of the consumer when you read its position; ``note`` has at most 512 characters. Raises
        IdConflict if the consumer has changed since; NotFound, BadRequest, Forbidden.
        """
        position = checked_number("position", position)
        return await self._consumer(
            pb.CommitConsumerRequest(name=checked_name(name), position=position, version=version, note=note)
        )

    async def _consumer(self, request: Request) -> Consumer:
        return (await consumers.ask(self._nodes, request))[0]

    # --- prove ------------------------------------------------------------------------------------------------------

    async def receipt(
        self,
        id: str | None = None,
        *,
        offset: int | None = None,
        cosigners: int | None = None,
        all_voters: bool = False,
        bare: bool = False,
        policy: str | bytes | None = None,
    ) -> Receipt:
        """Return a record and the proof that it is in the log, which :func:`verify_receipt` checks offline.

        Waits until the record is committed. Needs the role reader, or writer for this client's own records.

        **Parameters:**

        * **id**, **offset** - The record; give one of them. After a post, use the id. It must be exact, as for
          :meth:`get`.
        * **cosigners** - How many nodes must cosign. Default: as many as ``policy`` requires, else a majority.
        * **all_voters** - Also wait for the other voters, for up to 2 s. Use it for a receipt that you store.
        * **bare** - Leave out the salt. The receipt then proves neither payload nor headers.
        * **policy** - Verify the signatures with this policy. Without it, the node that answers is trusted.

        Raises NotFound; Forbidden; Unavailable without a master or enough cosigners; VerificationError.
        """
        if (id is None) == (offset is None):
            raise BadRequest("give either id or offset")
        trusted = None if policy is None else parse_policy(policy)
        request = pb.ReceiptRequest(
            id=None if id is None else _checked_key(id),
            offset=checked_number("offset", offset),
            cosigners=proofs.checked_cosigners(cosigners, trusted),
            all_voters=all_voters,
        )
        return await proofs.receipt(self._nodes, request, trusted, bare=bare)

    async def checkpoint(
        self,
        *,
        policy: str | bytes | None = None,
        since: str | bytes | None = None,
        cosigners: int | None = None,
        all_voters: bool = False,
    ) -> Checkpoint:
        """Return a checkpoint that covers all committed records. Keep its ``note`` outside the cluster.

        **Parameters:**

        * **policy** - Verify the signatures with this policy.
        * **since** - The note of an earlier checkpoint. Verify that the log still begins with those records.
        * **cosigners**, **all_voters** - As for :meth:`receipt`.

        Raises VerificationError, with the check "consistency" if the log was rewritten. Raises Unavailable, with a
        policy also if the cosignatures are older than ten minutes.
        """
        trusted = None if policy is None else parse_policy(policy)
        earlier = None if since is None else parse_checkpoint(since)
        wanted = proofs.checked_cosigners(cosigners, trusted)
        return await proofs.checkpoint(
            self._nodes, cosigners=wanted, policy=trusted, since=earlier, all_voters=all_voters
        )

    async def policy(self, *, cosigners: int | None = None) -> str:
        """Return the current public keys, as a policy that requires so many cosignatures; by default a majority."""
        return await proofs.policy(self._nodes, proofs.checked_cosigners(cosigners))

    # --- operate ----------------------------------------------------------------------------------------------------

    async def status(self, address: str | None = None) -> Status:
        """Return the status of the node at ``address``, or of the first node that answers."""
        if not address:
            return status_of(await self._nodes.query(STATUS, b""))
        connection = self._connections.to(checked_address(address))
        return status_of(await connection.unary(STATUS, b"", timeout_s=self._settings.timeout_s))

    async def promote(
        self, address: str, *, accept_data_loss: bool = False, timeout_s: float | None = None
    ) -> NewMaster:
        """Make the node at ``address`` the master of a cluster without one. Returns once it accepts posts.

        The node needs the promises of a quorum of voters (docs/understand/semantics.md). If promote is already running
        on the node, this call waits for its result.

        **Parameters:**

        * **accept_data_loss** - Ignore the quorums of voters that only the log names. All voters in the node's
          config must answer. Records that only other nodes have are lost.

        Raises Unavailable if the node stays a worker or does not accept posts in time (it may still succeed);
        BadRequest if it is not a voter; Forbidden without the role admin.
        """
        return await control.promote(
            self._connections, checked_address(address), self._timeout(timeout_s), accept_data_loss=accept_data_loss
        )

    async def switchover(
        self, to: str = "", *, address: str | None = None, timeout_s: float | None = None
    ) -> NewMaster:
        """Replace the master by another node without data loss. Returns once the new master accepts posts.

        Posts wait during the switchover.

        **Parameters:**

        * **to** - The name of the new master. Default: the master chooses a worker, by priority and records.
        * **address** - The address of the current master. Default: the client finds it.

        Raises Unavailable if there is no master or the old master continues; BadRequest if ``to`` is not a worker with
        a vote; Forbidden without the role admin.
        """
        timeout_s = self._timeout(timeout_s)
        address = checked_address(address) if address else (await self.status()).master_address
        if not address:
            raise Unavailable("there is no master to replace; use promote")
        return await control.switchover(self._connections, address, to, timeout_s, ask_status=self.status)

    def _timeout(self, timeout_s: float | None) -> float:
        return self._settings.timeout_s if timeout_s is None else checked_timeout(timeout_s)


def _checked_key(key: str) -> str:
    """Return an id to look up, which can be any text: a source's own ids are not restricted. Raises BadRequest."""
    if not isinstance(key, str) or not key:
        raise BadRequest(f"id is {key!r}; give a str that is not empty")
    return Filter.of(id=key).id


async def _flatten(batches: RecordBatches) -> AsyncGenerator[Record, None]:
    async with aclosing(batches):
        async for records in batches:
            for record in records:
                yield record
