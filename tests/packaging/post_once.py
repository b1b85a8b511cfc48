"""Open the client library's PostStream RPC on a single node, without retries or redirects.

    python -m tests.packaging.post_once ADDRESS CA-FILE TOKEN-FILE

Prints the gRPC status, such as "OK" or "FAILED_PRECONDITION: reason". Requires replicad's Python environment.
"""

from __future__ import annotations

import sys
from pathlib import Path

import grpc


def main(address: str, ca: str, token: str) -> None:
    credentials = grpc.ssl_channel_credentials(Path(ca).read_bytes())
    metadata = (("authorization", f"Bearer {Path(token).read_text().strip()}"),)
    with grpc.secure_channel(address, credentials) as channel:
        post: grpc.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream("/replicad.wire.v1.Log/PostStream")
        try:
            next(post(iter(()), timeout=10, metadata=metadata))
        except grpc.RpcError as exc:
            print(f"{exc.code().name}: {exc.details()}")
        else:
            print("OK")


if __name__ == "__main__":
    main(*sys.argv[1:])
