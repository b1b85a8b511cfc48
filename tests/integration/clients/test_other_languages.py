"""Run the examples in docs/use/other-languages.md across a master failure, and lint the public .proto file."""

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
#: The same in Go. First, an error that is final must end a call.
GO_WRITERS = """
package main
import ("context"; "fmt"; "io"; "os"; "strings"; "sync"; "sync/atomic"; pb "replicad/v1")
import ("google.golang.org/grpc"; "google.golang.org/grpc/credentials"; "google.golang.org/grpc/metadata")
func main() {
    tls, _ := credentials.NewClientTLSFromFile(os.Getenv("REPLICAD_CA"), "")
    log, _ := Dial(strings.Split(os.Getenv("REPLICAD_ADDRESS"), ","), grpc.WithTransportCredentials(tls))
    ctx := metadata.AppendToOutgoingContext(context.Background(), "authorization", "Bearer "+os.Getenv("AUTH_TOKEN"))
    _, _, err := Call(ctx, log.Post, &pb.PostRequest{})
    if !strings.Contains(err.Error(), "InvalidArgument") { panic(err) }
    var count atomic.Int64; var ended atomic.Bool; var writers sync.WaitGroup
    post := func() {
        id := fmt.Sprint("from-go-", count.Add(1)-1)
        posted, _, err := Call(ctx, log.Post, &pb.PostRequest{Id: id, Payload: []byte(id)})
        if err != nil { panic(err) }
        fmt.Println(posted.Offset, id)
    }
    writers.Add(8)
    for n := 0; n < 8; n++ { go func() { for !ended.Load() { post() }; post(); writers.Done() }() }
    io.ReadAll(os.Stdin); ended.Store(true); writers.Wait()
}
"""


def examples(language: str) -> list[str]:
    """Return the page's blocks of code in a language."""
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/use/other-languages.md").read_text(), re.DOTALL)


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the npm packages, and the files that the page names."""
    if not shutil.which("npm"):
        pytest.skip("npm is not installed")
    directory = tmp_path_factory.mktemp("node")
    subprocess.run(["npm", "install", "--prefix", directory, "--no-audit", "--ignore-scripts", *PACKAGES], check=True)
    shutil.copy(ROOT / "proto/replicad/v1/log.proto", directory)
    client, example, bulk = examples("js")
    for name, text in {"replicad": client, "example": example, "bulk": bulk, "writers": WRITERS}.items():
        (directory / f"{name}.mjs").write_text(text)
    return directory


@pytest.fixture
def go_project(tmp_path: Path) -> Path:
    """A directory with the programs example and writers, built with the page's commands."""
    if not Path("/usr/share/gocode/src/google.golang.org/grpc").exists():
        pytest.skip("Debian's Go packages are not installed")
    shutil.copy(ROOT / "proto/replicad/v1/log.proto", tmp_path)
    client, example = examples("go")
    assert len(client.splitlines()) <= 60
    for name, text in {"replicad": client, "example": example, "writers": GO_WRITERS}.items():
        (tmp_path / f"{name}.go").write_text(text)
    [build] = [block.partition(". replicad-dev/env")[0] for block in examples("sh") if "go build" in block]
    script = f"{build} go build -o writers writers.go replicad.go; gofmt -d replicad.go example.go"
    assert subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, text=True) == ""
    return tmp_path


@asynccontextmanager
async def bash(script: str, directory: Path, env: dict[str, str]) -> AsyncIterator[asyncio.subprocess.Process]:
    pipe = subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        "bash", "-c", script, cwd=directory, env=env, stdin=pipe, stdout=pipe, start_new_session=True
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()


async def next_line(process: asyncio.subprocess.Process) -> str:
    """Return the next line of output; "" at its end."""
    assert process.stdout
    return (await asyncio.wait_for(process.stdout.readline(), PATIENCE_S)).decode().strip()


async def kill_the_master_under(directory: Path, cluster: DevCluster, *, example: str, writers: str) -> set[str]:
    """Check that the ``example`` command sees each post from ``writers`` once and in order. Return the IDs."""
    env = os.environ | cluster.client_env()
    async with bash(example, directory, env) as reader:
        assert re.fullmatch(r"listed \d+ hello", await next_line(reader))
        async with bash(writers, directory, env) as writer:
            posted = [await next_line(writer) for _ in range(50)]
            await asyncio.to_thread(cluster.kill, "node-1")
            assert writer.stdin
            writer.stdin.close()
            while line := await next_line(writer):
                posted.append(line)
            assert await writer.wait() == 0
        posted.sort(key=lambda line: int(line.split()[0]))
        assert [await next_line(reader) for _ in posted] == [f"new {line}" for line in posted]
    ids = {line.split()[1] for line in posted}
    assert len(ids) == len(posted)
    return ids


@pytest.mark.slow
async def test_node_js_loses_nothing_and_gets_nothing_twice(project: Path, cluster: DevCluster) -> None:
    ids = await kill_the_master_under(project, cluster, example="node example.mjs", writers="node writers.mjs")
    assert ids == {f"from-node-{n}" for n in range(len(ids))}


@pytest.mark.slow  # it compiles gRPC
async def test_go_loses_nothing_and_gets_nothing_twice(go_project: Path, cluster: DevCluster) -> None:
    ids = await kill_the_master_under(go_project, cluster, example="./example", writers="./writers")
    assert ids == {f"from-go-{n}" for n in range(len(ids))}


#: Posts 20 messages, each after a line or the end of the standard input; then other content with the first id.
CURL_WRITER = """
. ./replicad.sh
for ((n = 0; n < 20; n++)); do read -r; echo "$(post "from-curl-$n" "from-curl-$n") from-curl-$n"; done
post from-curl-0 other; echo "conflict $?"
"""


@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("jq")), reason="curl or jq is not installed")
async def test_curl_loses_nothing_and_gets_nothing_twice(tmp_path: Path, cluster: DevCluster) -> None:
    client, example = examples("bash")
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


def test_the_example_for_many_messages_posts_them(project: Path, cluster: DevCluster) -> None:
    output = subprocess.check_output(
        ["node", "bulk.mjs"], cwd=project, env=os.environ | cluster.client_env(), text=True
    )
    assert re.fullmatch(r"posted 5000 messages from offset \d+ on\n", output)
