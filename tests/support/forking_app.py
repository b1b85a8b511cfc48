"""A sample application for gunicorn and Celery. It posts at import time, before the server forks."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable

from replicad.client import Client
from replicad.logging import AuditHandler
from tests.support.waiting import PATIENCE_S

audit = logging.getLogger("audit")
audit.addHandler(AuditHandler(spool="spool"))
client = Client(timeout_s=PATIENCE_S)


def work(text: str) -> None:
    """Post ``text`` through both the client and the logging handler."""
    client.post(f"posted {text}", headers={"pid": str(os.getpid())})
    audit.warning("logged %s", text)


def wsgi(environ: dict[str, str], start_response: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    work(environ["QUERY_STRING"])
    start_response("200 OK", [])
    return []


work("parent")
