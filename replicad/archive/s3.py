"""Archive storage in an S3-compatible bucket. boto3 reads the endpoint and credentials from the environment.

Object Lock protects only individual object versions. A plain PUT or DELETE can still hide a locked version from readers
by adding a newer version or a delete marker, so this module always lists all versions.

A file's fingerprint consists of its size and ETag, so the archiver can detect changes without downloading the file.

In this module, "retention" refers to the duration of an Object Lock, not to replicad's deletion of old records.
"""

from __future__ import annotations

import os
import re
import shutil
import ssl
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from io import BytesIO
from typing import Any, BinaryIO

import boto3
import botocore.session
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from urllib3.exceptions import HTTPError

from replicad.archive.target import StoredFile, aside_path, scratch_file
from replicad.errors import ColdFileError, OperatorError, TargetError, UnreadableFileError

PROBE = "_replicad-probe"  # query engines ignore names that start with _

#: Errors specific to one object version. Whoever uploads a version can cause them, for example by encrypting it with
#: their own key.
_VERSION_ERRORS = ("AccessDenied", "InvalidArgument", "InvalidRequest", "NoSuchKey", "NoSuchVersion")
_REMEDY = "check the bucket, its permissions and its quota, AWS_ENDPOINT_URL, and the credentials"


def _session() -> boto3.Session:
    """Create a boto3 session that uses the user's CA bundle, if configured.

    Otherwise, the system's CA certificates are preferred to the ones that ship with botocore.
    """
    session = botocore.session.get_session()
    # The ca_bundle variable covers both AWS_CA_BUNDLE and the AWS config file.
    configured = session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE")
    if bundle := configured or ssl.get_default_verify_paths().cafile:
        # Set on the session, so that it also applies to the STS clients that fetch credentials.
        session.set_config_variable("ca_bundle", bundle)
    return boto3.Session(botocore_session=session)


def _drop_malformed_flag(http_response: Any, parsed: dict[str, Any], **_: object) -> None:
    """Remove a listing's IsTruncated unless it is valid, because botocore reads any text but "true" as false."""
    if not re.search(rb"IsTruncated>(true|\s*false\s*)<", http_response.content):
        parsed.pop("IsTruncated", None)


