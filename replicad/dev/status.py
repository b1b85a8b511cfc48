"""Readiness checks for a local cluster."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from replicad.admin.status import fetch_statuses, open_master, rows_of, verdict_of
from replicad.client import status
from replicad.client.types import Status
from replicad.dev.layout import DevNode, Layout
from replicad.errors import Unavailable
from replicad.wire import rpcs

_TIMEOUT_S = 5.0
# Use a private subchannel pool, or new channels would inherit gRPC's backoff from earlier failed connections.
_OPTIONS = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))


def status_of(cluster: Layout, node: DevNode) -> Status:
    """Fetch the node's status without the client library's retries. Raises grpc.RpcError, OSError."""
    if cluster.ca_file:
        credentials = grpc.ssl_channel_credentials(Path(cluster.ca_file).read_bytes())
        channel = grpc.secure_channel(node.address, credentials, options=_OPTIONS)
    else:
        channel = grpc.insecure_channel(node.address, options=_OPTIONS)
    metadata = (("authorization", f"Bearer {cluster.token}"),) if cluster.token else ()
    with channel:
        call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpcs.FULL_STATUS.path)
        return status.status_of(
            call(rpcs.FULL_STATUS_REQUEST.SerializeToString(), metadata=metadata, timeout=_TIMEOUT_S)
        )


def why_not_open(cluster: Layout, nodes: list[DevNode], *, whole: bool) -> str:
    """Explain why the cluster is not ready, or return "" if it is.

    The cluster is ready when one of ``nodes`` is an active master. If ``whole`` is set, all workers must also be
    healthy and recovered.

    If no active master is found but some node cannot be queried, the cluster is assumed to be ready. That node could be
    the master, and the user may simply have changed its address, certificate or tokens.
    """
    by_address = {node.address: node for node in nodes}

    async def fetch(address: str) -> Status:
        try:
            return await asyncio.to_thread(status_of, cluster, by_address[address])
        except (grpc.RpcError, OSError) as exc:
            raise Unavailable(f"cannot query {address}") from exc

    with ThreadPoolExecutor(1) as thread:  # the calling thread may already be running an event loop
        responses = thread.submit(asyncio.run, fetch_statuses(fetch, by_address)).result()
    statuses = [response for response in responses.values() if isinstance(response, Status)]
    if not statuses:
        return ""
    rows = rows_of(responses)
    if open_master(rows) is None:
        return verdict_of(rows).message if len(statuses) == len(nodes) else ""
    if not whole:
        return ""
    # A worker counts toward quorums once the master considers it healthy and recovered.
    workers = [row for row in rows if row.status and row.status.role != "master"]
    late = [row.name for row in workers if row.health != "HEALTHY" or (row.entry and row.entry.partial)]
    return f"not in sync: {', '.join(late)}" if late else ""
