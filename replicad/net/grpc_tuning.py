"""Settings of gRPC's C core, which reads them from the environment at import.

Call this before anything imports gRPC; later it has no effect. Only the programs do so: the client library leaves the
environment of its host program unchanged. See also :mod:`replicad.net.forking`.
"""

from __future__ import annotations

from collections.abc import MutableMapping

#: From 1.75 on, grpcio uses the EventEngine poller: a round trip on a stream takes 210 us with it and 108 us without
#: (1.85.1, loopback). Earlier releases ignore this.
WITHOUT_EVENT_ENGINE = "-event_engine_client,-event_engine_listener"


def tune(env: MutableMapping[str, str]) -> None:
    """Choose the faster poller and turn off gRPC's own logging, unless the environment sets them."""
    env.setdefault("GRPC_VERBOSITY", "NONE")
    env.setdefault("GRPC_EXPERIMENTS", WITHOUT_EVENT_ENGINE)
