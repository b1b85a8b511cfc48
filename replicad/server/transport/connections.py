"""Track what each connection costs the node, so that sockets.py can close the abusive ones.

**Floods.** Even a rejected RPC costs CPU time, and no principal's time slice can be charged for it. Each
RPC that is rejected, unauthenticated or canceled at once is a *strike* against its connection and its address. An
address's strikes drain as in a leaky bucket. If the bucket overflows, the address is put on *probation*: its
connections with many strikes are closed, and its new connections are admitted gradually while the bucket has room. Its
other connections are not affected, because many clients may share an address.

**Memory.** gRPC does not report how much of an unfinished request it has buffered. We estimate this as the bytes that
the kernel has received on the socket, minus the requests that handlers have finished with. A complete post of ordinary
size is waiting for the node, not for its sender, so it counts only once the node is short of memory. The same goes for
one frame per connection that keeps arriving over a slow link.

A connection that has carried several principals belongs to a gateway or proxy, so it is *shared* and gets no strikes.
The subjects of one issuer count as one principal here, because they are easy to obtain.

This module performs no I/O. See docs/internals/adr/0073.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from replicad.limits.callers import entry_of
from replicad.security.guard import TRUSTED, host_of, ip_of

ADDRESS_STRIKES = 500  # the bucket size
#: Per connection. nginx opens a connection for each RPC, so probation would hold up all of its clients.
FREE_STRIKES = 2
CONNECTION_STRIKES = 200  # well above the number of RPCs that can be between accept.py and the gate
STRIKES_PER_S = 100  # the drain rate, shared by all addresses; far below what even a slow node can reject
#: The drain rate during probation. It is higher because honest connections may be queued behind flooding ones.
PROBATION_STRIKES_PER_S = 500
MAX_STRIKES = ADDRESS_STRIKES + 5 * PROBATION_STRIKES_PER_S  # an address recovers within seconds after a flood
ABANDONED_STRIKES = 0.25  # an honest client may cancel all of its 1024 RPCs at once
DROPPED_STRIKES = 0.2  # for an RPC that is still queued when its connection is closed, which is cheap to drop
PROBATION_S = 30.0
FORGET_S = 5.0  # RPCs can still be queued after their connection has closed

#: What a client may send on an RPC before its handler reads. gRPC's default starts at 4 MiB and grows.
WINDOW_BYTES = 128 << 10
FRAME_BYTES = 1 << 20  # how far gRPC extends the window for a read, and therefore the size of our clients' frames
PROGRESS_BYTES_PER_S = 8 << 10  # a slow link, but more than pings and window updates
STALLED_S = 3.0

# Generous allowances for bytes that are not part of any request, which would otherwise accumulate in the estimate.
CALL_OVERHEAD_BYTES = 2048  # headers, except for a signed token
MESSAGE_OVERHEAD_BYTES = 256  # framing and window updates, for a message in either direction
OVERHEAD_RATIO = 0.02  # TLS records and HTTP/2 frames within a large message
IDLE_BYTES_PER_S = 64  # pings
HALF_LIFE_S = 5.0  # of bytes that no open RPC can hold; they were discarded, or belong to RPCs that are still queued


class Endpoint(NamedTuple):
    """The caller's end of a connection."""

    ip: str
    port: str


@lru_cache(maxsize=2 * TRUSTED)
def endpoint_of(peer: str) -> Endpoint:
    """Normalize a gRPC peer name for comparison, because gRPC versions format IPv6 addresses differently."""
    _, _, port = peer.rpartition(":")
    return Endpoint(ip_of(peer), port)


@dataclass(slots=True, eq=False)
class Address:
    """The strikes against an IPv4 address or an IPv6 /64 network."""

    host: str
    strikes: float = 0.0
    probation_s: float = 0.0  # remaining
    admissions: int = 0  # how many new connections it may open per step while on probation

    @property
    def is_flooding(self) -> bool:
        return self.strikes > ADDRESS_STRIKES

    def penalize(self) -> None:
        """Put the address on probation for a different kind of abuse, and pause its new connections for a second."""
        self.strikes = max(self.strikes, ADDRESS_STRIKES + PROBATION_STRIKES_PER_S)
        self.probation_s = PROBATION_S
        self.admissions = 0


