"""Check the gateway against its OpenAPI document, with schemathesis."""

from __future__ import annotations

import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from replicad.dev import DevCluster
from replicad.gateway.tuning import GatewayTuning
from tests.support.gateway import TOKEN, running_gateway
from tests.support.programs import ROOT

NOT_CHECKED = (
    "positive_data_acceptance",  # a schema cannot say, for example, which write concerns the cluster can meet
    "ignored_auth",  # it would only measure the delay of failed logins
    "not_a_server_error",  # a short timeout or a future min_offset is a 5xx; running_gateway finds bugs in the log
)
CONFIG = """
[generation]
allow-extra-parameters = false # unknown HTTP headers are valid

[[operations]]
include-operation-id = "stream"
enabled = false # it never ends
"""


@pytest.mark.skipif(find_spec("schemathesis") is None, reason="schemathesis is not installed")
@pytest.mark.slow
def test_the_gateway_conforms_to_its_openapi_document(cluster: DevCluster, tmp_path: Path) -> None:
    (tmp_path / "schemathesis.toml").write_text(CONFIG)
    with running_gateway(tmp_path, cluster.client_env(), tuning=GatewayTuning(call_s=0.2)) as gateway:
        command = [
            *(sys.executable, "-m", "schemathesis.cli", "run", f"{gateway.url}/openapi.json"),
            *(
                "--header",
                f"Authorization: Bearer {TOKEN}",
                "--checks",
                "all",
                "--exclude-checks",
                ",".join(NOT_CHECKED),
            ),
            *("--seed", "1", "--max-examples", "10", "--phases", "examples,coverage,fuzzing"),
            *("--suppress-health-check", "all", "--request-timeout", "120", "--no-color"),
        ]
        env = os.environ | {"no_proxy": "*"}
        ran = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    print(ran.stdout)
    assert ran.returncode == 0, ran.stderr
    operations = (ROOT / "replicad/gateway/openapi.yaml").read_text().count("operationId:")
    assert f"Tested: {operations - CONFIG.count('enabled = false')}\n" in ran.stdout
