"""Upload files to a gateway for ``replicad-cli import``. Only gateways have the key from which IDs are derived."""

from __future__ import annotations

import asyncio
import json
import re
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from itertools import count
from random import Random
from typing import Any, NamedTuple
from urllib.parse import SplitResult

import aiohttp
from multidict import MultiDict, MultiMapping

from replicad.cli.errors import Failure
from replicad.cli.importing.files import BadFile, OnBytes, OtherSettings
from replicad.cli.importing.survey import Survey
from replicad.config.role import Role
from replicad.errors import ExitCode
from replicad.log.streams import Streams
from replicad.net.backoff import backoff_s

CHECK_S = 30.0
MAX_RESPONSE_BYTES = 64 << 10

#: Statuses with which the gateway rejects a particular file. It reports problems of its own with other ones.
_BAD_FILE = (HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT, HTTPStatus.UNSUPPORTED_MEDIA_TYPE)
_SSL_CONTEXT = re.compile(r" ssl:<[^>]*>")  # in aiohttp's messages


class UploadFailed(Exception):
    """A request failed. ``status`` is the HTTP status if the gateway itself responded, or else 0."""

    def __init__(self, reason: str, status: int = 0) -> None:
        super().__init__(reason)
        self.status = status


class Stored(NamedTuple):
    """The result of an upload.

    Attributes:
        records: Including the duplicates.
        duplicates: The records that were in the log already.
        has_other_year: Those were given another year when they were imported.
    """

    records: int
    duplicates: int
    has_other_year: bool


class Lookup(NamedTuple):
    """Whether the log contains an entry, and whether that has one of the IDs of release 0.8."""

    is_stored: bool
    is_by_position: bool


class Losses(NamedTuple):
    """How the log has removed records, which an import must not bring back.

    Attributes:
        keep_s: The retention period, or 0 if no record has been deleted.
        has_erasures: Some record has been erased.
    """

    keep_s: float
    has_erasures: bool