@dataclass(slots=True, eq=False)
class Connection:
    """The RPCs, strikes and buffered bytes of one connection."""

    address: Address
    principal: str = ""  # of the latest authenticated RPC
    is_shared: bool = False
    has_subjects: bool = False  # it has carried several subjects of one issuer
    is_from_node: bool = False  # it carries replication, and is never closed
    is_closed: bool = False  # we have decided to close it
    calls: Counter[str] = field(default_factory=Counter)  # open authenticated RPCs, by principal
    strikes: float = 0.0  # since its address was last quiet
    #: The best estimate of the bytes of buffered requests. A patient attacker can hide bytes in the allowances.
    likely_bytes: float = 0.0
    #: The estimate without allowances. It cannot be fooled, but it grows slowly on an honest connection too.
    possible_bytes: float = 0.0
    waiting_bytes: int = 0  # of complete posts that handlers still hold, up to FRAME_BYTES each
    stalled_s: float = 0.0  # for how long less than PROGRESS_BYTES_PER_S has arrived
    inode: int = 0  # of its socket; 0 until that has been found
    missing_s: float = 0.0  # time since its socket or an RPC was last seen

    def strike(self, count: float = 1.0) -> None:
        """Add strikes, or withdraw them if ``count`` is negative."""
        if not (self.is_shared or self.is_from_node):
            counted_before = max(FREE_STRIKES, self.strikes)
            self.strikes += count
            self.address.strikes += max(FREE_STRIKES, self.strikes) - counted_before

    def strike_call(self, count: float = 1.0) -> None:
        """Add strikes for an admitted RPC, unless other subjects, such as a gateway's, would share the penalty."""
        if not self.has_subjects:
            self.strike(count)

    def call_started(self, principal: str, *, token_bytes: int = 0) -> None:
        """Record that the gate has admitted an authenticated RPC, and withdraw the strike that it got on arrival."""
        self.strike(-1)
        if self.principal and entry_of(principal) != entry_of(self.principal):
            self.is_shared = True
        elif self.principal and principal != self.principal:
            self.has_subjects = True
        self.principal = principal
        self.calls[principal] += 1
        self.likely_bytes -= CALL_OVERHEAD_BYTES + token_bytes

    def call_ended(self, principal: str) -> None:
        self.calls[principal] -= 1
        if not self.calls[principal]:
            del self.calls[principal]

    def post_read(self, size_bytes: int) -> None:
        self.waiting_bytes += min(size_bytes, FRAME_BYTES)

    def post_handled(self, size_bytes: int) -> None:
        self.waiting_bytes -= min(size_bytes, FRAME_BYTES)

    def released(self, size_bytes: int) -> None:
        """Record that a handler has finished with a request."""
        self.likely_bytes -= size_bytes
        self.possible_bytes -= size_bytes
        self.allow_for_message(size_bytes)

    def allow_for_message(self, size_bytes: int) -> None:
        """Allow for the protocol overhead of a request or response."""
        self.likely_bytes -= MESSAGE_OVERHEAD_BYTES + OVERHEAD_RATIO * size_bytes

    def received(self, size_bytes: int, *, elapsed_s: float, call_bytes: int) -> None:
        """Add the bytes that arrived in the last ``elapsed_s``. One open RPC can hold at most ``call_bytes``."""
        self.stalled_s = 0.0 if size_bytes >= PROGRESS_BYTES_PER_S * elapsed_s else self.stalled_s + elapsed_s
        decay = 0.5 ** (elapsed_s / HALF_LIFE_S)
        capacity = self.calls.total() * call_bytes
        if self.likely_bytes > capacity:
            self.likely_bytes = capacity + decay * (self.likely_bytes - capacity)
        if not self.calls and self.possible_bytes > 0:
            self.possible_bytes *= decay
        self.likely_bytes = max(0.0, self.likely_bytes + size_bytes - IDLE_BYTES_PER_S * elapsed_s)
        self.possible_bytes = max(0.0, self.possible_bytes + size_bytes)

    @property
    def unfinished_bytes(self) -> float:
        """The likely bytes, without the posts that are waiting for the node, or else one frame that is on its way."""
        is_arriving = self.calls.total() == 1 and self.stalled_s < STALLED_S
        return max(0.0, self.likely_bytes - max(self.waiting_bytes, FRAME_BYTES if is_arriving else 0))

    @property
    def owner(self) -> str:
        """The principal with the most open RPCs, or the latest one. Empty if the connection is unauthenticated."""
        return max(self.calls, key=self.calls.__getitem__, default=self.principal)


