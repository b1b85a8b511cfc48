"""The OpenTelemetry SDKs for Python and Node.js send their log records."""

from __future__ import annotations

import json
import os
import subprocess
from collections import Counter

import pytest

from tests.sources.rig import SHIPPERS, Rig, program
from tests.support.waiting import PATIENCE_S, eventually_true

#: Each program emits a log record for each line of its input.
PYTHON = """
import sys
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
provider = LoggerProvider()
provider.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter(), schedule_delay_millis=50))
for line in sys.stdin:
    provider.get_logger("shop").emit(body=line.strip(), severity_text="INFO", attributes={"user": "anna", "tries": 3})
provider.shutdown()
"""
NODE = """
const { LoggerProvider, BatchLogRecordProcessor } = require("@opentelemetry/sdk-logs");
const { OTLPLogExporter } = require("@opentelemetry/exporter-logs-otlp-http");
const { resourceFromAttributes } = require("@opentelemetry/resources");
const processor = new BatchLogRecordProcessor({ exporter: new OTLPLogExporter(), scheduledDelayMillis: 50 });
const resource = resourceFromAttributes({ "service.name": process.env.OTEL_SERVICE_NAME });
const provider = new LoggerProvider({ processors: [processor], resource });
const attributes = { user: "anna", tries: 3 };
require("node:readline").createInterface({ input: process.stdin })
  .on("line", (body) => provider.getLogger("shop").emit({ body, severityText: "INFO", attributes }))
  .on("close", () => provider.shutdown());
"""


def start(rig: Rig, language: str, code: str) -> subprocess.Popen[str]:
    env = dict(line.split("=", 1) for line in rig.documented("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT").splitlines())
    env |= {"OTEL_SERVICE_NAME": "shop", "no_proxy": "*", "REQUESTS_CA_BUNDLE": "", "CURL_CA_BUNDLE": ""}
    if language == "Python":
        command = [program(SHIPPERS / "python/bin/python"), "-c", code]
    else:
        command = [program("node"), "--eval", code]
        env |= {"OTEL_EXPORTER_OTLP_LOGS_TIMEOUT": "60000", "NODE_PATH": str(SHIPPERS / "node/node_modules")}
    return subprocess.Popen(command, env=os.environ | env, stdin=subprocess.PIPE, text=True, bufsize=1)


@pytest.mark.parametrize(("language", "code"), [("Python", PYTHON), ("Node.js", NODE)], ids=["Python", "Node.js"])
def test_every_log_record_arrives_across_a_failover(rig: Rig, language: str, code: str) -> None:
    written: list[str] = []
    with start(rig, language, code) as sender:
        assert sender.stdin
        for round_number in range(6):
            lines = [f"login {len(written) + n} failed" for n in range(150) for _ in range(2)]
            if round_number == 3:
                rig.kill_the_master()
            sender.stdin.write("".join(f"{line}\n" for line in lines))
            written.extend(lines)
            if round_number == 1:
                rig.kill_the_master()
            eventually_true(lambda: len(rig.records()) >= len(written), what="the log records have arrived")
        sender.stdin.close()
        assert sender.wait(PATIENCE_S) == 0
    stored = [json.loads(record.payload) for record in rig.records()]
    assert Counter(each["body"] for each in stored) == Counter(written)
    assert (stored[0]["attributes"], stored[0]["scope"]) == ({"user": "anna", "tries": 3}, {"name": "shop"})
    assert rig.records()[0].headers["service.name"] == "shop"


def test_equal_events_of_one_millisecond_in_equal_requests_all_arrive(rig: Rig) -> None:
    with start(rig, "Node.js", NODE.replace("BatchLog", "SimpleLog")) as sender:
        sender.communicate("login failed\n" * 25, timeout=PATIENCE_S)
    eventually_true(lambda: len(rig.records()) == 25, what="25 records")
