"""Connect a gRPC channel to HOST:PORT, for nodes, the client library and the commands.

Names are resolved by getaddrinfo, and gRPC gets IP addresses only. gRPC's own resolver ignores nsswitch.conf, and waits
more than a minute for DNS if /etc/hosts has no IPv6 address for a name. Its other resolver can only be chosen for a
whole process before gRPC is imported, which a library cannot do.

A connection takes two steps:

1. :func:`resolve` finds the host's IP addresses. The lookup runs in a thread, and concurrent callers share it.
2. :func:`first_success` tries these addresses with a short delay between them, and keeps the first connection ("Happy
   Eyeballs", RFC 8305). So an address that does not answer costs little time.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future
from functools import partial
from threading import Thread
from typing import Any, TypeVar

import grpc
from grpc import aio

from replicad.address import canonical_host, join_address, split_address
from replicad.net.os_fork import never_free
from replicad.net.tls_errors import explain
from replicad.wire import rpcs

STAGGER_S = 0.25  # after this time the next address is tried as well (RFC 8305, section 5)
FRESH_ANSWER_S = 0.25  # the longest wait for the resolver if it has answered before
# The resolver asks at most three nameservers, and waits 5 s for each dead one: resolv.conf(5). This is enough for two
# dead ones, and leaves 2 s for the answer of the third.
RESOLVER_S = 12.0

_PROBE_S = 1.0  # timeout of the call in Dial._raise_reason; without a connection, that call fails at once

#: As in "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:1: Failed to connect to remote host: "
_GRPC_CONNECT = re.compile(
    r"failed to connect to all addresses; last error: [A-Z_]+: (?:\S+: )?"
    r"(?:Failed to connect to remote host: )?(?:connect: )?"
)
#: gRPC shuts down its own socket if the peer accepts a connection but stays silent, as a frozen process does.
_GRPC_HANDSHAKE_TIMEOUT = re.compile(r"Handshake read failed \(FD Shutdown.*")

_OPTIONS: tuple[tuple[str, int | str], ...] = (
    ("grpc.enable_http_proxy", 0),  # nodes are always dialled directly
    ("grpc.max_receive_message_length", -1),  # no limit here: the sender limits its messages
    ("grpc.max_send_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # a new channel dials at once, with no backoff from another one
    ("grpc.keepalive_time_ms", 10_000),  # detects a peer that vanished
    ("grpc.keepalive_timeout_ms", 5_000),
)

_Result = TypeVar("_Result")

# Both are by host. They need no limit: hosts come from the configuration and from the nodes, so there are few.
_lookups: dict[str, Future[list[str]]] = {}  # the latest lookup, which may still run
_answers: dict[str, list[str]] = {}  # the IP addresses from the latest lookup that succeeded


class _WrongPortError(ConnectionError):
    """The port serves another protocol."""


class Dial:
    """One attempt to connect to HOST:PORT.

    Attributes:
        obstacle: Why there is no connection yet; "" once there is one. It is set before each step, so that a caller
            who stops waiting can report which step got no answer.
        is_wrong_port: Whether the attempt has failed because the port serves another protocol.
    """

    def __init__(
        self,
        address: str,
        *,
        name: str = "",
        credentials: grpc.ChannelCredentials | None = None,
        shows_certificate: bool = False,
        options: Sequence[tuple[str, int | str]] = (),
    ) -> None:
        """Prepare the attempt; :meth:`connect` makes it.

        Args:
            address: HOST:PORT.
            name: The name that the server's certificate must have; "" for the host of the address.
            credentials: None for a connection without TLS.
            shows_certificate: Whether the credentials include a client certificate. This helps to explain a failure.
            options: Further options of the gRPC channel.
        """
        self._address = address
        self._credentials = credentials
        self._shows_certificate = shows_certificate
        if not name and (endpoint := split_address(address)):
            # gRPC compares IP addresses in certificates as text, so their spelling matters.
            name = join_address(canonical_host(endpoint.host), endpoint.port)
        # gRPC connects to an IP address, and learns from this option which name to expect.
        self._options = (*_OPTIONS, *options, ("grpc.default_authority", name or address))
        self.obstacle = unresolved(address, "no answer")
        self.is_wrong_port = False

    async def connect(self) -> aio.Channel:
        """Return a connected channel. Raises ConnectionError with the reason."""
        try:
            targets = await resolve(self._address)
            self.obstacle = f"{self._address}: no answer to a connection attempt"
            channel = await self._connect_to_any(targets)
        except ConnectionError as exc:
            self.obstacle = str(exc)
            self.is_wrong_port = isinstance(exc, _WrongPortError)
            raise
        self.obstacle = ""
        return channel

    async def _connect_to_any(self, targets: Sequence[str]) -> aio.Channel:
        """Return the channel of the IP:PORT that connects first. Close any other that connects at the same moment."""
        unused: list[aio.Channel] = []

        async def attempt(target: str) -> aio.Channel:
            channel = await self._connect(target)
            unused.append(channel)
            return channel

        try:
            winner = await first_success([partial(attempt, target) for target in targets])
            unused.remove(winner)
            return winner
        finally:
            for channel in unused:
                await channel.close()

    async def _connect(self, target: str) -> aio.Channel:
        """Return a channel that is connected to one IP:PORT. Raises ConnectionError."""
        if self._credentials is None:
            channel = aio.insecure_channel(target, options=self._options)
        else:
            channel = aio.secure_channel(target, self._credentials, options=self._options)
        # This only affects a forked child, which shares the channel's socket. This process frees it as usual.
        never_free(channel)
        try:
            while (state := channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
                if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                    await self._raise_reason(channel)
                else:
                    await channel.wait_for_state_change(state)
        except BaseException:
            await channel.close()
            raise
        return channel

    async def _raise_reason(self, channel: aio.Channel) -> None:
        """Raise ConnectionError with the reason why the channel has no connection; return if it has one by now."""
        probe: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpcs.HEALTH_CHECK.path)
        try:
            await never_free(probe(b"", timeout=_PROBE_S))  # gRPC gives the reason only to a call
        except aio.AioRpcError as exc:
            if exc.code() is not grpc.StatusCode.UNAVAILABLE:
                return
            details = exc.details() or exc.code().name
            failure = explain(details, secure=self._credentials is not None, certificate=self._shows_certificate)
            if failure is not None and failure.is_wrong_port:
                # gRPC's own text is left out, because it would point the user at the certificates.
                raise _WrongPortError(f"{self._address}: {failure.meaning}") from exc
            reason = plain(details) if failure is None else f"{failure.meaning} ({details})"
            raise ConnectionError(f"{self._address}: {reason}") from exc


async def try_connect(targets: Sequence[str], timeout_s: float) -> None:
    """Open a TCP connection to one of these IP:PORT, and close it. Raises OSError, which includes TimeoutError.

    Nodes use it to watch each other's ports, and ``doctor`` to probe them. It needs no credentials.
    """

    async def connect(target: str) -> None:
        _, writer = await asyncio.open_connection(*_split(target))
        writer.close()

    async with asyncio.timeout(timeout_s):
        await first_success([partial(connect, target) for target in targets])


def plain(details: str) -> str:
    """Return gRPC's text of a failed call, with plain words in place of its long prefix for a failed connection."""
    details = _GRPC_HANDSHAKE_TIMEOUT.sub("the TLS handshake timed out", details)
    return _GRPC_CONNECT.sub("cannot be reached: ", details)


