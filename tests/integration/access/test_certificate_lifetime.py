"""A cluster with default certificates keeps working when nobody renews them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from replicad.admin.new_cluster import LOOPBACK, issue_certificates
from replicad.security import pki
from tests.support.clocks import DAY_S, LIBRARY, with_clock
from tests.support.gateway import running_gateway
from tests.support.nodes import TOKEN, running_cluster
from tests.support.waiting import PATIENCE_S


@pytest.mark.skipif(LIBRARY is None, reason="requires faketime")
@pytest.mark.timeout(240)
def test_cluster_restarts_and_accepts_posts_after_400_days_and_five_years(tmp_path: Path) -> None:
    clock = tmp_path / "clock"
    clock.write_text("+0\n")
    with running_cluster(tmp_path / "cluster", tls=True, command=with_clock(clock)) as cluster:
        directory = cluster.layout.pki
        issue_certificates(directory, {"gateway": LOOPBACK}, kind=pki.SERVER)
        env = cluster.client_env()
        gateway_program = with_clock(clock, [sys.executable, "-m", "replicad.gateway"])
        gateway_options = (f"--tls-cert={directory}/gateway.crt", f"--tls-key={directory}/gateway.key")
        cli = (sys.executable, "-m", "replicad.cli")
        curl = ("curl", "-fsS", "--noproxy", "*", "--cacert", env["REPLICAD_CA"], "--oauth2-bearer", TOKEN)

        def run(*command: str) -> str:
            return subprocess.check_output(with_clock(clock, command), env=os.environ | env, text=True)

        for days in (400, 5 * 365 + 2):
            cluster.stop(timeout_s=PATIENCE_S)
            clock.write_text(f"+{days * DAY_S}\n")
            cluster.start(timeout_s=PATIENCE_S)
            run(*cli, "post", "--write-concern=all", f"--timeout={PATIENCE_S}s", "over gRPC")
            with running_gateway(tmp_path, env, *gateway_options, program=gateway_program) as gateway:
                run(*curl, "--data-binary", "over HTTPS", f"https://127.0.0.1:{gateway.port}/v1/messages")

            records = map(json.loads, run(*cli, "list", "--output=json").splitlines())
            since = (datetime.now(UTC) + timedelta(days=days - 1)).isoformat()
            assert [record["text"] for record in records if record["time"] > since] == ["over gRPC", "over HTTPS"]
