"""Send entries to a gateway (ingest/imports.py). Only gateways have the key from which IDs are derived."""

from __future__ import annotations

import gzip
import json
import ssl
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from itertools import count
from random import Random
from typing import Any, NamedTuple, TypeVar
from urllib.parse import SplitResult, urlencode

from multidict import MultiMapping

from replicad.address import is_loopback
from replicad.config.role import Role
from replicad.errors import CommandRejected, ExitCode
from replicad.importer.files import BadFile
from replicad.ingest import IMPORT_PATH
from replicad.ingest.imports import LOOKUP_ENTRIES, Item, Request
from replicad.log.streams import Streams
from replicad.net.backoff import backoff_s

T = TypeVar("T")

CHECK_S = 30.0
REQUEST_BYTES = 4 << 20  # several frames, so that the gateway prepares one while the nodes store another
MAX_RESPONSE_BYTES = 64 << 20  # a page of records, as JSON

#: Statuses with which the gateway rejects particular entries. It reports problems of its own with other ones.
_REJECTED = (HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
_NO_LABELS: Mapping[str, str] = {}


class UploadFailed(Exception):
    """A request failed. ``status`` is the HTTP status if the gateway itself responded, or else 0."""

    def __init__(self, reason: str, status: int = 0) -> None:
        super().__init__(reason)
        self.status = status


class Stored(NamedTuple):
    """The number of a file's records, including the duplicates that were in the log already."""

    records: int = 0
    duplicates: int = 0


class Match(NamedTuple):
    """A record of the same principal and stream that has an item's key.

    Attributes:
        headers: Empty if the record has been erased.
        is_exact: It has the item's whole ID.
        is_split: It is only one part of the item.
        has_namesakes: It is not the only record with that key.
    """

    headers: Mapping[str, str]
    is_exact: bool
    is_split: bool
    has_namesakes: bool


class Losses(NamedTuple):
    """How the log has removed records, which an import must not bring back.

    Attributes:
        keep_s: The retention period, or 0 if no record has been deleted.
        has_erasures: Some record has been erased.
    """

    keep_s: float
    has_erasures: bool


class Uploader:
    """Talks to one gateway. Its certificate may come from ``ca`` or from one of the system's CAs.

    Args:
        url: The gateway.
        query: The options, of which those that select the stream are sent.
        token: The writer's.
        ca: A file. CommandRejected is raised if it cannot be loaded.
        timeout_s: How long to wait for a response, and to keep retrying.
        on_retry: Receives the reason for each retry.
    """

    def __init__(
        self,
        url: SplitResult,
        query: MultiMapping[str],
        *,
        token: str,
        ca: str | None,
        timeout_s: float,
        on_retry: Callable[[str], None],
    ) -> None:
        self._url = url
        self.routing = {name: query[name] for name in ("stream", "stream_from", "stream_prefix") if name in query}
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/octet-stream"}
        self._timeout_s = timeout_s
        self._on_retry = on_retry
        self._tls = ssl.create_default_context() if url.scheme == "https" else None
        try:
            if ca and self._tls:
                self._tls.load_verify_locations(ca)
        except OSError as exc:
            raise CommandRejected(f"cannot load the CA bundle {ca}: {exc.strerror}", exit_code=ExitCode.CONFIG) from exc

    def check(self) -> Losses:
        """Post nothing without retrying, because the gateway reports mistakes in the setup as temporary errors.

        Raises CommandRejected.
        """
        timeout_s = min(CHECK_S, self._timeout_s)
        url = self._url.geturl().rstrip("/")
        try:
            response = _response(self._send(self._path(), b"", timeout_s=timeout_s), expected="files")
        except UploadFailed as exc:
            if exc.status == HTTPStatus.NOT_FOUND:
                remedy = "check --gateway or REPLICAD_HTTP, and upgrade replicad-gateway to this command's release"
                raise CommandRejected(f"{url} has no {IMPORT_PATH}", exit_code=ExitCode.CONFIG, remedy=remedy) from exc
            if exc.status and self._is_denied(timeout_s):
                remedy = "set AUTH_TOKEN to a token that may write to this stream"
                raise CommandRejected(str(exc), exit_code=ExitCode.DENIED, remedy=remedy) from exc
            exit_code = ExitCode.USAGE if exc.status in _REJECTED else ExitCode.TRY_AGAIN
            remedy = "" if exc.status else "check --gateway or REPLICAD_HTTP, and --ca or REPLICAD_CA"
            raise CommandRejected(f"{url}: {exc}", exit_code=exit_code, remedy=remedy) from exc
        return Losses(response.get("keep_s", 0), response.get("has_erasures", False))

    def _is_denied(self, timeout_s: float) -> bool:
        """Return whether the token is invalid or may not write to the stream."""
        try:
            principal = _response(self._send("/v1/principal", None, timeout_s=timeout_s), expected="name")
        except UploadFailed as exc:
            return exc.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
        stream = self.routing.get("stream")
        if stream and not Streams.of(principal.get("streams", ())).includes(stream):
            return True
        return Role.WRITER not in principal.get("roles", ())

    def get(self, path: str, parameters: Mapping[str, str] = _NO_LABELS, *, expected: str) -> dict[str, Any]:
        """Return a JSON object that has the member ``expected``. Raises like :meth:`post`."""
        path = f"{path}?{urlencode(parameters)}" if parameters else path
        return self._confirmed(self._send(path, None, timeout_s=self._timeout_s), path, None, expected=expected)

    def post(self, items: Iterable[tuple[Item, Mapping[str, str], int]]) -> Mapping[int, Stored]:
        """Store items in order, each with its labels and the number of its file, and return each file's result.

        Raises:
            BadFile: The gateway has rejected some of them.
            UploadFailed: Attempts have been failing for longer than the timeout.
        """

        def requests() -> Iterator[tuple[None, Request]]:
            request = Request()
            for item, labels, origin in items:
                if request.size_bytes + len(item.payload) > REQUEST_BYTES and request.entries:
                    yield None, request
                    request = Request()
                request.add(item, labels, origin)
            yield None, request

        results = defaultdict[int, Stored](Stored)
        for _, response in self._exchange(self._path(), requests(), expected="files"):
            for origin, records, duplicates in response["files"]:
                results[origin] = Stored(results[origin].records + records, results[origin].duplicates + duplicates)
        return results

    def look_up(self, questions: Iterable[tuple[T, Sequence[Item]]]) -> Iterator[tuple[T, list[Match | None]]]:
        """Yield each question's subject, with what the log has for each of its few items. Raises like :meth:`post`."""

        def requests() -> Iterator[tuple[list[tuple[T, int]], Request]]:
            subjects: list[tuple[T, int]] = []
            request = Request()
            size_bytes = 0  # of the payloads, which the subjects may refer to
            for subject, items in questions:
                added_bytes = sum(len(item.payload) for item in items)
                if request.entries + len(items) > LOOKUP_ENTRIES or size_bytes + added_bytes > REQUEST_BYTES:
                    yield subjects, request
                    subjects = []
                    request = Request()
                    size_bytes = 0
                subjects.append((subject, len(items)))
                size_bytes += added_bytes
                for item in items:
                    request.add(item._replace(payload=b"") if item.chain else item, _NO_LABELS)
            yield subjects, request

        for subjects, response in self._exchange(self._path(lookup="true"), requests(), expected="matches"):
            matches = {index: Match(response["headers"][at], *flags) for index, at, *flags in response["matches"]}
            start = 0
            for subject, length in subjects:
                yield subject, [matches.get(index) for index in range(start, start + length)]
                start += length

    def _path(self, **parameters: str) -> str:
        return f"{IMPORT_PATH}?{urlencode(self.routing | parameters)}"

    def _exchange(
        self, path: str, requests: Iterator[tuple[T, Request]], *, expected: str
    ) -> Iterator[tuple[T, dict[str, Any]]]:
        """Send one request at a time, so that they stay in order, but prepare the next while the gateway works."""
        requests = (pair for pair in requests if pair[1].entries)
        current = next(requests, None)
        while current:
            subject, request = current
            body = request.encode()
            with closing(self._send(path, body, timeout_s=self._timeout_s)) as sent:
                current = next(requests, None)
                response = self._confirmed(sent, path, body, expected=expected)
            yield subject, response

    def _confirmed(self, sent: _Sent, path: str, body: bytes | None, *, expected: str) -> dict[str, Any]:
        """Return the response to a request, which is repeated until it succeeds."""
        give_up_at = None
        attempts = count()
        while True:
            try:
                return _response(sent, expected=expected)
            except UploadFailed as exc:
                if exc.status in _REJECTED:
                    raise BadFile(str(exc)) from exc
                give_up_at = give_up_at or time.monotonic() + self._timeout_s
                if time.monotonic() >= give_up_at:
                    raise
                self._on_retry(str(exc))
            time.sleep(backoff_s(next(attempts), low_s=0.5, high_s=10, rng=Random()))  # noqa: S311
            sent = self._send(path, body, timeout_s=self._timeout_s)

    def _send(self, path: str, body: bytes | None, *, timeout_s: float) -> _Sent:
        """Send a request on a new connection, because an idle one may have been closed."""
        host = self._url.hostname or ""
        headers = self._headers
        if body and not is_loopback(host):
            body = gzip.compress(body, compresslevel=1)
            headers = headers | {"Content-Encoding": "gzip"}
        if self._tls:
            connection: HTTPConnection = HTTPSConnection(
                host, self._url.port or 443, timeout=timeout_s, context=self._tls
            )
        else:
            connection = HTTPConnection(host, self._url.port or 80, timeout=timeout_s)
        try:
            connection.request("GET" if body is None else "POST", self._url.path.rstrip("/") + path, body, headers)
        except (HTTPException, OSError) as exc:
            return _Sent(connection, exc)
        return _Sent(connection, None)


class _Sent(NamedTuple):
    connection: HTTPConnection
    error: Exception | None

    def close(self) -> None:
        self.connection.close()


def _response(sent: _Sent, *, expected: str) -> dict[str, Any]:
    """Return the JSON object in a successful response, which has the member ``expected``. Raises UploadFailed."""
    try:
        with closing(sent):
            if sent.error and not isinstance(sent.error, BrokenPipeError | ConnectionResetError):
                raise sent.error  # otherwise, the server may have responded without reading the body
            with sent.connection.getresponse() as response:
                content = response.read(MAX_RESPONSE_BYTES)
    except (HTTPException, OSError) as exc:
        error = sent.error or exc
        raise UploadFailed(f"no response: {getattr(error, 'strerror', '') or error}") from exc
    with suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(content), dict):
            if response.status == HTTPStatus.OK and expected in document:
                return document
            if response.status != HTTPStatus.OK and "detail" in document and "name" in document:
                raise UploadFailed(str(document["detail"]), response.status)
    raise UploadFailed(f"HTTP status {response.status} from a server that is not a replicad gateway, such as a proxy")
