"""Run the examples of docs/use/other-languages.md while the master is killed, and lint the public .proto file."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from replicad.dev import DevCluster
from tests.support.gateway import running_gateway
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S

PACKAGES = ("@grpc/grpc-js@1.14.7", "@grpc/proto-loader@0.8.1", "@bufbuild/buf@1.76.0")
#: Eight callers post until the end of the standard input, and then once more.
WRITERS = """
import { call } from "./replicad.mjs";
let count = 0, ended = false;
process.stdin.on("end", () => ended = true).resume();
async function post() {
  const id = `from-node-${count++}`;
  console.log((await call("post", { id, payload: Buffer.from(id) })).offset, id);
}
await Promise.all(Array.from({ length: 8 }, async () => { while (!ended) await post(); await post(); }));
"""


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the npm packages, and the files that the page names."""
    if not shutil.which("npm"):
        pytest.skip("npm is not installed")
    folder = tmp_path_factory.mktemp("node")
    subprocess.run(["npm", "install", "--prefix", folder, "--no-audit", "--ignore-scripts", *PACKAGES], check=True)
    shutil.copy(ROOT / "proto/replicad/v1/log.proto", folder)
    client, example = re.findall(r"```js\n(.*?)```", (ROOT / "docs/use/other-languages.md").read_text(), re.DOTALL)
    for name, text in {"replicad": client, "example": example, "writers": WRITERS}.items():
        (folder / f"{name}.mjs").write_text(text)
    return folder


@asynccontextmanager
async def node(script: Path, cluster: DevCluster) -> AsyncIterator[asyncio.subprocess.Process]:
    env, pipe = os.environ | cluster.client_env(), subprocess.PIPE
    process = await asyncio.create_subprocess_exec("node", script, cwd=script.parent, env=env, stdin=pipe, stdout=pipe)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def next_line(process: asyncio.subprocess.Process) -> str:
    """Return the next line of output; "" at its end."""
    assert process.stdout
    return (await asyncio.wait_for(process.stdout.readline(), PATIENCE_S)).decode().strip()


async def test_node_js_loses_nothing_and_gets_nothing_twice(project: Path, cluster: DevCluster) -> None:
    async with node(project / "example.mjs", cluster) as reader:
        assert re.fullmatch(r"listed \d+ hello", await next_line(reader))
        async with node(project / "writers.mjs", cluster) as writers:
            posted = [await next_line(writers) for _ in range(50)]
            await asyncio.to_thread(cluster.kill, "node-1")
            assert writers.stdin
            writers.stdin.close()
            while line := await next_line(writers):
                posted.append(line)
            assert await writers.wait() == 0
        assert {line.split()[1] for line in posted} == {f"from-node-{n}" for n in range(len(posted))}
        posted.sort(key=lambda line: int(line.split()[0]))
        assert [await next_line(reader) for _ in posted] == [f"new {line}" for line in posted]


#: Posts 20 messages, each after a line or the end of the standard input; then other content with the first id.
CURL_WRITER = """
. ./replicad.sh
for ((n = 0; n < 20; n++)); do read -r; echo "$(post "from-curl-$n" "from-curl-$n") from-curl-$n"; done
post from-curl-0 other; echo "conflict $?"
"""


@asynccontextmanager
async def bash(script: str, folder: Path, env: dict[str, str]) -> AsyncIterator[asyncio.subprocess.Process]:
    pipe = subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        "bash", "-c", script, cwd=folder, env=env, stdin=pipe, stdout=pipe, start_new_session=True
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()


@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("jq")), reason="curl or jq is not installed")
async def test_curl_loses_nothing_and_gets_nothing_twice(tmp_path: Path, cluster: DevCluster) -> None:
    page = (ROOT / "docs/use/other-languages.md").read_text()
    client, example = re.findall(r"```bash\n(.*?)```", page, re.DOTALL)
    assert len(client.splitlines()) <= 30
    (tmp_path / "replicad.sh").write_text(client)
    with running_gateway(tmp_path, cluster.client_env()) as gateway:
        env = os.environ | cluster.client_env() | {"REPLICAD_HTTP": gateway.url, "no_proxy": "*"}
        async with bash(example, tmp_path, env) as reader, bash(CURL_WRITER, tmp_path, env) as writer:
            assert writer.stdin
            assert re.fullmatch(r"listed \d+ hello", await next_line(reader))
            writer.stdin.write(b"post\n" * 19)
            posted = [await next_line(writer) for _ in range(5)]
            await asyncio.to_thread(cluster.kill, "node-1")
            writer.stdin.close()
            posted += [await next_line(writer) for _ in range(15)]
            assert await next_line(writer) == "conflict 1"
            assert [line.split()[1] for line in posted] == [f"from-curl-{n}" for n in range(20)]
            assert [await next_line(reader) for _ in posted] == [f"new {line}" for line in posted]


def test_buf_lint_accepts_the_public_api(project: Path) -> None:
    subprocess.run([project / "node_modules/.bin/buf", "lint"], cwd=ROOT / "proto", check=True)
