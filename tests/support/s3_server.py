"""An in-memory S3 server with the peculiarities of services that cannot run here. Other tests use a real MinIO."""

from __future__ import annotations

import threading
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import md5
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

LOCKED_UNTIL = "x-amz-object-lock-retain-until-date"


class Version(NamedTuple):
    content: bytes
    locked_until: str = ""

    @property
    def etag(self) -> str:
        return md5(self.content, usedforsecurity=False).hexdigest()


class Rejected(Exception):
    """Raised with the HTTP status and the S3 error code."""


@dataclass
class S3Server:
    """One bucket. Operations are named after their IAM actions."""

    has_bare_etags: bool = False  # older Ceph gateways and DigitalOcean Spaces
    denied: set[str] = field(default_factory=set)
    unimplemented: set[str] = field(default_factory=set)  # may also contain "If-Match"
    objects: dict[str, list[Version]] = field(default_factory=dict)
    url: str = ""

    def respond(self, method: str, target: str, headers: Mapping[str, str], body: bytes) -> bytes:
        url = urlsplit(target)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        key = unquote(url.path).removeprefix("/").partition("/")[2]
        action = _action_of(method, query)
        if action in self.denied:
            raise Rejected(403, "AccessDenied")
        if action in self.unimplemented or ("if-match" in headers and "If-Match" in self.unimplemented):
            raise Rejected(501, "NotImplemented")
        if action == "PutObject":
            self._put(key, headers, body)
            return b""
        if action.startswith("List"):
            return self._list(query, has_versions=action == "ListBucketVersions")
        if action == "GetBucketObjectLockConfiguration":
            return b"<Configuration><ObjectLockEnabled>Enabled</ObjectLockEnabled></Configuration>"
        if key not in self.objects:
            raise Rejected(404, "NoSuchKey")
        version = self.objects[key][int(query.get("versionId", -1))]
        if action == "GetObjectRetention":
            date = f"<RetainUntilDate>{version.locked_until}</RetainUntilDate>"
            return f"<Retention><Mode>COMPLIANCE</Mode>{date}</Retention>".encode()
        return version.content

    def _put(self, key: str, headers: Mapping[str, str], body: bytes) -> None:
        version = Version(body, headers.get(LOCKED_UNTIL, ""))
        has_checksum = any(name.startswith("x-amz-checksum-") for name in headers)
        has_md5 = headers.get("content-md5") == b64encode(bytes.fromhex(version.etag)).decode()
        if version.locked_until and not (has_checksum or has_md5):
            raise Rejected(400, "InvalidRequest")
        if "if-none-match" in headers and key in self.objects:
            raise Rejected(412, "PreconditionFailed")
        if "if-match" in headers:
            etag = self.objects[key][-1].etag
            if headers["if-match"] != (etag if self.has_bare_etags else f'"{etag}"'):
                raise Rejected(412, "PreconditionFailed")
        self.objects.setdefault(key, []).append(version)

    def _list(self, query: Mapping[str, str], *, has_versions: bool) -> bytes:
        prefix = query["prefix"]
        entries = []
        for key, versions in sorted(self.objects.items()):
            if not key.startswith(prefix):
                continue
            if "delimiter" in query:
                folder = prefix + key.removeprefix(prefix).partition("/")[0]
                entries.append(f"<CommonPrefixes><Prefix>{folder}/</Prefix></CommonPrefixes>")
                continue
            for number, version in reversed(list(enumerate(versions))):
                is_latest = number == len(versions) - 1
                fields = f'<Key>{key}</Key><ETag>"{version.etag}"</ETag><Size>{len(version.content)}</Size>'
                if has_versions:
                    fields += f"<VersionId>{number}</VersionId><IsLatest>{str(is_latest).lower()}</IsLatest>"
                    entries.append(f"<Version>{fields}</Version>")
                elif is_latest:
                    entries.append(f"<Contents>{fields}</Contents>")
        return f"<Listing><IsTruncated>false</IsTruncated>{''.join(entries)}</Listing>".encode()


def _action_of(method: str, query: Mapping[str, str]) -> str:
    by_parameter = {
        "versions": "ListBucketVersions",
        "list-type": "ListBucket",
        "object-lock": "GetBucketObjectLockConfiguration",
        "retention": "GetObjectRetention",
        "versionId": "GetObjectVersion",
    }
    default = "PutObject" if method == "PUT" else "GetObject"
    return next((action for name, action in by_parameter.items() if name in query), default)


@contextmanager
def running_s3_server() -> Iterator[S3Server]:
    s3 = S3Server()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            request = self.rfile.read(int(headers.get("content-length", 0)))
            try:
                status = 200
                body = s3.respond(self.command, self.path, headers, request)
            except Rejected as rejection:
                status, code = rejection.args
                body = f"<Error><Code>{code}</Code><Message>rejected</Message></Error>".encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

        def do_HEAD(self) -> None:
            self.do_GET()

        def do_PUT(self) -> None:
            self.do_GET()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        s3.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
        try:
            yield s3
        finally:
            server.shutdown()
