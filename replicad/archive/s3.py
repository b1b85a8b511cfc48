"""Archive storage in an S3-compatible bucket.

Object Lock protects only individual object versions. A plain PUT or DELETE can still hide a locked version from readers
by adding a newer version or a delete marker, so this module always lists all versions.

A file's fingerprint consists of its size and ETag, so the archiver can detect changes without downloading the file.

In this module, "retention" refers to the duration of an Object Lock, not to replicad's deletion of old records.
"""

from __future__ import annotations

import shutil
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from io import BytesIO
from typing import Any, BinaryIO

from botocore.exceptions import ClientError

from replicad.archive.target import StoredFile, aside_path, scratch_file
from replicad.errors import OperatorError
from replicad.net import s3

PROBE = "_replicad-probe"  # query engines ignore names that start with _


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
        """Yield the pages of a listing. Raises TargetError."""
        url = f"{self}/{prefix}"
        return s3.listing(
            self._s3, "list_object_versions", url, Bucket=self._bucket, Prefix=self._prefix + prefix, **options
        )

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
