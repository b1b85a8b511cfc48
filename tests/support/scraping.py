"""Send requests to a node's metrics port and parse the responses."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection

from tests.support.waiting import PATIENCE_S

#: Node tuning that keeps requests from timing out on a busy machine.
PATIENT_PORT = {"loop_response_s": PATIENCE_S, "http_timeout_s": PATIENCE_S}


def get(address: str, path: str, *, tls: ssl.SSLContext | None = None, token: str = "") -> tuple[int, str]:
    """Send a GET request and return the response status and body. Raises OSError if the connection fails."""
    connection = (
        HTTPSConnection(address, context=tls, timeout=PATIENCE_S)
        if tls
        else HTTPConnection(address, timeout=PATIENCE_S)
    )
    with closing(connection):
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        response = connection.getresponse()
        return response.status, response.read().decode()


def samples_in(text: str) -> Mapping[str, float]:
    """Parse a scrape into values keyed by metric name and labels, with the replicad_ prefix removed."""
    samples = {}
    for line in text.splitlines():
        if not line.startswith("#"):
            name, _, value = line.rpartition(" ")
            samples[name.removeprefix("replicad_")] = float(value)
    return samples
