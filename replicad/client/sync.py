"""The blocking client, which runs an :class:`AsyncClient` on an event loop in a background thread.

Most :class:`Client` methods are generated from :class:`AsyncClient` by the wrappers below, to avoid duplicating
signatures and documentation. Threads do not survive a fork, so every call checks which process it is running in.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import wraps
from pathlib import Path
from typing import Concatenate, Generic, ParamSpec, Self, TypeVar

from replicad.client import os_fork
from replicad.client.aio import AsyncClient
from replicad.client.consumers import AsyncSubscription
from replicad.client.encryption import Encryption
from replicad.client.loop_thread import Call, LoopThread
from replicad.client.nodes import Nodes
from replicad.client.post.bulk import Submit, UnreadWarning, check_results, submit_ahead
from replicad.client.post.messages import BulkMessage, Part, reject_single_message
from replicad.client.types import NewMessage, PostResult, Record, RecordBatches, StreamChoice
from replicad.errors import Unavailable

P = ParamSpec("P")
T = TypeVar("T")

ResultLists = Iterator[list[PostResult]]  # defined here because the `list` method shadows the builtin inside the class


def _blocking(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[object, object, T]],
) -> Callable[Concatenate[Client, P], T]:
    """Wrap an async method in a blocking one."""

    @wraps(method)
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._start(method(self._client, *args, **kwargs)).result()

    return call


def _each_item(
    method: Callable[Concatenate[AsyncClient, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate[Client, P], Iterator[T]]:
    """Turn a method that returns an async generator into one that returns an iterator."""

    @wraps(method)
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        batches = method(self._client, *args, **kwargs)
        # Capture the PID now: the generator body does not run until the first iteration, which may follow a fork.
        return self._read(os_fork.never_free(_Prefetcher(batches)), os.getpid())

    return call


def _each_record(
    method: Callable[Concatenate[AsyncClient, P], object], batches: Callable[..., RecordBatches]
) -> Callable[Concatenate[Client, P], Iterator[Record]]:
    """Return a blocking version of ``method`` that yields individual records.

    It fetches whole lists through ``batches``, because switching threads for each record would be slow.
    """

    @wraps(method)
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[Record]:
        return _flatten(_each_item(batches)(self, *args, **kwargs))

    return call


def _subscribing(
    method: Callable[Concatenate[AsyncClient, P], AsyncSubscription],
) -> Callable[Concatenate[Client, P], Subscription]:
    """Turn a method that returns an :class:`AsyncSubscription` into one that returns a :class:`Subscription`."""

    @wraps(method)
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Subscription:
        return Subscription(self, os_fork.never_free(method(self._client, *args, **kwargs)))

    return call


class Client:
    """A blocking client for a replicad cluster.

    It has the same methods, arguments and errors as :class:`AsyncClient`; omit ``await`` and ``async`` from the
    examples. Callbacks such as ``waits`` run in the client's background thread and must not call the client.

    The client is thread-safe, so share one across the program. A forked child process can keep using it and opens its
    own connections. Iterators, however, belong to the process that created them and raise RuntimeError in a child.

    Example:
        >>> with Client(timeout_s=30) as client:  # uses REPLICAD_ADDRESS and AUTH_TOKEN
        ...     posted = client.post("hello")
        ...     print(client.get(posted.id).text)
        hello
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
        self._client = AsyncClient(
            addresses,
            token=token,
            stream=stream,
            timeout_s=timeout_s,
            write_concern=write_concern,
            ca=ca,
            certificate=certificate,
            key=key,
            encryption=encryption,
        )
        self._thread = LoopThread(self._client.close, is_closed=False)
        self._pid = os.getpid()
        os_fork.reset_in_child(self, Client._reset)

    def _reset(self) -> None:
        """Replace the loop thread in a forked child, where the parent's thread no longer exists."""
        self._thread = LoopThread(self._client.close, is_closed=self._thread.is_closed)
        self._pid = os.getpid()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections and stop the background thread. Pending posts fail."""
        if os.getpid() == self._pid and not sys.is_finalizing():  # otherwise the thread is not running
            self._thread.close()

    # --- post -------------------------------------------------------------------------------------------------------

    post = _blocking(AsyncClient.post)
    repost = _blocking(AsyncClient.repost)
    delay_reason = _blocking(AsyncClient.delay_reason)

    def post_many(
        self,
        messages: Iterable[BulkMessage],
        *,
        stream: StreamChoice = None,
        write_concern: str | int | None = None,
        timeout_s: float | None = None,
    ) -> ResultLists:
        """Post messages in bulk. You must **check each result**.

        Messages are posted as you iterate over the results. Discarding the iterator unread posts nothing and emits a
        RuntimeWarning. Offsets can be out of order if messages had to be resent. An error specific to one message
        (BadRequest, TooLarge, IdConflict, or Forbidden for its stream) does not stop later messages from being posted.

        Args:
            messages: Payloads, or :class:`NewMessage` objects to set an ID or headers. The client reads ahead of the
                results by only a few frames of up to 4,096 messages each. The iterable is consumed in your thread, so
                if it blocks, messages already read from it may be delayed too.
            stream: See :meth:`post`.
            write_concern: A number of nodes, "majority" or "all". Default: the client's write concern.
            timeout_s: The timeout in seconds for each frame, not for the whole call. Default: the client's timeout.

        Yields:
            Lists of results, with one result per message, in input order. Each result is either :class:`Posted` or the
            error that :meth:`post` would raise.

        Raises:
            ServiceError: The list just yielded contains an error that is not specific to one message. Later messages
                may be in the log.

        Example:
            >>> with Client() as client:
            ...     for results in client.post_many(["one", "two"]):
            ...         print([isinstance(result, Posted) for result in results])
            [True, True]
        """
        reject_single_message(messages)
        return self._post_many(messages, self._client._submitter(stream, write_concern, timeout_s), UnreadWarning())

    def _post_many(self, messages: Iterable[BulkMessage], submit: Submit, unread: UnreadWarning) -> ResultLists:
        """Yield the results. This is a separate generator so that ``post_many`` validates its arguments eagerly."""
        unread.dismiss()
        pid = os.getpid()
        with closing(submit_ahead(messages, lambda part: self._start(_post_part(submit, part)))) as waiters:
            for waiter in waiters:
                results = waiter.result()
                yield results
                _check_process(pid)
                check_results(results)

    # --- read -------------------------------------------------------------------------------------------------------

    get = _blocking(AsyncClient.get)
    list = _each_record(AsyncClient.list, AsyncClient.list_batches)
    list_batches = _each_item(AsyncClient.list_batches)
    page = _blocking(AsyncClient.page)
    tail = _each_record(AsyncClient.tail, AsyncClient.tail_batches)
    tail_batches = _each_item(AsyncClient.tail_batches)  # calls ``waits`` in the client's thread
    count = _blocking(AsyncClient.count)
    fields = _blocking(AsyncClient.fields)

    # --- consume ----------------------------------------------------------------------------------------------------

    consume = _subscribing(AsyncClient.consume)
    list_consumers = _blocking(AsyncClient.list_consumers)
    consumer = _blocking(AsyncClient.consumer)
    add_consumer = _blocking(AsyncClient.add_consumer)
    reset_consumer = _blocking(AsyncClient.reset_consumer)
    remove_consumer = _blocking(AsyncClient.remove_consumer)
    commit_consumer = _blocking(AsyncClient.commit_consumer)

    # --- alerts -----------------------------------------------------------------------------------------------------

    alerts = _blocking(AsyncClient.alerts)
    acknowledge = _blocking(AsyncClient.acknowledge)

    # --- prove ------------------------------------------------------------------------------------------------------

    receipt = _blocking(AsyncClient.receipt)
    evidence = _each_item(AsyncClient.evidence)
    checkpoint = _blocking(AsyncClient.checkpoint)
    policy = _blocking(AsyncClient.policy)

    # --- operate ----------------------------------------------------------------------------------------------------

    outcome = _blocking(AsyncClient.outcome)
    principal = _blocking(AsyncClient.principal)
    status = _blocking(AsyncClient.status)
    promote = _blocking(AsyncClient.promote)
    switchover = _blocking(AsyncClient.switchover)

    # --- the thread -------------------------------------------------------------------------------------------------

    def _start(self, coroutine: Coroutine[object, object, T]) -> Call[T]:
        """Start the coroutine in the client's background thread.

        Raises an error if the thread is gone, for example after a fork or during interpreter shutdown.
        """
        if os.getpid() != self._pid:  # the thread does not exist in this process
            coroutine.close()
            raise RuntimeError(
                "this client belongs to the parent process and cannot be used in the child, because the program "
                "forked without running Python's fork hooks; enable the hooks, or import replicad after the fork"
            )
        if sys.is_finalizing():  # the thread is no longer running
            coroutine.close()
            raise Unavailable("the Python interpreter is shutting down")
        return self._thread.start(coroutine)

    def _read(self, prefetcher: _Prefetcher[T], pid: int) -> Iterator[T]:
        """Yield from an async generator, prefetching the next item while the caller processes the current one."""
        try:
            _check_process(pid)
            while (records := self._start(prefetcher.next()).result()) is not None:
                yield records
                _check_process(pid)
        finally:
            with suppress(Unavailable, RuntimeError):  # the client was closed, or the process was forked
                _check_process(pid)
                # Don't wait for the result: the garbage collector may run this in the loop's thread.
                self._start(prefetcher.close())


class Subscription:
    """Yields a consumer's records in lists. Returned by :meth:`Client.consume`; use it from a single thread.

    Example:
        >>> with Client() as client, client.consume("invoicing", follow=False) as subscription:
        ...     for records in subscription:
        ...         texts = [record.text for record in records]
        ...         subscription.commit()
    """

    def __init__(self, client: Client, subscription: AsyncSubscription) -> None:
        """Internal. Use :meth:`Client.consume` instead."""
        self._client = client
        self._subscription = subscription
        self._pid = os.getpid()
        self._lock = asyncio.Lock()  # after Ctrl-C, the canceled call must finish before the next one starts

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._call(lambda: self._subscription.__aexit__(kind))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> list[Record]:
        if (records := self._call(lambda: anext(self._subscription, None))) is None:
            raise StopIteration
        return records

    def commit(self, record: Record | None = None) -> None:
        """Mark records as processed.

        The position is written at most every five seconds. If the cluster is unavailable, the write is deferred.

        Args:
            record: The last record processed. Default: the last record in the most recently returned list.

        Raises:
            IdConflict: Another instance has committed, or an admin has reset the consumer.
        """
        self._call(lambda: self._subscription.commit(record))

    def flush(self) -> None:
        """Write the committed position immediately and check that the consumer has not been modified.

        Raises:
            IdConflict: Another instance has committed, or an admin has reset the consumer.
            ServiceError: The position could not be written.
        """
        self._call(self._subscription.flush)

    def close(self) -> None:
        """Stop reading and write the committed position. Called automatically on leaving a ``with`` block.

        Raises:
            ServiceError: See :meth:`flush`.
        """
        self._call(self._subscription.close)

    def _call(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run an async subscription operation in the client's thread and wait for the result."""

        async def alone() -> T:
            async with self._lock:
                return await work()

        _check_process(self._pid)
        return self._client._start(alone()).result()


