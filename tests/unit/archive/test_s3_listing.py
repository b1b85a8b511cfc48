"""Test that a listing counts only if the server says that it is complete."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

pytest.importorskip("boto3", reason="only with the extra archive")

from replicad.archive.s3 import S3Bucket
from replicad.errors import TargetError

pytestmark = pytest.mark.extended


def page(name: str, ending: str) -> str:
    version = f"<Key>{name}/f</Key><VersionId>1</VersionId><IsLatest>true</IsLatest><ETag>e</ETag><Size>1</Size>"
    entries = f"<Version>{version}</Version><CommonPrefixes><Prefix>{name}/</Prefix></CommonPrefixes>"
    return f"<ListVersionsResult>{entries}{ending}</ListVersionsResult>"


FIRST_PAGE = page("log=a", "<IsTruncated>true</IsTruncated><NextKeyMarker>log=a/f</NextKeyMarker>")


@pytest.fixture
def bucket(second_page: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Bucket]:
    class TwoPages(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = (second_page if "key-marker" in self.path else FIRST_PAGE).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), TwoPages) as server:
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("no_proxy", "*")
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
        yield S3Bucket("s3://audit", timeout_s=30)
        server.shutdown()


@pytest.mark.parametrize("second_page", [page("log=b", "<IsTruncated>false</IsTruncated>")], ids=["complete"])
def test_all_pages_are_read(bucket: S3Bucket) -> None:
    assert [stored.path for stored in bucket.list("")] == ["log=a/f", "log=b/f"]
    assert bucket.directories() == ["log=a", "log=b"]


@pytest.mark.parametrize(
    "second_page",
    [
        pytest.param("", id="empty"),
        pytest.param("<html><body>Sign in</body></html>", id="from a proxy"),
        pytest.param(page("log=b", ""), id="no flag"),
        pytest.param(page("log=b", "<IsTruncated>True</IsTruncated>"), id="malformed flag"),
        pytest.param(page("log=b", "<IsTruncated>true</IsTruncated>"), id="no marker"),
    ],
)
def test_a_listing_that_ends_early_fails(bucket: S3Bucket) -> None:
    with pytest.raises(TargetError):
        bucket.list("")
    with pytest.raises(TargetError):
        bucket.directories()