async def resolve(address: str, *, fresh_answer_s: float = FRESH_ANSWER_S) -> list[str]:
    """Return IP:PORT for each IP address of HOST:PORT, in the system's order of preference.

    Each call asks the resolver. If that takes more than ``fresh_answer_s``, or its nameservers are down, the call
    returns the previous answer, and a later call gets the new one. So a dead nameserver delays only the first
    connection to a host.

    Raises:
        ConnectionError: The name does not resolve.
    """
    host, port = _split(address)
    try:
        lookup = asyncio.wrap_future(_lookup(host))
        # We may stop waiting before the lookup fails. Unless its error is fetched, asyncio would log it.
        lookup.add_done_callback(asyncio.Future.exception)
        await asyncio.wait([lookup], timeout=fresh_answer_s if host in _answers else None)
        ip_addresses = _answers.get(host)
        if not ip_addresses:
            ip_addresses = await asyncio.shield(lookup)  # raises the error of the lookup
    except (OSError, RuntimeError) as exc:  # RuntimeError: the system allows no more threads
        reason = exc.strerror if isinstance(exc, OSError) and exc.strerror else str(exc)
        raise ConnectionError(unresolved(address, reason)) from exc
    return [join_address(ip_address, port) for ip_address in ip_addresses]


async def resolve_patiently(address: str) -> list[str]:
    """Return the result of :func:`resolve`, if it comes within RESOLVER_S. Raises ConnectionError.

    That is patient enough to outlast two dead nameservers. It is for callers without a timeout for this step, because
    :func:`resolve` itself waits for a host's first answer without a limit.
    """
    try:
        return await asyncio.wait_for(resolve(address), RESOLVER_S)
    except TimeoutError:
        raise ConnectionError(unresolved(address, "no answer")) from None


