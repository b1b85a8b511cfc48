"""Archive storage in an S3-compatible bucket.

Object Lock protects only individual object versions. A plain PUT or DELETE can still hide a locked version from readers
by adding a newer version or a delete marker, so this module lists all versions. On a server without
versioning, such as Cloudflare R2, each file has one version, whose ID is the empty string.

A file's fingerprint consists of its size and ETag, so the archiver can detect changes without downloading the file.

In this module, "retention" refers to the duration of an Object Lock, not to replicad's deletion of old records.
"""

from __future__ import annotations

import hashlib
import shutil
from base64 import b64encode
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from io import BytesIO
from typing import Any, BinaryIO

from botocore.exceptions import ClientError

from replicad.archive.target import StoredFile, aside_path, find, scratch_file
from replicad.errors import OperatorError, TargetError
from replicad.net import s3

PROBE = "_replicad-probe"  # query engines ignore names that start with _
LOCK_PROBE = f"{PROBE}-lock"


class S3Bucket:
    """The objects under ``s3://BUCKET/PREFIX``. Implements :class:`replicad.archive.target.Target`."""

    def __init__(self, url: str, *, timeout_s: float, lock_s: float | None = None) -> None:
        """``timeout_s`` is the connect and read timeout, and ``lock_s`` is the Object Lock period for new files."""
        self._url = url.rstrip("/")
        self._timeout_s = timeout_s
        self._lock_s = lock_s
        self._bucket, _, prefix = self._url.removeprefix("s3://").partition("/")
        self._prefix = f"{prefix}/" if prefix else ""
        self._s3 = s3.new_client(url, timeout_s=timeout_s)
        self._has_versions = True  # until the server says otherwise

    def __str__(self) -> str:
        return self._url

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle only the location. Each process finds its own credentials, so that they are never sent anywhere."""
        return _shared_bucket, (self._url, self._timeout_s)

    def prepare(self) -> None:
        """Try each operation that archiving needs. Raises OperatorError if a safeguard is missing, or TargetError."""
        # Conditionally create the same object twice. A conforming server rejects at least the second request.
        if self._put(PROBE, BytesIO()) and self._put(PROBE, BytesIO()):
            raise OperatorError(
                f"{self} ignores the If-None-Match header, so archived files could be overwritten; use a newer S3 "
                "server"
            )
        self.list(PROBE)
        self._call("get_object", PROBE)["Body"].close()  # with SSE-KMS, reading needs a permission of its own
        if self._lock_s is not None:
            response = self._call("get_object_lock_configuration", tolerated=("ObjectLockConfigurationNotFoundError",))
            if not response or response["ObjectLockConfiguration"].get("ObjectLockEnabled") != "Enabled":
                raise OperatorError(f"Object Lock is not enabled on bucket {self._bucket}; enable it or omit --lock")
            self.create(LOCK_PROBE, BytesIO())
            self.protect(LOCK_PROBE)

    def check_replaceable(self) -> None:
        """Replace the empty object that :meth:`prepare` has created."""
        # Another archiver's probe does not interfere, unless encryption gives each version its own ETag.
        for _ in range(2):
            stored = find(self, PROBE)
            if stored and self.replace(stored, BytesIO()):
                return
        raise TargetError(f"{self} rejects an upload with a correct If-Match header; use a newer S3 server")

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
        """Yield the pages of a listing, in the form of ListObjectVersions. Raises TargetError."""
        url = f"{self}/{prefix}"
        options |= {"Bucket": self._bucket, "Prefix": self._prefix + prefix}
        if self._has_versions:
            pages = s3.listing(self._s3, "list_object_versions", url, **options)
            try:
                yield next(pages)
            except TargetError as error:
                if not s3.is_not_implemented(error.__cause__):
                    raise
                self._has_versions = False
            else:
                yield from pages
                return
        for page in s3.listing(self._s3, "list_objects_v2", url, **options):
            versions = [{**entry, "VersionId": "", "IsLatest": True} for entry in page.get("Contents", ())]
            yield {**page, "Versions": versions}

    @contextmanager
    def open(self, path: str, version: str = "") -> Iterator[BinaryIO]:
        """Download an object version to a temporary file, because the Parquet reader needs a seekable file."""
        with scratch_file() as file:
            with s3.as_target_error(f"{self}/{path}"), closing(self._body(path, version)) as body:
                shutil.copyfileobj(body, file)
            file.seek(0)
            yield file

    def _body(self, path: str, version: str) -> Any:
        """Open an object version as a byte stream. Raises UnreadableFileError if an error affects only that version."""
        options = {"VersionId": version} if version else {}
        return s3.object_body(self._s3, Bucket=self._bucket, Key=self._prefix + path, **options)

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
        options = {"Body": content, **self._checksum(content)}
        locked_until = head.get("ObjectLockRetainUntilDate")
        if locked_until and locked_until > datetime.now(UTC):
            options |= {"ObjectLockMode": head["ObjectLockMode"], "ObjectLockRetainUntilDate": locked_until}
        lost_race = ("PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey")
        # RFC 9110 requires the quotes, but older Ceph gateways and DigitalOcean Spaces compare them as part of the tag.
        for tag in (f'"{etag}"', etag):
            content.seek(0)
            if self._call("put_object", stored.path, tolerated=lost_race, IfMatch=tag, **options) is not None:
                return True
        return False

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
        if stored.current in ("null", ""):  # without versioning, a deletion destroys the content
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
        options |= self._checksum(content)
        content.seek(0)
        response = self._call(
            "put_object", path, tolerated=("PreconditionFailed",), Body=content, IfNoneMatch="*", **options
        )
        return response is not None

    def _checksum(self, content: BinaryIO) -> dict[str, Any]:
        """Return a Content-MD5 option if boto3 is configured to send no checksum, because Object Lock requires one.

        It is not sent in addition to boto3's checksum, because some servers reject a request that has two.
        """
        if getattr(self._s3.meta.config, "request_checksum_calculation", None) != "when_required":
            return {}
        content.seek(0)
        md5 = hashlib.file_digest(content, lambda: hashlib.md5(usedforsecurity=False))  # type: ignore[arg-type] # all our files have readinto
        return {"ContentMD5": b64encode(md5.digest()).decode()}

    def _call(self, method: str, path: str = "", *, tolerated: tuple[str, ...] = (), **options: object) -> Any:
        """Call a boto3 method on the bucket or an object. Return None if the resulting error is in ``tolerated``."""
        with s3.as_target_error(f"{self}/{path}"):
            try:
                key = {"Key": self._prefix + path} if path else {}
                return getattr(self._s3, method)(Bucket=self._bucket, **key, **options)
            except ClientError as error:
                if s3.error_code(error) in tolerated:
                    return None
                raise


@cache
def _shared_bucket(url: str, timeout_s: float) -> S3Bucket:
    """Return one client for all tasks of a worker, because creating it takes longer than reading a small file."""
    return S3Bucket(url, timeout_s=timeout_s)
