"""Connect a gRPC channel to HOST:PORT. Used by nodes, the client library and the CLI.

We resolve names with getaddrinfo and pass only IP addresses to gRPC. Its default resolver ignores nsswitch.conf, and
waits over a minute for DNS if /etc/hosts has no IPv6 address for a name. The alternative resolver must be selected
process-wide before gRPC is imported, which a library cannot do.

Connecting takes two steps:

1. :func:`resolve` looks up the host's IP addresses in a thread. Concurrent callers share the lookup.
2. :func:`first_success` starts staggered attempts to these addresses and keeps the first connection ("Happy Eyeballs",
   RFC 8305), so an unresponsive address adds little delay.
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
from replicad.net import grpc_poller
from replicad.net.tls_errors import explain
from replicad.wire import rpcs

STAGGER_S = 0.25  # delay before trying the next address in parallel (RFC 8305, section 5)
FRESH_LOOKUP_S = 0.25  # how long to wait for the resolver before using a cached result
# The resolver tries up to three nameservers and waits 5 s for each dead one; see resolv.conf(5). This allows for two
# dead nameservers plus 2 s for the third to respond.
RESOLVER_S = 12.0

_PROBE_S = 1.0  # timeout for the probe in Dial._raise_reason, which fails immediately if there is no connection

#: As in "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:1: Failed to connect to remote host: "
_GRPC_CONNECT = re.compile(
    r"failed to connect to all addresses; last error: [A-Z_]+: (?:\S+: )?"
    r"(?:Failed to connect to remote host: )?(?:connect: )?"
)
#: gRPC shuts down its own socket if the peer accepts a connection but stays silent, as a frozen process does.
_GRPC_HANDSHAKE_TIMEOUT = re.compile(r"Handshake read failed \(FD Shutdown.*")

_OPTIONS: tuple[tuple[str, int | str], ...] = (
    ("grpc.enable_http_proxy", 0),  # always connect to nodes directly
    ("grpc.max_receive_message_length", -1),  # no limit here: the sender limits its messages
    ("grpc.max_send_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # don't inherit another channel's reconnect backoff
    ("grpc.keepalive_time_ms", 10_000),  # detects dead peers
    ("grpc.keepalive_timeout_ms", 5_000),
)

_Result = TypeVar("_Result")

# Both are keyed by host. They need no size limit, because the few hosts come from the configuration and the nodes.
_lookups: dict[str, Future[list[str]]] = {}  # the latest lookup, possibly still running
_cached_addresses: dict[str, list[str]] = {}  # the result of the last successful lookup


class _WrongPortError(ConnectionError):
    """The port serves another protocol."""


class Dial:
    """A single attempt to connect to HOST:PORT.

    Attributes:
        obstacle: Why there is no connection yet, or "" once connected. It is set before each step, so that a caller
            that times out can report which step stalled.
        is_wrong_port: Whether the attempt failed because the port serves another protocol.
    """

    def __init__(
        self,
        address: str,
        *,
        name: str = "",
        credentials: grpc.ChannelCredentials | None = None,
        shows_certificate: bool = False,
        options: Sequence[tuple[str, int | str]] = (),
        on_created: Callable[[object], object] = lambda _: None,
    ) -> None:
        """Prepare the attempt. Call :meth:`connect` to run it.

        Args:
            address: HOST:PORT.
            name: The name expected in the server's certificate, or "" to use the host from ``address``.
            credentials: The TLS credentials, or None for a plaintext connection.
            shows_certificate: Whether the credentials include a client certificate. Used to diagnose failures.
            options: Additional gRPC channel options.
            on_created: Called with each gRPC channel and call. A client uses this to protect them in forked children.
        """
        self._on_created = on_created
        self._address = address
        self._credentials = credentials
        self._shows_certificate = shows_certificate
        if not name and (endpoint := split_address(address)):
            # gRPC compares IP addresses in certificates as strings, so use the canonical form.
            name = join_address(canonical_host(endpoint.host), endpoint.port)
        # gRPC sees only the IP address, so this option supplies the name to verify.
        self._options = (*_OPTIONS, *options, ("grpc.default_authority", name or address))
        self.obstacle = unresolved(address, "no response")
        self.is_wrong_port = False

    async def connect(self) -> aio.Channel:
        """Return a connected channel. Raises ConnectionError with the reason."""
        grpc_poller.hide_needless_errors()
        try:
            targets = await resolve(self._address)
            self.obstacle = f"{self._address}: no response to the connection attempt"
            channel = await self._connect_to_any(targets)
        except ConnectionError as exc:
            self.obstacle = str(exc)
            self.is_wrong_port = isinstance(exc, _WrongPortError)
            raise
        self.obstacle = ""
        return channel

    async def _connect_to_any(self, targets: Sequence[str]) -> aio.Channel:
        """Return a channel to the first IP:PORT that connects, closing any others that connect simultaneously."""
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
        self._on_created(channel)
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
        """Find out why the channel failed to connect, and raise ConnectionError with that reason.

        If the channel has connected in the meantime, return normally.
        """
        probe: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpcs.HEALTH_CHECK.path)
        call = probe(b"", timeout=_PROBE_S)  # gRPC exposes the reason only through a failed RPC
        self._on_created(call)
        try:
            await call
        except aio.AioRpcError as exc:
            if exc.code() is not grpc.StatusCode.UNAVAILABLE:
                return
            details = exc.details() or exc.code().name
            failure = explain(details, secure=self._credentials is not None, certificate=self._shows_certificate)
            if failure is not None and failure.is_wrong_port:
                # Omit gRPC's message, which would wrongly suggest a certificate problem.
                raise _WrongPortError(f"{self._address}: {failure.meaning}") from exc
            reason = plain(details) if failure is None else f"{failure.meaning} ({details})"
            raise ConnectionError(f"{self._address}: {reason}") from exc


async def try_connect(targets: Sequence[str], timeout_s: float) -> None:
    """Open and close a TCP connection to any of the IP:PORT targets. Raises OSError, including TimeoutError.

    Nodes use this to monitor each other's ports, and ``doctor`` uses it to probe them. No credentials are needed.
    """

    async def connect(target: str) -> None:
        _, writer = await asyncio.open_connection(*_split(target))
        writer.close()

    async with asyncio.timeout(timeout_s):
        await first_success([partial(connect, target) for target in targets])


def plain(details: str) -> str:
    """Simplify a gRPC error message by replacing its connection failure boilerplate with plain language."""
    details = _GRPC_HANDSHAKE_TIMEOUT.sub("the TLS handshake timed out", details)
    return _GRPC_CONNECT.sub("cannot be reached: ", details)


async def resolve(address: str, *, fresh_lookup_s: float = FRESH_LOOKUP_S) -> list[str]:
    """Resolve HOST:PORT to a list of IP:PORT targets, in the system's order of preference.

    Every call queries the resolver. If the query takes longer than ``fresh_lookup_s`` or the nameservers are down, the
    last known addresses are returned, and a late response only updates the cache. An unresponsive nameserver therefore
    causes a long delay only on the first connection to a host.

    Raises:
        ConnectionError: The name does not resolve.
    """
    host, port = _split(address)
    try:
        lookup = asyncio.wrap_future(_lookup(host))
        # The lookup may fail after we stop waiting. Retrieve its exception so that asyncio does not log it.
        lookup.add_done_callback(asyncio.Future.exception)
        await asyncio.wait([lookup], timeout=fresh_lookup_s if host in _cached_addresses else None)
        ip_addresses = _cached_addresses.get(host)
        if not ip_addresses:
            ip_addresses = await asyncio.shield(lookup)  # propagates the lookup's error
    except (OSError, RuntimeError) as exc:  # RuntimeError: thread limit reached
        reason = exc.strerror if isinstance(exc, OSError) and exc.strerror else str(exc)
        raise ConnectionError(unresolved(address, reason)) from exc
    return [join_address(ip_address, port) for ip_address in ip_addresses]


async def resolve_with_timeout(address: str) -> list[str]:
    """Like :func:`resolve`, but time out after RESOLVER_S. Raises ConnectionError.

    Use this function if the caller has no timeout of its own, because :func:`resolve` waits indefinitely for a host's
    first lookup. RESOLVER_S leaves the resolver enough time to give up on two unresponsive nameservers.
    """
    try:
        return await asyncio.wait_for(resolve(address), RESOLVER_S)
    except TimeoutError:
        raise ConnectionError(unresolved(address, "no response")) from None


def _lookup(host: str) -> Future[list[str]]:
    """Return the lookup in progress for the host, starting one if necessary."""
    lookup = _lookups.get(host)
    if lookup is None or lookup.done():
        lookup = Future()
        lookup.set_running_or_notify_cancel()  # prevent cancellation, since callers share it
        # Use a dedicated daemon thread, so that a dead nameserver neither delays program exit nor ties up the event
        # loop's executor.
        Thread(target=_query_resolver, args=(host, lookup), name="resolve", daemon=True).start()
        _lookups[host] = lookup
    return lookup


def _query_resolver(host: str, lookup: Future[list[str]]) -> None:
    """Query the blocking system resolver, cache the result and then complete ``lookup``."""
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    ip_addresses: list[str] = []
    try:
        entries = socket.getaddrinfo(host.encode(), 0, type=socket.SOCK_STREAM)  # bytes skip the IDNA encoding
        for *_, socket_address in entries:
            ip_address, _ = socket.getnameinfo(socket_address, numeric)  # keeps the scope of a link-local address
            if ip_address not in ip_addresses:
                ip_addresses.append(ip_address)
    except Exception as exc:  # callers must not wait forever, whatever the error
        are_nameservers_down = getattr(exc, "errno", None) == socket.EAI_AGAIN
        if not are_nameservers_down:
            _cached_addresses.pop(host, None)  # the name may no longer exist
        lookup.set_exception(exc)
    else:
        _cached_addresses[host] = ip_addresses
        lookup.set_result(ip_addresses)


def clear_lookups() -> None:
    """Discard all lookups and cached results. Called in a forked child, where the lookup threads no longer exist."""
    _lookups.clear()
    _cached_addresses.clear()


os.register_at_fork(after_in_child=clear_lookups)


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
    """Return the result of the first attempt to succeed, and cancel the others.

    Each attempt starts once the previous one has failed or has run for STAGGER_S. If all fail, the first attempt's
    exception is raised.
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
