"""Check that clients work in an installation without any extra."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping, Sequence

from replicad.dev import DevCluster
from tests.support.waiting import PATIENCE_S

APPLICATION = """\
import importlib.util, logging, os, sys
from replicad.client import Client
from replicad.logging import AuditHandler

assert not importlib.util.find_spec("tantivy")
with Client() as client:
    posted = client.post("from=library", headers={"by": "library"})
    [record] = client.page(where={"by": "library"}, query="from", min_offset=posted.offset).records
    assert record.event_time()
    if not (pid := os.fork()):
        client.post("from=child")
        client.close()
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0
handler = AuditHandler(spool=sys.argv[1])
logging.getLogger("audit").addHandler(handler)
logging.getLogger("audit").warning("from=handler")
handler.close()
"""


def check_client_only(python: Sequence[str], cluster: DevCluster, env: Mapping[str, str] | None = None) -> None:
    """Use the library, the logging handler and the CLI with an interpreter that lacks the server's libraries."""
    variables = {**os.environ, **cluster.client_env(), **(env or {})}

    def output(*arguments: str) -> str:
        command = [*python, *arguments]
        result = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout

    output("-c", APPLICATION, str(cluster.layout.directory.with_name("spool")))
    output("-m", "replicad.cli", "post", "-w", "all", "from=cli")
    listed = output("-m", "replicad.cli", "list", "--level", "linearizable", "--text", "from")
    assert [line.rpartition("=")[2] for line in listed.splitlines()] == ["library", "child", "handler", "cli"]
    rows = output("-m", "replicad.cli", "status", "--output", "json").splitlines()
    assert [json.loads(row)["node"] for row in rows] == [node.name for node in cluster.nodes]
