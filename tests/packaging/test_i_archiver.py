"""Tests for the packaged archiver, set up manually against an S3 server whose CA is in the system trust store."""

from __future__ import annotations

import shutil

import pytest

from tests.packaging.cluster import PYTHON, start_one_node
from tests.packaging.lab import Host, ReleaseLab
from tests.packaging.user import readme_command
from tests.support.waiting import eventually_true
from tests.third_party.archive.minio import BUCKET, ENGINES, PASSWORD, TARGET, USER

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(600)]

# Like many private CAs, this one has no keyUsage extension, which Python 3.13's default TLS context would reject.
START_SERVER = f"""
set -e
mkdir -p /srv/certs /srv/data/{BUCKET}
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=private-ca -keyout ca.key -out ca.crt
openssl req -newkey rsa:2048 -nodes -subj /CN=localhost -keyout /srv/certs/private.key |
    openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 1 -extfile <(echo subjectAltName=DNS:localhost) \
    -out /srv/certs/public.crt
systemd-run -E MINIO_ROOT_USER={USER} -E MINIO_ROOT_PASSWORD={PASSWORD} -E MINIO_UPDATE=off -E MINIO_BROWSER=off \
    -E HOME=/root /srv/minio server --certs-dir /srv/certs --address 127.0.0.1:9000 /srv/data
"""
SETTINGS = f"""
REPLICAD_ADDRESS=127.0.0.1:50052
REPLICAD_ARCHIVE_TARGET={TARGET}
AWS_ACCESS_KEY_ID={USER}
AWS_SECRET_ACCESS_KEY={PASSWORD}
AWS_ENDPOINT_URL=https://localhost:9000
"""


def test_s3_over_tls_trusts_the_system_store(lab: ReleaseLab, used: Host) -> None:
    host = lab.boot("s3", on=used)
    shutil.copy(ENGINES / "minio/bin/minio", host.root / "srv")
    host.ssh(START_SERVER)
    start_one_node(host)
    host.ssh("replicad-cli post archived && replicad-cli consumers add archive --from start")
    host.ssh("cat >>/etc/replicad-archive/environment", stdin=SETTINGS)
    is_ready = "curl --fail --cacert ca.crt https://localhost:9000/minio/health/cluster"
    eventually_true(lambda: host.ssh(is_ready, check=False).returncode == 0, what="MinIO to start")

    untrusted = host.ssh(f"set -a; {SETTINGS} replicad-archive run --once {TARGET}", check=False)
    assert "CERTIFICATE_VERIFY_FAILED" in untrusted.stderr

    host.ssh("cp ca.crt /usr/local/share/ca-certificates && update-ca-certificates")
    host.ssh(readme_command("systemctl enable --now replicad-archive", page="docs/use/archive.md"))
    host.ssh("systemctl start replicad-archive-verify && journalctl --sync")
    assert "verified up to offset" in host.output("journalctl --identifier replicad-archive")
    assert host.output(f"find /srv/data/{BUCKET} -name '*.parquet'")

    # MinIO also speaks HTTP/2, which is enough for a gRPC handshake with the default roots.
    channel = 'grpc.secure_channel("localhost:9000", grpc.ssl_channel_credentials())'
    host.ssh(f"{PYTHON} -c 'import grpc; grpc.channel_ready_future({channel}).result(30)'")
    host.die()
