"""Find a file among the records whose IDs only number their entries, as imports did until release 0.9.

Such an ID depends on the file's name and first entry, so it finds nothing once the file has been moved or trimmed. The
records are therefore searched, which requires a token that can read. Reads are recorded, so the queries contain only
timestamps, and the payloads are compared here.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any

from replicad.config.role import Role
from replicad.importer.overlap import FILE_HEADER, NUMBERED_PROBES
from replicad.importer.plan import Plan
from replicad.importer.rotation import ANY_TIME
from replicad.importer.upload import Uploader

_NUMBERED_ID = re.compile(r"import/\w+/\d{12}~")
_TIMESTAMP = re.compile(rb"\w{0,16}(?:%b)\w{0,16}" % ANY_TIME.pattern, re.VERBOSE)  # a search matches whole words


class NumberedRecords:
    """Those of the uploader's principal, in the streams to which it posts."""

    def __init__(self, uploader: Uploader) -> None:
        self._uploader = uploader

    @cached_property
    def _author(self) -> str:
        """The principal's name, or "" if it has no such records or cannot read them."""
        principal = self._uploader.get("/v1/principal", expected="name")
        if Role.READER not in principal.get("roles", ()):
            return ""
        # They are older than those that are identified by their content.
        oldest = next(self._search(principal["name"], "@id:*import/*", limit=1), None)
        return principal["name"] if oldest and _NUMBERED_ID.search(oldest["id"]) else ""

    def headers_of_copies(self, plan: Plan) -> Iterator[Mapping[str, str]]:
        """Yield the headers of the records that equal one of a few entries. Raises BadFile or UploadFailed."""
        payloads = _some_dated_payloads(plan) if self._author else {}
        if payloads:
            phrases = " OR ".join(f'"{timestamp}"' for timestamp in sorted(set(payloads.values())))
            for record in self._search(self._author, f"({phrases})", limit=100):
                if _NUMBERED_ID.search(record["id"]) and b64decode(record["payload"]) in payloads:
                    yield record["headers"]

    def _search(self, author: str, query: str, *, limit: int) -> Iterator[dict[str, Any]]:
        routing = self._uploader.routing
        parameters = {"author": author, "q": f"@header.{FILE_HEADER}:* {query}", "limit": str(limit)}
        if "stream_prefix" in routing:
            parameters["stream"] = f"{routing['stream_prefix']}*"
        elif "stream" in routing:
            parameters["stream"] = routing["stream"]
        else:
            parameters["q"] += " NOT @stream:*"
        while True:
            page = self._uploader.get("/v1/records", parameters, expected="records")
            yield from page["records"]
            if not page["has_more"]:
                return
            parameters["from"] = str(page["next_offset"])


def _some_dated_payloads(plan: Plan) -> dict[bytes, str]:
    """Return the first and last dated payload and some between them, each with its timestamp."""
    stride = plan.survey.length // NUMBERED_PROBES + 1
    chosen = []
    next_number = 0
    for entry in plan.entries():
        if entry.number >= next_number and ANY_TIME.search(entry.entry.original or entry.entry.payload):
            chosen.append(entry.entry)
            next_number = entry.number + stride
    if last := plan.survey.times.last:
        chosen.append(last)
    timestamps = map(_TIMESTAMP.search, (entry.original or entry.payload for entry in chosen))
    return {match.string: match[0].decode() for match in timestamps if match}
