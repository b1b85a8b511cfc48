"""Tests for `replicad-cli import`, with a real gateway."""

from __future__ import annotations

import bz2
import gzip
import lzma
import os
import shutil
import struct
import subprocess
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest
import zstandard

from replicad.client import Client
from replicad.config.role import Role
from replicad.errors import ExitCode
from tests.support.commandline import CommandLine
from tests.support.gateway import TOKEN, add_token, running_gateway, set_streams
from tests.support.nodes import PATIENT, running_cluster
from tests.support.waiting import PATIENCE_S, eventually_true

#: How the guide of release 0.7 imported each file.
CURL = """curl -fsS --globoff -u ":$AUTH_TOKEN" -X POST --upload-file "$1" \
    --url-query "file=$(uname -n)$(realpath "$1")" "$REPLICAD_HTTP/v1/batch?$2" """


class Stage(NamedTuple):
    cli: CommandLine
    client: Client
    reader_token: str
    slow_token: str
    limited_token: str

    def payloads(self, stream: str) -> list[bytes]:
        return [record.payload for record in self.client.list(stream=stream, level="linearizable")]


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    tokens = tmp_path_factory.mktemp("import") / "tokens.yaml"
    reader_token = add_token(tokens, "reader", Role.READER)
    slow_token = add_token(tokens, "slow", Role.WRITER, rate=3000)
    limited_token = add_token(tokens, "limited", Role.WRITER)
    set_streams(tokens, limited_token, "own")
    with (
        running_cluster(tokens.parent / "dev", settings={**PATIENT, "tokens_file": str(tokens)}) as cluster,
        running_gateway(tokens.parent, cluster.client_env()) as gateway,
        Client([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        cli = CommandLine.of(cluster).with_env(REPLICAD_HTTP=gateway.url)
        yield Stage(cli, client, reader_token, slow_token, limited_token)


def lines(day: str, count: int = 2) -> bytes:
    line = f"{day} 09:30:00 web-1 sshd[%d]: Invalid user mira from 192.0.2.7 port 4022\n"
    return "".join(line % number for number in range(count)).encode()


def test_rotated_logs_are_imported_once_oldest_first(stage: Stage, tmp_path: Path) -> None:
    compressions: list[Callable[[bytes], bytes]] = [
        bz2.compress,
        lzma.compress,
        zstandard.compress,
        gzip.compress,
        bytes,
    ]
    expected = b""
    for day, suffix, compress in zip(range(10, 15), ("5.bz2", "4.xz", "3.zst", "2.gz", "1"), compressions, strict=True):
        path = tmp_path / f"auth.log.{suffix}"
        path.write_bytes(compress(lines(f"Mar {day}")))
        os.utime(path, (day * 86_400,) * 2)
        expected += lines(f"Mar {day}")
    (tmp_path / "loop").symlink_to(tmp_path)
    (tmp_path / "current").symlink_to(tmp_path / "auth.log.1")
    (tmp_path / "empty.log").touch()
    arguments = ("import", "--stream", "rotated", "--timezone", "Asia/Shanghai", "--year", "2025", str(tmp_path))

    preview = stage.cli.objects(*arguments, "--dry-run")
    assert [file["entries"] for file in preview] == [2, 2, 2, 2, 2, 0]
    assert preview[0]["sample"][0]["event_time"] == "2025-03-10T01:30:00.000Z"
    assert preview[0]["sample"][0]["fields"]["source.ip"] == ["192.0.2.7"]
    assert stage.payloads("rotated") == []

    assert stage.cli.succeeds(*arguments).out.endswith("imported 6 files: 10 new records\n")
    assert [file["duplicates"] for file in stage.cli.objects(*arguments)] == [2, 2, 2, 2, 2, 0]
    assert stage.payloads("rotated") == expected.splitlines()
    period = ("--since", "2025-03-10", "--until", "2025-03-11", "--timezone", "+09:00", "--clock", "event")
    [counts] = stage.cli.objects("count", "--stream", "rotated", "--every", "1mo", "--level", "linearizable", *period)
    assert counts["rows"] == [{"time": "2025-03-01T00:00:00.000+09:00", "values": [], "count": 2}]


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_files_that_curl_has_imported_are_skipped(stage: Stage, tmp_path: Path) -> None:
    event = b'{"user": "mira", "eventTime": "2025-03-14T09:30:00Z", "eventID": "1"}'
    path = tmp_path / "a [1] & b+ü%41.json.gz"
    path.write_bytes(gzip.compress(b'{"Records": [%b, %b]}' % (event, event)))
    query = "stream=curl&each=/Records&header=user:/user"
    subprocess.run(["sh", "-c", CURL, "sh", path, query], env=stage.cli.env | {"no_proxy": "*"}, check=True)
    [file] = stage.cli.objects("import", "--stream=curl", "--each=/Records", "--header=user:/user", str(tmp_path))
    assert (file["records"], file["duplicates"]) == (2, 2)


def test_rerun_completes_a_killed_import(stage: Stage, tmp_path: Path) -> None:
    content = lines("Mar 14", 12_000)
    (tmp_path / "auth.log").write_bytes(content)
    arguments = ("import", "--stream", "killed", str(tmp_path))
    cli = stage.cli.with_env(AUTH_TOKEN=stage.slow_token)
    with cli.started(*arguments):
        eventually_true(lambda: bool(stage.payloads("killed")), what="the first record")
    [file] = cli.objects(*arguments)
    assert file["duplicates"] > 0
    assert stage.payloads("killed") == content.splitlines()


def test_nothing_of_a_bad_file_is_imported(stage: Stage, tmp_path: Path) -> None:
    intact = gzip.compress(lines("Mar 14", 20_000))
    bad_files = {
        "checksum.gz": intact[:-8] + bytes(8),
        "truncated.gz": intact[:-100],
        "truncated.xz": lzma.compress(lines("Mar 14", 20_000))[:-20],
        "truncated.json": b'[{"a": 1}, {"a": 2},',
        "cut-in-event.json": b'[{"a": 1}, {"a": 2',
        "missing-quote.json": b'[{"a": 1}, {"a: 2}, {"a": 3}]',
        "second-stream.bz2": bz2.compress(b"first\n") + b"X" + bz2.compress(b"second\n")[1:],
        "appended.xz": lzma.compress(b"first\n") + b"a line that was appended later\n",
        "archive.zip": b"PK\x03\x04",
        "wtmp": struct.pack("<ii32s4s32s", 7, 4711, b"pts/0", b"ts/0", b"mira").ljust(384, b"\0"),
    }
    for name, content in bad_files.items():
        (tmp_path / name).write_bytes(content)
    (tmp_path / "dangling").symlink_to("missing")
    (tmp_path / "outside").symlink_to(__file__)
    (tmp_path / "good.xz").write_bytes(lzma.compress(b"good\n") + bytes(8) + lzma.compress(b"padded\n"))
    (tmp_path / os.fsdecode(b"not-utf8-\xff")).write_bytes(b"odd name\n")
    result = stage.cli.run("import", "--stream", "bad", "--allow-undated", str(tmp_path))
    assert result.code == ExitCode.STORAGE
    for name in [*bad_files, "dangling", "outside"]:
        assert f"skipping {tmp_path}/{name}: " in result.err
    assert stage.payloads("bad") == [b"good", b"padded", b"odd name"]


def test_older_gateway_is_refused(stage: Stage, tmp_path: Path) -> None:
    (tmp_path / "auth.log").write_bytes(lines("Mar 14"))
    bodies = []

    class OldGateway(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            bodies.append(self.headers.get("Content-Length"))
            self.send_response(404)
            self.end_headers()
            self.wfile.write(b'{"name": "NOT_FOUND", "detail": "unknown path"}')

    with ThreadingHTTPServer(("127.0.0.1", 0), OldGateway) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stage.cli.fails(ExitCode.CONFIG, "import", f"--gateway=http://127.0.0.1:{server.server_port}", str(tmp_path))
        server.shutdown()
    assert set(bodies) == {"0"}


def test_mistakes_in_the_setup_fail_at_once(stage: Stage) -> None:
    for token in (stage.reader_token, "wrong"):
        stage.cli.with_env(AUTH_TOKEN=token).fails(ExitCode.DENIED, "import", __file__)
    stage.cli.with_env(AUTH_TOKEN=stage.limited_token).fails(ExitCode.DENIED, "import", "--stream=other", __file__)
    stage.cli.fails(ExitCode.TRY_AGAIN, "import", "--gateway", "http://127.0.0.1:1", __file__)
    stage.cli.fails(ExitCode.USAGE, "import", "--gateway", "http://192.0.2.1", __file__)
    stage.cli.fails(ExitCode.USAGE, "import", "--each", "Records", __file__)


def test_post_notes_that_its_argument_names_a_file(stage: Stage) -> None:
    result = stage.cli.run("post", "--stream", "name", __file__)
    assert (result.code, "replicad-cli import" in result.err) == (0, True)
    assert stage.payloads("name") == [__file__.encode()]