class S3Bucket:
    """The objects under ``s3://BUCKET/PREFIX``. Implements :class:`replicad.archive.target.Target`."""

    def __init__(self, url: str, *, timeout_s: float, lock_s: float | None = None) -> None:
        """``timeout_s`` is the connect and read timeout, and ``lock_s`` is the Object Lock period for new files."""
        self._url = url.rstrip("/")
        self._timeout_s = timeout_s
        self._lock_s = lock_s
        self._bucket, _, prefix = self._url.removeprefix("s3://").partition("/")
        self._prefix = f"{prefix}/" if prefix else ""
        config = Config(connect_timeout=timeout_s, read_timeout=timeout_s, retries={"total_max_attempts": 2})
        try:
            self._s3 = _session().client("s3", config=config)
        except (BotoCoreError, ValueError) as exc:
            raise OperatorError(f"{url}: {exc}; correct the AWS_* variables or ~/.aws/config") from exc
        self._s3.meta.events.register("after-call.s3.ListObjectVersions", _drop_malformed_flag)

    def __str__(self) -> str:
        return self._url

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle only the location. Each process finds its own credentials, so that they are never sent anywhere."""
        return _shared_bucket, (self._url, self._timeout_s)

    def prepare(self) -> None:
        """Raise OperatorError unless the server supports conditional writes and, if requested, Object Lock."""
        # Conditionally create the same object twice. A conforming server rejects at least the second request.
        if self._put(PROBE, BytesIO()) and self._put(PROBE, BytesIO()):
            raise OperatorError(
                f"{self} ignores the If-None-Match header, so archived files could be overwritten; use a newer S3 "
                "server"
            )
        if self._lock_s is not None:
            response = self._call("get_object_lock_configuration", tolerated=("ObjectLockConfigurationNotFoundError",))
            if not response or response["ObjectLockConfiguration"].get("ObjectLockEnabled") != "Enabled":
                raise OperatorError(f"Object Lock is not enabled on bucket {self._bucket}; enable it or omit --lock")

    def check_writable(self, directory: str) -> None:
        """Repeat the conditional write of :meth:`prepare`, which needs the permission but stores nothing."""
        self._put(PROBE, BytesIO())

    def directories(self) -> Sequence[str]:
        """Return the names of all log directories, including those whose files have all been deleted."""
        pages = self._listing("log=", Delimiter="/")
        prefixes = {entry["Prefix"] for page in pages for entry in page.get("CommonPrefixes", ())}
        return sorted(prefix.removeprefix(self._prefix).rstrip("/") for prefix in prefixes)

    def list(self, prefix: str) -> list[StoredFile]:
        """List the files under ``prefix``, including deleted files for which the bucket still has old versions."""
        # All indexed by object key.
        versions: defaultdict[str, list[str]] = defaultdict(list)
        deletions: defaultdict[str, int] = defaultdict(int)
        current: dict[str, str] = {}
        stamps: dict[str, str] = {}
        for page in self._listing(prefix):
            for version in page.get("Versions", ()):  # S3 lists the newest first
                key = version["Key"]
                versions[key].insert(0, version["VersionId"])
                if version["IsLatest"]:
                    etag = version["ETag"].strip('"')
                    current[key] = version["VersionId"]
                    stamps[key] = f"{version['Size']}-{etag}"
            for marker in page.get("DeleteMarkers", ()):
                deletions[marker["Key"]] += 1
        return [
            StoredFile(
                key.removeprefix(self._prefix), tuple(ids), current.get(key), deletions[key], stamps.get(key, "")
            )
            for key, ids in versions.items()
            if not key.endswith("/")  # skip folder placeholders created by web consoles
        ]

    def _listing(self, prefix: str, **options: str) -> Iterator[dict[str, Any]]:
        """Yield the pages of a listing. Raises TargetError unless the last page says that it is the last."""
        page: dict[str, Any] = {}
        with self._as_target_error(prefix):
            paginator = self._s3.get_paginator("list_object_versions")
            for page in paginator.paginate(Bucket=self._bucket, Prefix=self._prefix + prefix, **options):
                yield page
        # boto3 also stops at an empty response, and at a truncated page that does not say where to continue.
        if page.get("IsTruncated") is not False:
            remedy = "try again, and check the S3 server and any proxy in front of it"
            raise TargetError(f"{self}/{prefix}: the listing ended before its last page; {remedy}")

    @contextmanager
    def open(self, path: str, version: str = "") -> Iterator[BinaryIO]:
        """Download an object version to a temporary file, because the Parquet reader needs a seekable file."""
        with scratch_file() as file:
            with self._as_target_error(path), closing(self._body(path, version)) as body:
                shutil.copyfileobj(body, file)
            file.seek(0)
            yield file

    def _body(self, path: str, version: str) -> Any:
        """Open an object version as a byte stream. Raises UnreadableFileError if an error affects only that version."""
        options = {"VersionId": version} if version else {}
        try:
            return self._s3.get_object(Bucket=self._bucket, Key=self._prefix + path, **options)["Body"]
        except ClientError as error:
            code = error.response.get("Error", {}).get("Code", "")
            if code == "InvalidObjectState":
                raise ColdFileError("file is in cold storage and cannot be read until you retrieve it") from error
            if code in _VERSION_ERRORS or code.startswith("KMS."):
                raise UnreadableFileError(f"file cannot be read: {' '.join(str(error).split())}") from error
            raise

    def create(self, path: str, content: BinaryIO) -> bool:
        """Upload a file, applying Object Lock if configured. Return False if the file already exists."""
        if self._lock_s is None:
            return self._put(path, content)
        retention = self._retention()
        return self._put(
            path, content, ObjectLockMode=retention["Mode"], ObjectLockRetainUntilDate=retention["RetainUntilDate"]
        )

    def replace(self, stored: StoredFile, content: BinaryIO) -> bool:
        """Upload a new version that is locked until the same date as the current one. No version is deleted."""
        head = self._call("head_object", stored.path, tolerated=("404",))
        if head is None:
            return False
        _size, _, etag = stored.stamp.partition("-")
        options = {"Body": content, "IfMatch": f'"{etag}"'}
        locked_until = head.get("ObjectLockRetainUntilDate")
        if locked_until and locked_until > datetime.now(UTC):
            options |= {"ObjectLockMode": head["ObjectLockMode"], "ObjectLockRetainUntilDate": locked_until}
        content.seek(0)
        lost_race = ("PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey")
        return self._call("put_object", stored.path, tolerated=lost_race, **options) is not None

    def protect(self, path: str) -> datetime | None:
        """Lock a file if it is not already locked. Return the lock's expiry, or None if locking is disabled."""
        if self._lock_s is None:
            return None
        response = self._call("get_object_retention", path, tolerated=("NoSuchObjectLockConfiguration",))
        retention = response["Retention"] if response else {}
        if retention.get("Mode") != "COMPLIANCE":
            retention = self._retention()
            self._call("put_object_retention", path, Retention=retention)
        locked_until: datetime = retention["RetainUntilDate"]
        return locked_until

    def set_aside(self, stored: StoredFile) -> str:
        """Remove a file from the archive and return the location where its content is preserved."""
        place = f"version {stored.current}"
        if stored.current == "null":  # without versioning, a deletion destroys the content
            aside = aside_path(stored.path)
            self._call("copy_object", aside, CopySource={"Bucket": self._bucket, "Key": self._prefix + stored.path})
            place = f"{self}/{aside}"
        self._call("delete_object", stored.path)
        return place

    def _retention(self) -> dict[str, Any]:
        """Return the settings for a new Object Lock. It uses compliance mode, so no one can shorten it."""
        return {"Mode": "COMPLIANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(seconds=self._lock_s or 0)}

    def _put(self, path: str, content: BinaryIO, **options: object) -> bool:
        """Create an object only if it does not exist. Return whether it was created."""
        content.seek(0)
        response = self._call(
            "put_object", path, tolerated=("PreconditionFailed",), Body=content, IfNoneMatch="*", **options
        )
        return response is not None

    def _call(self, method: str, path: str = "", *, tolerated: tuple[str, ...] = (), **options: object) -> Any:
        """Call a boto3 method on the bucket or an object. Return None if the resulting error is in ``tolerated``."""
        with self._as_target_error(path):
            try:
                key = {"Key": self._prefix + path} if path else {}
                return getattr(self._s3, method)(Bucket=self._bucket, **key, **options)
            except ClientError as error:
                if error.response.get("Error", {}).get("Code") in tolerated:
                    return None
                raise

    @contextmanager
    def _as_target_error(self, path: str) -> Iterator[None]:
        """Convert boto3 errors to TargetError."""
        try:
            yield
        except (BotoCoreError, ClientError, HTTPError) as exc:
            raise TargetError(f"{self}/{path}: {' '.join(str(exc).split())}; {_REMEDY}") from exc


@cache
def _shared_bucket(url: str, timeout_s: float) -> S3Bucket:
    """Return one client for all tasks of a worker, because creating it takes longer than reading a small file."""
    return S3Bucket(url, timeout_s=timeout_s)
