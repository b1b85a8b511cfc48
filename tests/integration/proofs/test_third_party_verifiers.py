"""Test that third-party libraries verify receipts and checkpoints, for old records and across upgrade and failover."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from replicad import __version__
from replicad.client import AsyncClient, Receipt
from replicad.dev import DevCluster
from replicad.log.checkpoint import parse_checkpoint
from replicad.log.policy import parse_policy
from replicad.log.receipt import parse_receipt
from tests.faults.release import on_previous_release, previous_release
from tests.support.gateway import running_gateway
from tests.support.nodes import PATIENT, TOKEN, running_cluster
from tests.support.old_records import OLD_HEADERS, OLD_ID, OLD_PAYLOAD, write_old_records
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S

SIGSTORE = "@sigstore/verify@3.1.1"  # the program calls its internal modules
#: Usage: POLICY RECEIPT
WITH_SIGSTORE = r"""
const { readFileSync } = require("fs"), { createPublicKey } = require("crypto");
const [policy, receipt] = process.argv.slice(2).map((file) => readFileSync(file, "utf8"));
const logs = [...policy.matchAll(/^log (\S+?)\+(\w{8})\+(\S+)/gm)].map(([, name, id, key]) => {
  const jwk = { kty: "OKP", crv: "Ed25519", x: Buffer.from(key, "base64").subarray(1).toString("base64url") };
  const publicKey = createPublicKey({ key: jwk, format: "jwk" });
  return { logID: Buffer.from(id, "hex"), baseURL: `https://${name}`, publicKey };
});
const end = receipt.indexOf("\n\n"), [, extra, index, ...hashes] = receipt.slice(0, end).split("\n");
const entry = {
  canonicalizedBody: Buffer.from(extra.slice(6), "base64").subarray(0, -16),
  inclusionProof: {
    logIndex: index.slice(6),
    hashes: hashes.map((hash) => Buffer.from(hash, "base64")),
    checkpoint: { envelope: receipt.slice(end + 2) },
  },
};
const checkpoint = require("@sigstore/verify/dist/tlog/checkpoint.js").verifyCheckpoint(entry, logs);
require("@sigstore/verify/dist/tlog/merkle.js").verifyMerkleInclusion(entry, checkpoint);
"""
#: Usage: POLICY OLD NEW, where NEW has a consistency proof. Prints a policy and a note that Go has signed.
CONSISTENCY = r"""
package main
import ("crypto/rand"; "fmt"; "os"; "strconv"; "strings"; "golang.org/x/mod/sumdb/note"; "golang.org/x/mod/sumdb/tlog")
func must[T any](value T, err error) T { if err != nil { panic(err) }; return value }
func read(number int) string { return string(must(os.ReadFile(os.Args[number]))) }
func main() {
    var keys []note.Verifier
    for _, line := range strings.Split(read(1), "\n") {
        if strings.HasPrefix(line, "log ") { keys = append(keys, must(note.NewVerifier(line[4:]))) }
    }
    open := func(text string) (int64, tlog.Hash) {
        lines := strings.Split(must(note.Open([]byte(text), note.VerifierList(keys...))).Text, "\n")
        return must(strconv.ParseInt(lines[1], 10, 64)), must(tlog.ParseHash(lines[2]))
    }
    head, newer, _ := strings.Cut(read(3), "\n\n")
    var proof tlog.TreeProof
    for _, line := range strings.Split(head, "\n")[1:] { proof = append(proof, must(tlog.ParseHash(line))) }
    oldSize, oldRoot := open(read(2))
    size, root := open(newer)
    must(0, tlog.CheckTree(proof, size, root, oldSize, oldRoot))
    private, public, _ := note.GenerateKey(rand.Reader, "example.org/log")
    text := &note.Note{Text: fmt.Sprintf("example.org/log\n%d\n%s\n", size, root)}
    fmt.Printf("log %s\nquorum none\n\n%s", public, must(note.Sign(text, must(note.NewSigner(private)))))
}
"""


@pytest.fixture
def tools(tmp_path: Path) -> Path:
    """A directory with the Go program of docs/use/receipts.md, built with its command, and the two above."""
    if not (shutil.which("npm") and Path("/usr/share/gocode/src/golang.org/x/mod").exists()):
        pytest.skip("install npm and golang-golang-x-mod-dev")
    page = (ROOT / "docs/use/receipts.md").read_text()
    [program], [build] = re.findall(r"```go\n(.*?)```", page, re.DOTALL), re.findall(r"GO111MODULE=.*", page)
    for name, text in {"verify.go": program, "consistency.go": CONSISTENCY, "sigstore.cjs": WITH_SIGSTORE}.items():
        (tmp_path / name).write_text(text)
    script = f"{build}; {build.replace('verify', 'consistency')}; gofmt -d verify.go"
    assert subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, text=True) == ""
    subprocess.run(["npm", "install", "--prefix", tmp_path, "--no-audit", "--ignore-scripts", SIGSTORE], check=True)
    return tmp_path


def accepted(tools: Path, receipt: str, payload: bytes) -> tuple[bool, bool]:
    """Return whether the Go program accepts the receipt, and whether Sigstore's verifier does."""
    (tools / "receipt").write_text(receipt)
    (tools / "payload").write_bytes(payload)
    go, node = (
        subprocess.run([*program, "policy", "receipt", "payload"], cwd=tools, check=False).returncode == 0
        for program in (["./verify"], ["node", "sigstore.cjs"])
    )
    return go, node