class Uploader:
    """Posts files to one gateway. Its certificate may come from ``ca`` or from one of the system's CAs.

    Raises Failure if ``ca`` cannot be loaded.
    """

    def __init__(self, url: SplitResult, *, token: str, ca: str | None, timeout_s: float) -> None:
        self._url = url.geturl().rstrip("/")
        self._timeout_s = timeout_s
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/octet-stream"}
        self._http: aiohttp.ClientSession  # set by connected()
        self._tls = ssl.create_default_context()
        try:
            if ca:
                self._tls.load_verify_locations(ca)
        except OSError as exc:
            raise Failure(f"cannot load the CA bundle {ca}: {exc.strerror}", exit_code=ExitCode.CONFIG) from exc

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """Keep connections open for :meth:`upload` and :meth:`look_up`, which require this."""
        async with aiohttp.ClientSession(headers=self._headers, timeout=aiohttp.ClientTimeout()) as self._http:
            yield

    async def check(self, options: MultiMapping[str]) -> Losses:
        """Post an empty batch without retrying, because the gateway reports mistakes in the setup as temporary errors.

        Raises Failure.
        """
        timeout_s = min(CHECK_S, self._timeout_s)
        async with self.connected():
            await self._check_token(options, timeout_s)
            return await self._check_version(options, timeout_s)

    async def _check_token(self, options: MultiMapping[str], timeout_s: float) -> None:
        try:
            await self._request("POST", "/v1/batch", options, timeout_s=timeout_s)
        except UploadFailed as exc:
            if exc.status and await self._is_denied(options.get("stream", ""), timeout_s):
                remedy = "set AUTH_TOKEN to a token that may write to this stream"
                raise Failure(str(exc), exit_code=ExitCode.DENIED, remedy=remedy) from exc
            exit_code = ExitCode.USAGE if exc.status in _BAD_FILE else ExitCode.TRY_AGAIN
            remedy = "" if exc.status else "check --gateway or REPLICAD_HTTP, and --ca or REPLICAD_CA"
            raise Failure(f"{self._url}: {exc}", exit_code=exit_code, remedy=remedy) from exc

    async def _check_version(self, options: MultiMapping[str], timeout_s: float) -> Losses:
        """Raise Failure unless the gateway confirms ``log=``. Without that, entries would have the wrong IDs."""
        try:
            response = await self._request("POST", "/v1/batch", MultiDict(options, log="check"), timeout_s=timeout_s)
        except UploadFailed as exc:
            if exc.status != HTTPStatus.BAD_REQUEST:
                raise Failure(f"{self._url}: {exc}", exit_code=ExitCode.TRY_AGAIN) from exc
            response = {}
        if "identity" not in response:
            raise Failure(
                f"{self._url} does not support the `log` parameter, so rotated files would be stored twice",
                exit_code=ExitCode.CONFIG,
                remedy="upgrade replicad-gateway to 0.9 or later",
            )
        return Losses(response.get("keep_s", 0), response.get("has_erasures", False))

    async def _is_denied(self, stream: str, timeout_s: float) -> bool:
        """Return whether the token is invalid or may not write to ``stream``."""
        try:
            principal = await self._request("GET", "/v1/principal", timeout_s=timeout_s)
        except UploadFailed as exc:
            return exc.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
        if stream and not Streams.of(principal.get("streams", ())).includes(stream):
            return True
        return Role.WRITER not in principal.get("roles", ())

    async def upload(self, survey: Survey, *, on_bytes: OnBytes, on_retry: Callable[[str], None]) -> Stored:
        """Import a file.

        Raises:
            BadFile: The file cannot be read or was rejected.
            UploadFailed: Attempts have been failing for longer than the timeout.
        """
        entries = survey.entries - sum(map(len, survey.skipped))
        if not entries:
            return Stored(0, 0, has_other_year=False)
        query = survey.query.copy()
        query.extend(("skip", f"{numbers[0]}-{numbers[-1]}") for numbers in survey.skipped)
        response = await self._post(query, partial(survey.body, on_bytes), on_retry)
        records = response.get("records")
        if not isinstance(records, int) or records < entries:
            raise BadFile(f"the gateway confirmed {records} of {entries} entries; did the file change?")
        return Stored(records, response.get("duplicates", 0), has_other_year="other_settings" in response)

    async def look_up(self, query: MultiMapping[str], entry: bytes, *, on_retry: Callable[[str], None]) -> Lookup:
        """Look for the first entry of a file. Raises like :meth:`upload`."""
        response = await self._post(MultiDict(query, lookup="true"), lambda: iter([entry]), on_retry)
        return Lookup(is_stored=bool(response.get("duplicates")), is_by_position=response["identity"] == "position")

    async def _post(
        self, query: MultiMapping[str], body: Callable[[], Iterator[bytes]], on_retry: Callable[[str], None]
    ) -> dict[str, Any]:
        give_up_at = None
        attempts = count()
        while True:
            try:
                response = await self._request("POST", "/v1/batch", query, timeout_s=self._timeout_s, parts=body())
                if "identity" not in response:
                    raise BadFile("the gateway did not confirm the upload; is a proxy or an older gateway responding?")
                return response
            except UploadFailed as exc:
                if exc.status == HTTPStatus.CONFLICT:
                    raise OtherSettings(str(exc)) from exc
                if exc.status in _BAD_FILE:
                    raise BadFile(str(exc)) from exc
                give_up_at = give_up_at or time.monotonic() + self._timeout_s
                if time.monotonic() >= give_up_at:
                    raise
                on_retry(str(exc))
                await asyncio.sleep(backoff_s(next(attempts), low_s=0.5, high_s=10, rng=Random()))  # noqa: S311

    async def _request(
        self,
        method: str,
        path: str,
        query: MultiMapping[str] | None = None,
        *,
        timeout_s: float,
        parts: Iterator[bytes] | None = None,
    ) -> dict[str, Any]:
        """Return a successful response. The timeout restarts with each part. Raises UploadFailed or BadFile."""
        read_errors: list[BadFile] = []  # aiohttp would report them as network errors

        async def body(stall: asyncio.Timeout) -> AsyncIterator[bytes]:
            try:
                for part in parts or ():
                    yield part
                    stall.reschedule(asyncio.get_running_loop().time() + timeout_s)
            except BadFile as exc:
                read_errors.append(exc)
                raise

        try:
            async with (
                asyncio.timeout(timeout_s) as stall,
                self._http.request(
                    method,
                    self._url + path,
                    params=query,
                    data=None if parts is None else body(stall),
                    ssl=self._tls,
                    allow_redirects=False,
                ) as response,
            ):
                content = await _content_of(response)
        except (aiohttp.ClientError, OSError) as exc:
            if read_errors:
                raise read_errors[0] from None
            raise UploadFailed(_SSL_CONTEXT.sub("", str(exc)) or f"no response for {timeout_s:g} s") from exc
        return _document_of(response.status, content)


async def _content_of(response: aiohttp.ClientResponse) -> bytes:
    content = b""
    while part := await response.content.read(MAX_RESPONSE_BYTES - len(content)):
        content += part
    return content


def _document_of(status: int, content: bytes) -> dict[str, Any]:
    """Return the JSON object in a successful response. Raises UploadFailed."""
    try:
        document = json.loads(content)
    except (ValueError, RecursionError):
        document = None
    if isinstance(document, dict):
        if status == HTTPStatus.OK:
            return document
        if "detail" in document and "name" in document:
            raise UploadFailed(str(document["detail"]), status)
    raise UploadFailed(f"HTTP status {status} from a server that is not a replicad gateway, such as a proxy")
