"""Gateway timeouts and limits that integration tests can override. They are not user-configurable.

Tests pass their own values to :func:`replicad.gateway.command.main` to avoid waiting for minutes or opening hundreds of
connections. If no test overrides a value, it is defined next to the code that uses it instead. A few defaults are
module-level constants because other limits depend on them.
"""

from __future__ import annotations

from dataclasses import dataclass

from replicad.config.tuning import Tuning

TIMEOUT_S = 20.0  # for each wait in a request; allows several elections within a typical 30 s client timeout
REQUESTS = 1000  # each runs one RPC, except for exports; a node allows 1024 concurrent RPCs per connection
BUFFER_BYTES = 16 << 10  # aiohttp pauses reading a body once twice this amount is buffered


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayTuning:
    """Gateway timeouts and limits. Production gateways always use the defaults."""

    # --- HTTP connections ---
    #: Maximum open connections. Beyond this, each new connection evicts an old one.
    connections: int = 2 * REQUESTS
    #: Timeout for the TLS handshake, and for receiving a request head.
    head_s: float = 10.0
    #: Timeout for receiving a post's body. Allows for the maximum payload of 64 MiB at 30 Mbit/s.
    body_s: float = 20.0
    #: Timeout for the client to read a response or one chunk of a stream.
    send_s: float = 60.0
    #: Idle timeout between requests. Exceeds the 60 s after which most proxies close the connection.
    idle_s: float = 75.0
    #: Grace period for in-flight requests at shutdown, long enough to cover a failover.
    stop_s: float = 8.0

    # --- per-token limits ---
    #: Maximum concurrent requests, shared among tokens. Each connection handles one request at a time.
    requests: int = REQUESTS
    #: Maximum open event streams across all tokens. A stalled stream holds about 5 MiB.
    streams: int = 256
    #: Maximum open event streams per token.
    token_streams: int = 64
    #: Concurrent count, field and event order queries per token; others wait.
    token_counts: int = 4
    #: Concurrent evidence exports per token. Each holds two copies of a page and runs up to 32 RPCs at once.
    token_exports: int = 2
    #: Total size of a token's in-flight posts and pages. Actual memory use is several times higher.
    token_bodies_bytes: int = 16 << 20
    #: Bodies up to this size are exempt from the memory limits, because any connection can buffer this much anyway.
    uncounted_bytes: int = BUFFER_BYTES

    # --- RPCs to the nodes ---
    #: Default RPC timeout, including retries.
    call_s: float = TIMEOUT_S
    #: Total timeout for a count, field or event order query, including time spent queued. See progress.py.
    count_s: float = 30.0
    #: Health check timeout, after which the node is considered down and its RPCs are aborted.
    health_check_s: float = 3.0
    #: Maximum time that a node delays its response to an invalid token.
    node_auth_delay_s: float = Tuning().auth_delay_s
    #: How long a token's name, roles and streams are cached.
    principal_fresh_s: float = 10.0
