"""Tests for access through nginx, using the configurations in docs/operate/monitoring.md and gateway.md."""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest

from replicad.client import Client, Unavailable
from replicad.dev import DevCluster
from tests.support.commandline import CommandLine
from tests.support.gateway import running_gateway
from tests.support.nodes import TOKEN
from tests.support.ports import free_ports
from tests.support.programs import ROOT
from tests.support.rawlog import new_id
from tests.support.waiting import PATIENCE_S, eventually_true

NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx") or ""

pytestmark = pytest.mark.skipif(not NGINX, reason="nginx is not installed")


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@contextmanager
def nginx(directory: Path, cluster: DevCluster, upstreams: Sequence[str]) -> Iterator[str]:
    """Run nginx in front of these three addresses, and yield its own."""
    [recipe] = re.findall(r"```nginx\n(.*?)```", (ROOT / "docs/operate/monitoring.md").read_text(), re.DOTALL)
    [port], pki = free_ports(1), cluster.layout.directory / "pki"
    for documented, ours in {
        **{f"node-{number}.example.org:50052": each for number, each in enumerate(upstreams, start=1)},
        "listen 50052": f"listen 127.0.0.1:{port}",
        "log.example.org": "localhost",
        "/etc/nginx/replicad-ca": f"{pki}/ca",
        "/etc/nginx/replicad": f"{pki}/node-1",
    }.items():
        assert documented in recipe
        recipe = recipe.replace(documented, ours)
    with running_nginx(directory, recipe, port) as address:
        yield address


@contextmanager
def running_nginx(directory: Path, recipe: str, port: int) -> Iterator[str]:
    """Run nginx with this content of its block ``http``, and yield its address."""
    paths = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {paths} {recipe} }}"
    )

    def listens() -> bool:
        assert process.poll() is None
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([NGINX, "-e", "stderr", "-p", directory, "-c", "nginx.conf"]) as process:
        try:
            eventually_true(listens, what="nginx listens")
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()


@pytest.mark.slow
def test_a_long_stream_of_posts_and_its_records_pass(cluster: DevCluster, tmp_path: Path) -> None:
    with nginx(tmp_path, cluster, [node.address for node in cluster.nodes]) as address:
        cli, line = CommandLine.of(cluster).with_env(REPLICAD_ADDRESS=address), b"x" * 100_000
        posted = cli.objects("post", "--lines", stdin=b"\n".join([line] * 50))
        with Client(address, token=TOKEN, ca=cluster.layout.ca_file) as client:
            records = client.list(posted[0]["offset"], level="linearizable")
            assert [record.payload for record in records] == [line] * 50


def test_calls_are_unavailable_if_nginx_reaches_no_node(cluster: DevCluster, tmp_path: Path) -> None:
    with nginx(tmp_path, cluster, [f"127.0.0.1:{port}" for port in free_ports(3)]) as address:
        ran = CommandLine.of(cluster).run("post", "--address", address, "--timeout", "1s", "text")
        assert ran.code in (7, 9), ran
        with Client(address, token=TOKEN, ca=cluster.layout.ca_file, timeout_s=0.5) as client:
            for call in client.status, lambda: list(client.list()):
                with pytest.raises(Unavailable):
                    call()


def test_each_id_reaches_the_gateway_unchanged_below_a_path(cluster: DevCluster, tmp_path: Path) -> None:
    [recipe] = re.findall(r"```nginx\n(.*?)```", (ROOT / "docs/operate/gateway.md").read_text(), re.DOTALL)
    [port] = free_ports(1)
    prefix = new_id()
    with Client(cluster.master.address, token=TOKEN, ca=cluster.layout.ca_file, timeout_s=PATIENCE_S) as client:
        posts = [client.post("x", id=prefix + end) for end in ("/b", "//b", "/./b", "/c/../b", "%2Fb", "/b?c+d")]

    def get(path: str) -> str:
        request = Request(f"http://127.0.0.1:{port}/audit/v1/{path}", headers={"Authorization": f"Bearer {TOKEN}"})
        with urlopen(request, timeout=PATIENCE_S) as response:  # noqa: S310
            return str(response.read().decode())

    with running_gateway(tmp_path, cluster.client_env()) as gateway:
        location = recipe.replace("http://127.0.0.1:8080", gateway.url)
        with running_nginx(tmp_path, f"server {{ listen 127.0.0.1:{port}; {location} }}", port):
            for posted in posts:
                encoded = quote(posted.id, safe="")
                assert json.loads(get(f"records/{encoded}"))["offset"] == posted.offset
                assert f"\nindex {posted.offset}\n" in get(f"receipts/{encoded}")
                assert f"\nindex {posted.offset}\n" in get(f"receipts?id={encoded}")
