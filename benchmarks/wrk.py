"""Post over HTTP with the wrk load generator (Debian package: wrk)."""

from __future__ import annotations

import json
import math
import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping

from benchmarks.workloads import WARM_UP_SHARE, Measured
from replicad.errors import OperatorError

UNIQUE = "@UNIQUE@"  # header or body placeholder for 24 digits that are unique per request and valid base64

_SCRIPT = """
local request_text, count = nil, 0
function init() request_text = wrk.format("POST", nil, HEADERS, BODY) end
function request()
  count = count + 1
  return (request_text:gsub("@UNIQUE@@UNIQUE@@UNIQUE@", string.format("RUN%08d", count)))
end
function done(summary, latency)
  local errors, percentiles = summary.errors, {}
  for percent = 1, 100 do percentiles[percent] = latency:percentile(percent) / 1e6 end
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  local seconds = summary.duration / 1e6
  print(string.format("[%d, %f, %d, [%s]]", summary.requests, seconds, failed, table.concat(percentiles, ",")))
end
"""


def is_installed() -> bool:
    return shutil.which("wrk") is not None


def post(url: str, headers: Mapping[str, str], body: str, *, connections: int, seconds: float) -> Measured:
    """Warm up, then post sequentially on each connection. Raises OperatorError if any request fails.

    The duration is rounded to whole seconds for wrk. The result holds latency percentiles 1 to 100 rather than
    individual samples.
    """
    _run(url, headers, body, connections, math.ceil(WARM_UP_SHARE * seconds))
    return _run(url, headers, body, connections, max(1, round(seconds)))


def _run(url: str, headers: Mapping[str, str], body: str, connections: int, seconds: int) -> Measured:
    table = ", ".join(f"[{_lua(name)}] = {_lua(value)}" for name, value in headers.items())
    script = _SCRIPT.replace("RUN", str(time.time_ns() // 1000))
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(f"HEADERS, BODY = {{{table}}}, {_lua(body)}\n{script}")
        file.flush()
        command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout=30s", f"--script={file.name}", url]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OperatorError(f"wrk failed: {done.stderr.strip()}")
    requests, took_s, failed, percentiles_s = json.loads(done.stdout.splitlines()[-1])
    if failed or not requests:
        raise OperatorError(f"{failed} of {requests} requests to {url} failed; see the server's log")
    return Measured(requests, took_s, percentiles_s)


def _lua(text: str) -> str:
    """Quote ASCII text as a Lua string, padding UNIQUE to its final length so that Content-Length is correct."""
    return json.dumps(text.replace(UNIQUE, 3 * UNIQUE))
