"""Call the metrics port of a node."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection

from tests.support.waiting import PATIENCE_S

#: Constants of a node with which a busy machine fails no request.
PATIENT_PORT = {"loop_answer_s": PATIENCE_S, "http_timeout_s": PATIENCE_S}


def get(address: str, path: str, *, tls: ssl.SSLContext | None = None, token: str = "") -> tuple[int, str]:
    """Return the status and the body of the response. Raises OSError."""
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
    """Return the values of a scrape by their names with labels, without the prefix replicad_."""
    lines = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
    return {name.removeprefix("replicad_"): float(value) for name, _, value in lines}
