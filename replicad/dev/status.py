"""Ask the nodes of a cluster on one machine whether it accepts posts."""

from __future__ import annotations

from pathlib import Path

import grpc

from replicad.dev.layout import DevNode, Layout
from replicad.wire.v1.log_pb2 import StatusResponse

_TIMEOUT_S = 5.0
# Without a pool of its own, a new channel inherits the pause that gRPC makes after a failed connection.
_OPTIONS = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))


def status_of(cluster: Layout, node: DevNode) -> StatusResponse:
    """Return the node's status. Unlike the client library, this makes only one attempt. Raises grpc.RpcError."""
    if cluster.ca_file:
        credentials = grpc.ssl_channel_credentials(Path(cluster.ca_file).read_bytes())
        channel = grpc.secure_channel(node.address, credentials, options=_OPTIONS)
    else:
        channel = grpc.insecure_channel(node.address, options=_OPTIONS)
    metadata = (("authorization", f"Bearer {cluster.token}"),) if cluster.token else ()
    with channel:
        call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/replicad.wire.v1.Log/Status")
        return StatusResponse.FromString(call(b"", metadata=metadata, timeout=_TIMEOUT_S))


def why_not_open(cluster: Layout, nodes: list[DevNode], *, whole: bool) -> str:
    """Return why none of ``nodes`` is an open master, or with ``whole``, which of them the master does not count yet.

    Returns "" if nothing is missing. Also returns "" if a node cannot be asked, because the user may have changed its
    address, certificate or tokens.
    """
    reasons = []
    for node in nodes:
        try:
            status = status_of(cluster, node)
        except (grpc.RpcError, OSError):
            return ""
        if status.role == "master" and status.state in ("open", "read-only"):
            others = {each.name for each in nodes if whole and each is not node}
            late = [n.name for n in status.nodes if n.name in others and (n.partial or n.health != "HEALTHY")]
            return f"not in sync: {', '.join(late)}" if late else ""
        reasons.append(f"{node.name}: {status.detail or status.state}")
    return "; ".join(reasons)
