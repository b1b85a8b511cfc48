"""Settings for gRPC's C core, which reads them from the environment at import time.

:func:`tune` has no effect once gRPC has been imported. Only replicad's own programs call it; the client library does
not modify the application's environment. See also :mod:`replicad.client.os_fork`.
"""

from __future__ import annotations

from collections.abc import MutableMapping

#: grpcio 1.75 and later use the EventEngine poller, which raises a stream's round-trip time from 108 us to 210 us
#: (measured with 1.85.1 on loopback). Earlier releases ignore this setting.
WITHOUT_EVENT_ENGINE = "-event_engine_client,-event_engine_listener"

#: With fork support enabled, gRPC keeps its pollers in a static list. exit() destroys the list while a gRPC thread may
#: still be using it, which can cause a SIGSEGV after a clean shutdown (seen with grpcio 1.51.1).
FORK_SUPPORT = "GRPC_ENABLE_FORK_SUPPORT"


def tune(env: MutableMapping[str, str]) -> None:
    """Select the faster poller and disable gRPC's logging and fork support, unless ``env`` overrides them."""
    env.setdefault("GRPC_VERBOSITY", "NONE")
    env.setdefault("GRPC_EXPERIMENTS", WITHOUT_EVENT_ENGINE)
    env.setdefault(FORK_SUPPORT, "0")
