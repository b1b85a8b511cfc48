"""Tests for the CAs that the archiver trusts for S3. SSL_CERT_FILE stands in for the system trust store."""

from __future__ import annotations

import os
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

pytest.importorskip("boto3", reason="only with the extra archive")

from replicad.archive.s3 import S3Bucket
from replicad.errors import TargetError
from tests.support.certificates import issue_node, new_ca


class EmptyBucket(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = b"<ListVersionsResult><IsTruncated>false</IsTruncated></ListVersionsResult>"
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def server_ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Serve an empty bucket over TLS, point boto3 at it, and yield the path of its CA."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name == "REQUESTS_CA_BUNDLE":
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setenv("no_proxy", "*")
    pki = tmp_path / "pki"
    issue_node(new_ca(pki), "s3")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki / "s3.crt", pki / "s3.key")
    with HTTPServer(("127.0.0.1", 0), EmptyBucket) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
        yield str(pki / "ca.crt")
        server.shutdown()


def list_bucket() -> None:
    assert S3Bucket("s3://audit", timeout_s=30).directories() == []


def test_system_store_is_trusted(server_ca: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", server_ca)
    list_bucket()


@pytest.mark.parametrize("system_store", ["other/ca.crt", "missing"])
@pytest.mark.extended
def test_unknown_ca_is_rejected(
    server_ca: str, system_store: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new_ca(tmp_path / "other")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / system_store))
    with pytest.raises(TargetError, match="CERTIFICATE_VERIFY_FAILED"):
        list_bucket()


@pytest.mark.parametrize("setting", ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "ca_bundle"])
@pytest.mark.extended
def test_configured_bundle_overrides_system_store(
    server_ca: str, setting: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new_ca(tmp_path / "other")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "other/ca.crt"))
    if setting == "ca_bundle":
        (tmp_path / "config").write_text(f"[default]\nca_bundle = {server_ca}\n")
    else:
        monkeypatch.setenv(setting, server_ca)
    list_bucket()
