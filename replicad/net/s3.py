"""The S3 client that the archive and imports share. boto3 reads the endpoint and credentials from the environment."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any

import boto3
import botocore.session
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from urllib3.exceptions import HTTPError

from replicad.errors import ColdFileError, OperatorError, TargetError, UnreadableFileError

#: Errors specific to one object version. Whoever uploads a version can cause them, for example by encrypting it with
#: their own key.
_VERSION_ERRORS = ("AccessDenied", "InvalidArgument", "InvalidRequest", "NoSuchKey", "NoSuchVersion")
#: How servers reject the trailing checksum that boto3 adds to an upload by default.
_CHECKSUM_ERRORS = ("XAmzContentSHA256Mismatch", "MissingContentLength")
_REMEDY = "check the bucket, its permissions and its quota, AWS_ENDPOINT_URL, and the credentials"


def new_client(url: str, *, timeout_s: float, attempts: int = 2) -> Any:
    """Return a boto3 client. ``timeout_s`` is the connect and read timeout. Raises OperatorError."""
    config = Config(connect_timeout=timeout_s, read_timeout=timeout_s, retries={"total_max_attempts": attempts})
    try:
        client = _session().client("s3", config=config)
    except (BotoCoreError, ValueError) as exc:
        raise OperatorError(f"{url}: {_error_text(exc)}; correct the AWS_* variables or ~/.aws/config") from exc
    for operation in ("ListObjectVersions", "ListObjectsV2"):
        client.meta.events.register(f"after-call.s3.{operation}", _drop_malformed_flag)
    return client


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


def listing(client: Any, method: str, url: str, **options: str) -> Iterator[dict[str, Any]]:
    """Yield the pages of a listing of ``url``. Raises TargetError unless the last page says that it is the last."""
    page: dict[str, Any] = {}
    with as_target_error(url):
        for page in client.get_paginator(method).paginate(**options):
            yield page
    # boto3 also stops at an empty response, and at a truncated page that does not say where to continue.
    if page.get("IsTruncated") is not False:
        remedy = "try again, and check the S3 server and any proxy in front of it"
        raise TargetError(f"{url}: the listing ended before its last page; {remedy}")


def object_body(client: Any, **options: str) -> Any:
    """Open an object as a byte stream. Raises UnreadableFileError if an error affects only this version of it."""
    try:
        return client.get_object(**options)["Body"]
    except ClientError as error:
        code = error_code(error)
        if code == "InvalidObjectState":
            raise ColdFileError("file is in cold storage and cannot be read until you retrieve it") from error
        if code in _VERSION_ERRORS or code.startswith("KMS."):
            raise UnreadableFileError(f"file cannot be read: {_error_text(error)}") from error
        raise


def error_code(error: BaseException | None) -> str:
    """Return the code of a server's error, such as NoSuchKey, or "" for any other exception."""
    return str(error.response.get("Error", {}).get("Code", "")) if isinstance(error, ClientError) else ""


@contextmanager
def as_target_error(url: str) -> Iterator[None]:
    """Convert boto3 errors to TargetError."""
    try:
        yield
    except (BotoCoreError, ClientError, HTTPError) as exc:
        raise TargetError(f"{url}: {_error_text(exc)}; {_remedy_for(exc)}") from exc


def is_not_implemented(error: BaseException | None) -> bool:
    """Return whether the server lacks the requested operation, or one of its options."""
    if not isinstance(error, ClientError):
        return False
    status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
    return error_code(error) == "NotImplemented" or status == HTTPStatus.NOT_IMPLEMENTED


def _remedy_for(error: Exception) -> str:
    if not isinstance(error, ClientError):
        return _REMEDY
    if error_code(error) in _CHECKSUM_ERRORS or "checksum" in str(error).lower():
        return "if the server does not support boto3's checksums, set AWS_REQUEST_CHECKSUM_CALCULATION=when_required"
    if is_not_implemented(error):
        return f"the server lacks {error.operation_name} or an option of it that replicad needs; use another S3 server"
    if "kms" in str(error).lower():
        return "check the bucket's KMS key; writing needs kms:GenerateDataKey, and reading needs kms:Decrypt"
    return _REMEDY


def _error_text(error: Exception) -> str:
    """Return an error on one line. boto3 quotes malformed credentials, and the endpoint with any password in it."""
    text = re.sub(r"(?s)(Invalid header value).*", r"\1; check the credentials for line breaks", str(error))
    return " ".join(re.sub(r"(?<=://)[^/\s]*@", "", text).split()).rstrip(".")
