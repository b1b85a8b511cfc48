"""An archive in a bucket of S3 or of a compatible server. boto3 takes address and credentials from the environment.

Object Lock protects a version, not a name: a plain PUT or DELETE still changes what readers get. So listings have all
versions.
"""

from __future__ import annotations

import shutil
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from io import BytesIO
from typing import Any, BinaryIO

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from urllib3.exceptions import HTTPError

from replicad.archive.target import Stored, scratch_file
from replicad.errors import OperatorError, TargetError

PROBE = "_replicad-probe"  # engines ignore names that begin with _

_REMEDY = "check the bucket, its permissions and its quota, AWS_ENDPOINT_URL, and the credentials"


class Bucket:
    """The objects below ``s3://BUCKET/PREFIX``. See :class:`replicad.archive.target.Target`."""

    def __init__(self, url: str, *, timeout_s: float, lock_s: float | None = None) -> None:
        """``timeout_s`` is the longest silence of the server; ``lock_s`` the retention of new files."""
        self._url, self._lock_s = url.rstrip("/"), lock_s
        self._bucket, _, prefix = self._url.removeprefix("s3://").partition("/")
        self._prefix = f"{prefix}/" if prefix else ""
        config = Config(connect_timeout=timeout_s, read_timeout=timeout_s, retries={"total_max_attempts": 2})
        try:
            self._s3 = boto3.client("s3", config=config)
        except (BotoCoreError, ValueError) as exc:
            raise OperatorError(f"{url}: {exc}; correct the AWS_* variables or ~/.aws/config") from exc

    def __str__(self) -> str:
        return self._url

    def prepare(self) -> None:
        """Raises OperatorError if the server would let one archiver replace the file of another, or cannot lock."""
        if self._put(PROBE, BytesIO()) and self._put(PROBE, BytesIO()):
            raise OperatorError(f"{self} ignores If-None-Match, so files could be replaced; use a newer S3 server")
        if self._lock_s is not None:
            found = self._call("get_object_lock_configuration", unless=("ObjectLockConfigurationNotFoundError",))
            if not found or found["ObjectLockConfiguration"].get("ObjectLockEnabled") != "Enabled":
                raise OperatorError(f"the bucket {self._bucket} has no Object Lock; enable it, or omit --lock")

    def list(self, prefix: str) -> list[Stored]:
        versions, deletions = defaultdict[str, list[str]](list), defaultdict[str, int](int)
        current: dict[str, str] = {}
        with self._translated(prefix):
            pages = self._s3.get_paginator("list_object_versions")
            for page in pages.paginate(Bucket=self._bucket, Prefix=self._prefix + prefix):
                for each in page.get("Versions", ()):  # the newest first
                    versions[each["Key"]].insert(0, each["VersionId"])
                    current |= {each["Key"]: each["VersionId"]} if each["IsLatest"] else {}
                for each in page.get("DeleteMarkers", ()):
                    deletions[each["Key"]] += 1
        return [
            Stored(key.removeprefix(self._prefix), tuple(ids), current.get(key), deletions[key])
            for key, ids in versions.items()
            if not key.endswith("/")  # a folder that a console has created
        ]

    @contextmanager
    def open(self, path: str, version: str = "") -> Iterator[BinaryIO]:
        with scratch_file() as file:
            found = self._call("get_object", path, VersionId=version) if version else self._call("get_object", path)
            with self._translated(path), closing(found["Body"]) as body:
                shutil.copyfileobj(body, file)
            file.seek(0)
            yield file

    def create(self, path: str, content: BinaryIO) -> bool:
        lock = {} if self._lock_s is None else {f"ObjectLock{key}": value for key, value in self._retention().items()}
        return self._put(path, content, **lock)

    def protect(self, path: str) -> None:
        if self._lock_s is not None:
            found = self._call("get_object_retention", path, unless=("NoSuchObjectLockConfiguration",))
            if not found or found["Retention"].get("Mode") != "COMPLIANCE":
                self._call("put_object_retention", path, Retention=self._retention())

    def _retention(self) -> dict[str, object]:
        return {"Mode": "COMPLIANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(seconds=self._lock_s or 0)}

    def _put(self, path: str, content: BinaryIO, **options: object) -> bool:
        content.seek(0)
        done = self._call("put_object", path, unless=("PreconditionFailed",), Body=content, IfNoneMatch="*", **options)
        return done is not None

    def _call(self, method: str, path: str = "", *, unless: tuple[str, ...] = (), **options: object) -> Any:
        """Return the response; None if the error has one of the codes ``unless``."""
        with self._translated(path):
            try:
                key = {"Key": self._prefix + path} if path else {}
                return getattr(self._s3, method)(Bucket=self._bucket, **key, **options)
            except ClientError as error:
                if error.response.get("Error", {}).get("Code") in unless:
                    return None
                raise

    @contextmanager
    def _translated(self, path: str) -> Iterator[None]:
        try:
            yield
        except (BotoCoreError, ClientError, HTTPError) as exc:
            raise TargetError(f"{self}/{path}: {' '.join(str(exc).split())}; {_REMEDY}") from exc
