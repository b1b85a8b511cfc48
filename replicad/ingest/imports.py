"""The requests of ``replicad-cli import``, and the keys of imported entries (docs/internals/formats.md).

The command has already split, converted and dated the entries, so the gateway only derives their IDs, for which it has
the key. A request is a sequence of *runs*, which are consecutive entries that share their headers. Each run is a line
of JSON, followed by its content hashes, its chains and its payloads.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import accumulate, pairwise, repeat
from typing import Any, NamedTuple

from replicad.errors import BadRequest
from replicad.ingest.entry import Entry, SenderIdentity
from replicad.log.record import MAX_HEADERS, encode_headers

CONTENT_BYTES = 16
CHAIN_BYTES = 32
NAME_CHARS = 16  # of a hash in a key; the hash at the end of an ID makes it unique
RUN_ENTRIES = 200  # their keys fit in LINE_BYTES
LINE_BYTES = 2 << 20
LOOKUP_ENTRIES = 1000

_ENCODE = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, check_circular=False).encode


def new_chain(log: str) -> Any:
    """Return the hash to which a file's payloads are added in order, each after its length as 8 bytes."""
    return sha256(sha256(log.encode()).digest())


def log_prefix(sender: SenderIdentity, log: str) -> str:
    """Return the start of the keys of a file whose entries are numbered."""
    log_hash = sender.hash_of(sender.name.encode() + b"\xfb" + log.encode())
    return f"import/{log_hash[:NAME_CHARS]}/"


class Item(NamedTuple):
    """An entry to store or to look up. It is identified in one of three ways:

    1. By ``key``, ``headers`` and ``payload``, like the entry of any other source.
    2. By ``content``, a hash of its own bytes, and ``chain``, a hash of its log's name and the file up to here.
    3. As with ``log=``: by ``log``, ``chain``, and its number in ``key``.
    """

    payload: bytes
    headers: Mapping[str, str]
    stream_value: str
    key: str = ""
    content: bytes = b""
    chain: bytes = b""
    log: str = ""


@dataclass(slots=True)
class Run:
    """Items as parallel lists, of which those that they do not use are empty.

    Attributes:
        origin: The number of their file within the request.
        labels: Headers that are not part of the IDs.
    """

    origin: int
    labels: Mapping[str, str]
    headers: Mapping[str, str]
    stream_value: str
    log: str
    keys: list[str] = field(default_factory=list)
    contents: list[bytes] = field(default_factory=list)
    chains: list[bytes] = field(default_factory=list)
    payloads: list[bytes] = field(default_factory=list)

    def entries(self, sender: SenderIdentity, stream: str) -> Iterator[Entry]:
        """Yield the entries with the keys from which their IDs are derived."""
        keys = self.keys
        if self.log:
            prefix = log_prefix(sender, self.log)
            keys = [prefix + key for key in keys]
        elif self.contents:
            # With the stream in the hash, an ID does not reveal that another stream has the same line.
            start = b"%b\xfa%b\xfa" % (sender.name.encode(), stream.encode())
            keys = [f"import/{sender.hash_of(start + content)[:NAME_CHARS]}" for content in self.contents]
        for key, chain, payload in zip(keys, self.chains or repeat(b""), self.payloads, strict=False):
            yield Entry(key, payload, self.headers, "", None, self.stream_value, 0, False, chain)


class Request:
    """Collects items, and encodes them."""

    def __init__(self) -> None:
        self._runs: list[Run] = []
        self._shared: tuple[object, ...] = ()  # by the items of the last run
        self.entries = 0
        self.size_bytes = 0  # approximate

    def add(self, item: Item, labels: Mapping[str, str], origin: int = 0) -> None:
        payload, headers, stream_value, key, content, chain, log = item
        shared = (origin, labels, headers, stream_value, log, not key)
        if shared != self._shared or len(self._runs[-1].payloads) == RUN_ENTRIES:
            self._shared = shared
            self._runs.append(Run(origin, labels, headers, stream_value, log))
            self.size_bytes += len(str(shared))
        run = self._runs[-1]
        run.payloads.append(payload)
        if key:
            run.keys.append(key)
        else:
            run.contents.append(content)
        if chain:
            run.chains.append(chain)
        self.entries += 1
        self.size_bytes += len(payload) + len(key) + CONTENT_BYTES + CHAIN_BYTES

    def encode(self) -> bytes:
        parts = []
        for run in self._runs:
            line = [run.origin, run.labels, run.headers, run.stream_value, run.log, run.keys, [*map(len, run.payloads)]]
            parts += [_ENCODE(line).encode(errors="replace"), b"\n", *run.contents, *run.chains, *run.payloads]
        return b"".join(parts)


def runs_in(body: bytes) -> Iterator[Run]:
    """Decode a request. Raises BadRequest."""
    at = 0
    while at < len(body):
        try:
            line_end = body.index(b"\n", at, at + LINE_BYTES)
            run, sizes = _parse_line(body[at:line_end])
        except (ValueError, TypeError, AttributeError, RecursionError) as exc:
            raise BadRequest(f"the body is malformed at byte {at}; this path is only for replicad-cli import") from exc
        at = line_end + 1
        if not run.keys:
            run.contents, at = _pieces(body, at, [CONTENT_BYTES] * len(sizes))
        if run.log or not run.keys:
            run.chains, at = _pieces(body, at, [CHAIN_BYTES] * len(sizes))
        run.payloads, at = _pieces(body, at, sizes)
        yield run


def _parse_line(line: bytes) -> tuple[Run, list[int]]:
    """Return a run without its binary parts, and the sizes of its payloads. Raises one of several built-in errors."""
    if line.count(b"[") + line.count(b"{") > LINE_BYTES // 16:  # these take the most memory per byte
        raise ValueError("too complex")
    origin, labels, headers, stream_value, log, keys, sizes = json.loads(line)
    encode_headers(headers)
    encode_headers(labels)
    "".join([stream_value, log, *keys]).encode()
    is_valid = (
        type(origin) is int
        and len(labels) + len(headers) < MAX_HEADERS
        and 0 < len(sizes) <= RUN_ENTRIES
        and set(map(type, sizes)) == {int}
        and min(sizes) >= 0
        and len(keys) in (len(sizes), len(sizes) if log else 0)
        and all(keys)
    )
    if not is_valid:
        raise ValueError("inconsistent")
    return Run(origin, labels, headers, stream_value, log, list(keys)), sizes


def _pieces(body: bytes, at: int, sizes: list[int]) -> tuple[list[bytes], int]:
    """Return consecutive parts of the body, and where they end. Raises BadRequest."""
    borders = list(accumulate(sizes, initial=at))
    if borders[-1] > len(body):
        raise BadRequest("the body is truncated; this path is only for replicad-cli import")
    return [body[start:end] for start, end in pairwise(borders)], borders[-1]
