"""Posting and reading with end-to-end encryption.

Encrypting the same message twice produces different ciphertexts. If an application reposts a message after a restart or
with a new key, the log can therefore report a spurious conflict. The client resolves it by reading the stored record
and comparing the plaintexts.

Whole frames and large payloads take milliseconds to encrypt or decrypt, so that work runs in a thread.

In this module, ``key`` is always a :class:`LaneKey`, not an encryption key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from itertools import chain
from typing import NamedTuple

from replicad.client.encryption import Encryption, Sealed, ciphertext_bytes
from replicad.client.ids import PROCESS_IDS
from replicad.client.nodes import Nodes
from replicad.client.post.frames import LaneKey
from replicad.client.post.messages import Content, split
from replicad.client.post.poster import Poster
from replicad.client.read.reading import record_at
from replicad.client.retry import MIN_WAIT_S, copy_error
from replicad.client.types import Posted, PostResult, RecordBatches
from replicad.errors import Applied, IdConflict, ReplicadError, ServiceError, TooLarge, Unavailable
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.log.record import encode_headers

LARGE_BYTES = 256 << 10  # larger payloads are encrypted in a thread
MAX_COMPARISONS = 16  # maximum concurrent conflict checks per frame

#: Posts one message, given its lane key, ID, payload and encoded headers.
Send = Callable[[LaneKey, str, bytes, bytes], Awaitable[Posted]]


class Plaintext(NamedTuple):
    """An unencrypted message with canonically encoded ``headers``."""

    id: str
    payload: bytes
    headers: bytes


class EncryptedPosts:
    """Encrypts messages and posts them. All retries of a post send the same ciphertext."""

    def __init__(self, encryption: Encryption, poster: Poster, nodes: Nodes) -> None:
        self._encryption = encryption
        self._poster = poster
        self._nodes = nodes
        self._order_lock = asyncio.Lock()  # keeps a small frame from overtaking a large one during encryption

    async def add(self, send: Send, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> Posted:
        """Encrypt one message and post it with ``send``. An ID is generated if ``message_id`` is empty.

        See :meth:`AsyncClient.post` for the possible errors.
        """
        message = Plaintext(message_id or PROCESS_IDS.one(), payload, headers)
        if len(message.payload) > LARGE_BYTES:
            return await self._post(send, key, message, await asyncio.to_thread(self._seal, message))
        return await self._post(send, key, message, self._seal(message))

    def submit(self, key: LaneKey, content: Content) -> asyncio.Future[list[PostResult]]:
        """Post a frame and return a future for its results."""
        return asyncio.create_task(self._post_all(key, content))

    async def _post_all(self, key: LaneKey, content: Content) -> list[PostResult]:
        """Encrypt and post a frame, splitting it if encryption makes it exceed the frame size limit."""
        headers = content.headers or [b""] * len(content.ids)
        messages = list(map(Plaintext, content.ids, content.payloads, headers))
        comparisons = asyncio.Semaphore(MAX_COMPARISONS)
        async with self._order_lock:
            try:
                sealed = await asyncio.to_thread(self._seal_all, messages)
            # A message this large is alone in its frame, so its error is the only result.
            except TooLarge as error:
                return [error]
            waiters = [self._poster.submit(key, part) for part in split(sealed)]
        results = list(chain.from_iterable(await asyncio.gather(*waiters)))

        async def reconsider(index: int, error: ServiceError) -> None:
            async with comparisons:
                deadline = asyncio.get_running_loop().time() + key.timeout_s
                try:
                    results[index] = await self._after_error(self._poster.add, key, messages[index], error, deadline)
                except ServiceError as final:
                    results[index] = final

        errors = {index: result for index, result in enumerate(results) if isinstance(result, ServiceError)}
        await asyncio.gather(*(reconsider(index, error) for index, error in errors.items()))
        return results

    async def _post(self, send: Send, key: LaneKey, message: Plaintext, sealed: Sealed) -> Posted:
        """Post one encrypted message, handling IdConflict and TooLarge because encryption itself can cause them."""
        deadline = asyncio.get_running_loop().time() + key.timeout_s
        try:
            return await send(key, message.id, sealed.payload, sealed.headers)
        except (IdConflict, TooLarge) as error:
            return await self._after_error(send, key, message, error, deadline)

    async def _after_error(
        self, send: Send, key: LaneKey, message: Plaintext, error: ServiceError, deadline: float
    ) -> Posted:
        """Handle a failed post of an encrypted message.

        If the error is an ID conflict and the stored record has the same plaintext, the post succeeds as a duplicate.
        Otherwise the error is raised.
        """
        if isinstance(error, TooLarge):
            sizes = (
                f"encryption expands the payload from {len(message.payload)}"
                f" to {ciphertext_bytes(len(message.payload))} bytes"
            )
            raise copy_error(error, f"{error.message}; {sizes}")
        if not isinstance(error, IdConflict):
            raise error
        # Repost the stored ciphertext, so that the master confirms the duplicate and enforces the write concern.
        stored = await self._same_message(error, message, deadline)
        left_s = max(MIN_WAIT_S, deadline - asyncio.get_running_loop().time())
        return await send(LaneKey(key.write_concern, left_s), message.id, stored.payload, stored.headers)

    # --- conflicts --------------------------------------------------------------------------------------------------

    async def _same_message(self, conflict: IdConflict, message: Plaintext, deadline: float) -> Sealed:
        """Return the stored ciphertext if the conflicting record decrypts to ``message``. Otherwise raise IdConflict.

        If the record cannot be read or decrypted, it may still match, so the error's ``applied`` attribute is set to
        ``UNKNOWN``.
        """
        try:
            async with asyncio.timeout_at(deadline):
                record = await record_at(self._nodes, conflict.offset)
        except (ReplicadError, TimeoutError) as exc:
            raise _unknown_conflict(conflict, f"the record can't be read: {str(exc) or 'timed out'}") from exc
        if record is None or record.id != message.id:
            raise _unknown_conflict(conflict, "the responding node does not have the record")
        if record.erased:  # reporting the conflict could make the caller store the content under a new ID
            raise Unavailable(f"the record with ID {message.id!r} is being erased; try again", id=message.id)
        if not record.encrypted:
            raise conflict
        opened = self._encryption.open(record)
        if not opened.decrypted:
            raise _unknown_conflict(conflict, "the client has no key that decrypts the record")
        if opened.payload != message.payload or encode_headers(opened.headers) != message.headers:
            raise conflict
        return Sealed(record.payload, encode_headers(record.headers))

    # --- encryption ---------------------------------------------------------------------------------------------------

    def _seal(self, message: Plaintext) -> Sealed:
        """Encrypt a message. Raises TooLarge if the ciphertext would exceed the hard payload limit."""
        size = len(message.payload)
        sealed_bytes = ciphertext_bytes(len(message.payload))
        if sealed_bytes > MAX_PAYLOAD_BYTES:
            raise TooLarge(
                f"payload of {size} bytes grows to {sealed_bytes} bytes when encrypted, "
                f"which exceeds the hard limit of {MAX_PAYLOAD_BYTES} bytes",
                id=message.id,
            )
        return self._encryption.seal(*message)

    def _seal_all(self, messages: list[Plaintext]) -> Content:
        sealed = list(map(self._seal, messages))
        payloads = [message.payload for message in sealed]
        headers = [message.headers for message in sealed]
        size_bytes = sum(map(len, payloads)) + sum(map(len, headers))
        return Content([message.id for message in messages], payloads, headers, size_bytes)


async def decrypt_batches(batches: RecordBatches, encryption: Encryption) -> RecordBatches:
    """Yield the records, decrypting those for which a key is available."""
    async with aclosing(batches):
        async for records in batches:
            if any(record.encrypted for record in records):
                yield await asyncio.to_thread(lambda batch: list(map(encryption.open, batch)), records)
            else:
                yield records


def _unknown_conflict(conflict: IdConflict, reason: str) -> ServiceError:
    """Return a copy of ``conflict`` with an unknown outcome, because the stored record may be the same message."""
    error = copy_error(
        conflict,
        f"{conflict.message} (the stored record may be an encrypted copy of this message, but they can't be compared:"
        f" {reason})",
    )
    error.applied = Applied.UNKNOWN
    return error