async def upgrade_under_load(old: DevCluster, new: DevCluster, client: AsyncClient) -> None:
    """Upgrade node-2 and node-1 while node-3 is down, and then node-3. No post may fail or be lost."""
    ids: list[str] = []

    async def load() -> None:
        while True:
            ids.append((await client.post("under load", headers={"kind": "load"})).id)
            await asyncio.sleep(0.01)

    async with asyncio.TaskGroup() as tasks:
        loading = tasks.create_task(load())
        for name in ("node-2", "node-1"):
            await asyncio.to_thread(old.stop, name)
            await asyncio.to_thread(new.start, name, timeout_s=PATIENCE_S)
            await client.post("all nodes store this", write_concern="all")
        await asyncio.to_thread(old.stop, "node-3")
        await client.post("node-3 is down")
        await asyncio.to_thread(new.start, "node-3", timeout_s=PATIENCE_S)
        await client.policy()
        loading.cancel()
    assert [each.id async for each in client.list(level="linearizable", headers={"kind": "load"})][: len(ids)] == ids


@pytest.mark.slow
async def test_go_and_sigstore_accept_receipts_across_an_upgrade_and_a_failover(tools: Path) -> None:
    if why := previous_release(tools / "previous"):
        pytest.skip(why)
    with running_cluster(tools / "cluster", settings=PATIENT, start=[]) as cluster:
        old = await asyncio.to_thread(on_previous_release, cluster, tools / "previous")
        write_old_records(cluster)
        await asyncio.to_thread(old.start, timeout_s=PATIENCE_S)
        async with AsyncClient([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S) as client:
            assert (await client.status()).version != __version__
            first = await client.post(OLD_PAYLOAD, id=OLD_ID, headers=OLD_HEADERS, write_concern="all")
            former_policy = await client.policy()
            await upgrade_under_load(old, cluster, client)
            assert (await client.post(OLD_PAYLOAD, id=OLD_ID, headers=OLD_HEADERS)).duplicate
            assert await client.policy() == former_policy
            (tools / "policy").write_text(policy := await client.policy())
            receipts = [await client.receipt(first.id), await client.receipt((await client.post("new")).id)]
            (tools / "old").write_text((before := await client.checkpoint()).note)
            await asyncio.to_thread(cluster.kill, (await client.status()).master)
            receipts += [
                await client.receipt((await client.post("after the failover")).id),
                await client.receipt(first.id),
            ]
            assert await client.policy() == policy
        with running_gateway(tools, cluster.client_env()) as gateway:
            url = f"/v1/checkpoint?old_size={before.size}"
            async with (
                gateway.client() as http,
                http.session.get(url, headers={"Authorization": f"Bearer {TOKEN}"}) as got,
            ):
                (tools / "new").write_bytes(await got.read())
    check_with_tools(tools, receipts)


def check_with_tools(tools: Path, receipts: list[Receipt]) -> None:
    assert [parse_receipt(text).leaf[0] for text, _ in receipts] == [1, 2, 2, 1]
    for text, record in receipts:
        assert accepted(tools, text, record.payload) == (True, True)
    assert accepted(tools, text.replace("index 1\n", "index 2\n"), record.payload) == (False, False)
    assert not accepted(tools, text, b"by 0.9")[0]
    assert not accepted(tools, text[: text.rindex("— ")], record.payload)[0], "one cosignature is too few"
    out = subprocess.check_output(["./consistency", "policy", "old", "new"], cwd=tools, text=True)
    policy, _, note = out.partition("\n\n")
    assert parse_policy(policy).verify(parse_checkpoint(note)).checkpoint.origin == "example.org/log"