def post_within(client: Client, message: NewMessage, wait_s: float | None) -> None:
    """Post a message, waiting at most ``wait_s`` seconds, or indefinitely if ``wait_s`` is None.

    Unlike the client's own timeout, ``wait_s`` is enforced even if the client's background thread is blocked. A strict
    AuditHandler could otherwise deadlock, because its caller may hold a lock that the background thread needs.
    """
    post = client._client.post(message.payload, id=message.id, headers=message.headers)
    client._start(post).result(wait_s)


def run_with_nodes(client: Client, work: Callable[[Nodes], Coroutine[object, object, T]]) -> T:
    """Run ``work`` in the client's background thread and return its result.

    This is used for operations that the public client API does not expose.
    """
    return client._start(work(client._client._nodes)).result()


class _Prefetcher(Generic[T]):
    """Reads an async generator one step ahead."""

    def __init__(self, batches: AsyncGenerator[T, None]) -> None:
        self._batches = batches
        # None before the first item is requested and after the last one.
        self._next_fetch: asyncio.Task[T | None] | None = None

    async def next(self) -> T | None:
        """Return the next item, or None at the end."""
        records = await (self._next_fetch or self._fetch())
        self._next_fetch = None if records is None else self._fetch()
        return records

    async def close(self) -> None:
        """Close the generator, even while it is running."""
        if self._next_fetch is not None:
            self._next_fetch.cancel()
            await asyncio.gather(self._next_fetch, return_exceptions=True)
        await self._batches.aclose()

    def _fetch(self) -> asyncio.Task[T | None]:
        return asyncio.create_task(_next(self._batches))


def _check_process(pid: int) -> None:
    """Raise RuntimeError unless the current process ID is ``pid``.

    This prevents a forked child from using an iterator that depends on the parent's background thread and connections.
    """
    if os.getpid() != pid:
        raise RuntimeError(
            "this iterator belongs to the parent process and cannot be used after a fork; create a new iterator in "
            "the child process"
        )


async def _post_part(submit: Submit, part: Part) -> list[PostResult]:
    """Post a frame. This coroutine exists because ``submit`` must be called in the client's background thread."""
    return await submit(part)


async def _next(batches: AsyncGenerator[T, None]) -> T | None:
    return await anext(batches, None)


def _flatten(batches: Iterator[list[Record]]) -> Iterator[Record]:
    for records in batches:
        yield from records
