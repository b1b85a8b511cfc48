"""Tests for the heartbeat request."""

import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from replicad.net.heartbeat import send


def test_request_is_retried_and_errors_never_quote_the_url() -> None:
    statuses = [503, 200, 404, 404, 404, 302, 200]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(statuses.pop(0), self.path)
            self.send_header("Location", "/login")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/secret"
        results = [send(url), send(url)]
        redirected = send(url)
        server.shutdown()
    assert results == ["", "HTTP status 404"]
    assert "redirected" in redirected
    for broken in (url, f"{url} x", f"{url}é", "http://host:secret/", "http://[secret/"):
        assert "secret" not in (send(broken) or "secret")


def test_silent_receiver_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert send(f"http://127.0.0.1:{server.getsockname()[1]}", timeout_s=0.01) == "no response"
