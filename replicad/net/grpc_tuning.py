"""Settings of gRPC's C core, which reads them from the environment at import.

Call this before anything imports gRPC; later it has no effect. Only the programs do so: the client library leaves the
environment of its host program unchanged. See also :mod:`replicad.net.os_fork`.
"""

from __future__ import annotations

from collections.abc import MutableMapping

#: From 1.75 on, grpcio uses the EventEngine poller: a round trip on a stream takes 210 us with it and 108 us without
#: (1.85.1, loopback). Earlier releases ignore this.
WITHOUT_EVENT_ENGINE = "-event_engine_client,-event_engine_listener"

#: With fork support, gRPC keeps its pollers in a static list. exit() destroys that list while a thread of gRPC may
#: still use it, so a program can die of SIGSEGV after a clean stop (1.51.1; docs/understand/adr/0033).
FORK_SUPPORT = "GRPC_ENABLE_FORK_SUPPORT"


def tune(env: MutableMapping[str, str]) -> None:
    """Choose the faster poller and turn off gRPC's own logging and fork support, unless the environment sets them."""
    env.setdefault("GRPC_VERBOSITY", "NONE")
    env.setdefault("GRPC_EXPERIMENTS", WITHOUT_EVENT_ENGINE)
    env.setdefault(FORK_SUPPORT, "0")