class Connections:
    """The connections to a node's gRPC ports, and the addresses that they come from."""

    def __init__(self) -> None:
        self._connections: dict[Endpoint, Connection] = {}
        self._addresses: dict[str, Address] = {}
        self.has_probation = False  # for any address

    def of(self, peer: str) -> Connection:
        """Return the connection with this gRPC peer name."""
        endpoint = endpoint_of(peer)
        if endpoint not in self._connections:
            host = host_of(peer)
            self._connections[endpoint] = Connection(self._addresses.setdefault(host, Address(host)))
        return self._connections[endpoint]

    def of_socket(self, peer: str, inode: int, *, open_inodes: Collection[int]) -> Connection:
        """Return the connection of a new socket, which starts afresh if it reuses the port of a closed one."""
        connection = self.of(peer)
        if connection.inode and connection.inode not in open_inodes:
            # The new socket's RPCs may already refer to this object, so keep their counts.
            connection.is_closed = False
            connection.strikes = 0.0
            if not connection.calls:
                del self._connections[endpoint_of(peer)]
                connection = self.of(peer)
        connection.inode = inode
        return connection

    def should_serve(self, peer: str) -> bool:
        """Count a new RPC as a strike until the gate admits it. Return False if its connection is to be closed."""
        connection = self.of(peer)
        connection.missing_s = 0.0
        if connection.is_closed:
            connection.address.strikes += DROPPED_STRIKES
            return False
        if connection.is_shared or connection.is_from_node:
            return True
        connection.strike()
        address = connection.address
        if connection.strikes > CONNECTION_STRIKES and (address.is_flooding or address.probation_s):
            connection.is_closed = True
            address.probation_s = PROBATION_S
        return not connection.is_closed

    def step(self, elapsed_s: float) -> None:
        """Drain the buckets, and update each address's probation."""
        addresses = [address for address in self._addresses.values() if address.strikes or address.probation_s]
        for address in addresses:
            if address.is_flooding:
                address.probation_s = PROBATION_S
                address.admissions = 0
            else:
                address.probation_s = max(0.0, address.probation_s - elapsed_s)
                address.admissions += 1
        self.has_probation = any(address.probation_s for address in addresses)

        _drain([address for address in addresses if address.probation_s], PROBATION_STRIKES_PER_S * elapsed_s)
        _drain([address for address in addresses if not address.probation_s], STRIKES_PER_S * elapsed_s)

    def forget_all_but(self, connected: Iterable[Connection], *, elapsed_s: float) -> None:
        """Forget connections that have been gone for a while, and old strikes."""
        for connection in self._connections.values():
            connection.missing_s += elapsed_s
            if connection.address.strikes < CONNECTION_STRIKES and not connection.address.probation_s:
                connection.strikes = 0.0
        for connection in connected:
            connection.missing_s = 0.0
        self._connections = {
            endpoint: connection
            for endpoint, connection in self._connections.items()
            if connection.calls or connection.missing_s < FORGET_S
        }
        in_use = {connection.address for connection in self._connections.values()}
        self._addresses = {
            host: address for host, address in self._addresses.items() if address in in_use or address.probation_s
        }


def _drain(addresses: list[Address], budget: float) -> None:
    """Remove ``budget`` strikes in equal shares. An address with few strikes leaves the rest of its share to others."""
    for index, address in enumerate(sorted(addresses, key=lambda address: address.strikes)):
        strikes = min(max(0.0, address.strikes), MAX_STRIKES)
        drained = min(strikes, budget / (len(addresses) - index))
        address.strikes = strikes - drained
        budget -= drained


def largest_buffers(buffered_bytes: dict[Connection, float], limit_bytes: int) -> list[Connection]:
    """Return the connections to evict so that the rest buffer at most ``limit_bytes``.

    Each is the largest remaining connection of the principal that buffers the most. All unauthenticated connections
    count as one principal, so that using many addresses does not help an attacker.
    """
    excess_bytes = sum(buffered_bytes.values()) - limit_bytes
    if excess_bytes <= 0:
        return []
    owner_bytes: dict[str, float] = {}
    rank: dict[Connection, float] = {}  # what its owner still buffers when it is this connection's turn
    for connection in sorted(buffered_bytes, key=buffered_bytes.__getitem__):
        owner = entry_of(connection.owner)
        rank[connection] = owner_bytes.get(owner, 0.0) + buffered_bytes[connection]
        owner_bytes[owner] = rank[connection]
    evicted = []
    for connection in sorted(rank, key=rank.__getitem__, reverse=True):
        if excess_bytes <= 0:
            break
        evicted.append(connection)
        excess_bytes -= buffered_bytes[connection]
    return evicted
