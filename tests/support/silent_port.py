"""A port that silently drops connection attempts, like a host behind a firewall."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager


@contextmanager
def silent_port(host: str = "127.0.0.1", port: int = 0) -> Iterator[str]:
    """Yield the HOST:PORT of a listener whose accept queue is full, which makes Linux ignore further SYN packets."""
    with ExitStack() as stack:
        listener = stack.enter_context(socket.socket())
        listener.bind((host, port))
        listener.listen(0)
        address = listener.getsockname()
        while True:
            connection = stack.enter_context(socket.socket())
            connection.settimeout(0.2)
            try:
                connection.connect(address)
            except TimeoutError:
                break
        bound_host, bound_port = address
        yield f"{bound_host}:{bound_port}"