def _lookup(host: str) -> Future[list[str]]:
    """Return the lookup of the host that is running, or start one."""
    lookup = _lookups.get(host)
    if lookup is None or lookup.done():
        lookup = Future()
        lookup.set_running_or_notify_cancel()  # callers share it, so none may cancel it
        # In its own thread: with a dead nameserver it takes long, and must block neither the end of the program nor the
        # event loop's threads.
        Thread(target=_ask_resolver, args=(host, lookup), name="resolve", daemon=True).start()
        _lookups[host] = lookup
    return lookup


def _ask_resolver(host: str, lookup: Future[list[str]]) -> None:
    """Ask the system's resolver, which blocks. Store the answer in ``_answers``, and then complete ``lookup``."""
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    ip_addresses: list[str] = []
    try:
        entries = socket.getaddrinfo(host.encode(), 0, type=socket.SOCK_STREAM)  # bytes skip the IDNA encoding
        for *_, socket_address in entries:
            ip_address, _ = socket.getnameinfo(socket_address, numeric)  # keeps the scope of a link-local address
            if ip_address not in ip_addresses:
                ip_addresses.append(ip_address)
    except Exception as exc:  # whatever has failed, the callers must not wait forever
        are_nameservers_down = getattr(exc, "errno", None) == socket.EAI_AGAIN
        if not are_nameservers_down:
            _answers.pop(host, None)  # the name may no longer exist
        lookup.set_exception(exc)
    else:
        _answers[host] = ip_addresses
        lookup.set_result(ip_addresses)


def forget_answers() -> None:
    """Forget all lookups and their answers. A forked child does not have the threads of the lookups."""
    _lookups.clear()
    _answers.clear()


os.register_at_fork(after_in_child=forget_answers)


def _split(address: str) -> tuple[str, int]:
    split = split_address(address)
    if split is None:
        raise ValueError(f"{address!r} is not HOST:PORT")
    return split


def unresolved(address: str, reason: str) -> str:
    """Return the error message for a HOST:PORT whose name does not resolve."""
    host, _ = _split(address)
    return f"cannot resolve {host}: {reason}; check the name, /etc/hosts and the nameservers in /etc/resolv.conf"


async def first_success(attempts: Sequence[Callable[[], Coroutine[Any, Any, _Result]]]) -> _Result:
    """Return the result of the attempt that succeeds first, and cancel the others.

    Each attempt begins when the one before it has failed or has taken STAGGER_S. Raises the first one's exception if
    all fail.
    """
    tasks: list[asyncio.Task[_Result]] = []
    not_started = list(attempts)
    try:
        while not_started or not all(task.done() for task in tasks):
            if not_started:
                attempt = not_started.pop(0)
                tasks.append(asyncio.create_task(attempt()))
            running = [task for task in tasks if not task.done()]
            timeout_s = STAGGER_S if not_started else None
            ended, _ = await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            succeeded = [task for task in ended if task.exception() is None]
            if succeeded:
                return succeeded[0].result()
        return tasks[0].result()  # all have failed, so this raises
    finally:
        for task in tasks:
            task.cancel()
