"""Tests for signing key rotation through the CLI under load, including repeated steps and kill -9 between steps."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.client import AsyncClient, Unavailable, verify_evidence
from replicad.config.file import load_config
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.core.messages import AppendBatch
from replicad.dev import DevCluster, DevNode
from replicad.log.keyring import Keyring
from replicad.security import tokens_file
from replicad.security.keyring import keys_of, node_key
from replicad.security.pki import Authority
from replicad.security.signing_key import generate, load_signer
from replicad.storage.verify import verify_directory
from tests.support.certificates import issue_client
from tests.support.commandline import CommandLine, CommandResult
from tests.support.fake_master import FakeMaster, MasterLog, signer_of
from tests.support.nodes import (
    TOKEN,
    log_lines,
    raw_logs,
    reload,
    running_cluster,
    verify_node,
    wait_in_sync,
)
from tests.support.rawlog import RawLog, new_id
from tests.support.tuned_node import READY_IMMEDIATELY
from tests.support.waiting import PACE_S, PATIENCE_S, eventually


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DevCluster]:
    with running_cluster(tmp_path / "cluster", settings={"failover": "manual"}) as made:
        yield made


def run(cluster: DevCluster, node: DevNode, *step: str) -> CommandResult:
    """A step of the tool, on that node."""
    return CommandLine.of(cluster).run("keys", "rotate", *step, "--config", str(node.config_file), "--output", "json")


async def step_output(cluster: DevCluster, node: DevNode, step: str) -> dict[str, Any]:
    """Run a step that must succeed, and return its output. A second run must give the same and change nothing."""
    first, second = [await asyncio.to_thread(run, cluster, node, step) for _ in range(2)]
    assert (first.code, first.err) == (0, ""), first
    assert (second.code, second.err) == (0, ""), second
    [fields] = first.objects
    [again] = second.objects
    if step != "retire":  # which has removed the old key's file
        assert fields == again
    assert again["former_keys"] == fields["former_keys"]
    return fields


async def refused(cluster: DevCluster, node: DevNode, step: str, *, because: str) -> None:
    for _ in range(2):
        ran = await asyncio.to_thread(run, cluster, node, step)
        assert ran.code == 3, ran
        assert because in ran.error["message"]
        assert "nothing was changed" in ran.error["message"]


def introduce(cluster: DevCluster, node: DevNode, fields: Mapping[str, Any], *, to: str) -> None:
    """Put the keys that the tool printed into the config of one node."""
    file = cluster.node(to).config_file
    config = yaml.safe_load(file.read_text())
    entry = next(each for each in config["nodes"] if each["name"] == node.name)
    entry["public_key"] = fields["public_key"]
    entry["former_keys"] = fields["former_keys"]
    file.write_text(yaml.safe_dump(config, sort_keys=False))


@asynccontextmanager
async def posting(log: RawLog, *, w: str) -> AsyncIterator[list[int]]:
    """Posts one after the other to the master, none of which may fail or be tried a second time; their offsets."""
    offsets: list[int] = []
    over = asyncio.Event()

    async def post() -> None:
        while not over.is_set():
            offsets.append((await log.post(b"while a key is replaced", w=w, timeout_s=PATIENCE_S)).offset)
            await asyncio.sleep(PACE_S)

    tasks = [asyncio.create_task(post()) for _ in range(2)]
    try:
        yield offsets
    finally:
        over.set()
        await asyncio.gather(*tasks)


async def goes_on(offsets: list[int]) -> None:
    """Wait until several more posts are acknowledged."""
    count = len(offsets) + 10

    async def more() -> bool:
        return len(offsets) >= count

    await eventually(more, what="posts go on")


@pytest.mark.parametrize("name", ["node-1", pytest.param("node-2", marks=pytest.mark.slow)])
@pytest.mark.slow
async def test_the_masters_and_a_workers_key_are_replaced_step_by_step_and_no_post_fails(
    cluster: DevCluster, name: str
) -> None:
    node, others = cluster.node(name), [each.name for each in cluster.nodes if each.name != name]
    old = signer_of(node)
    async with raw_logs(cluster) as logs, posting(logs["node-1"], w="all") as offsets:
        assert (await step_output(cluster, node, "status"))["state"] == "steady"
        await goes_on(offsets)
        prepared = await step_output(cluster, node, "prepare")
        new = load_signer(node.directory / "key.next", name)
        assert prepared["public_key"] == new.verifier.line
        assert prepared["former_keys"] == [{"public_key": old.verifier.line}]
        await refused(cluster, node, "activate", because="this node's config does not list the new key")

        for each in (name, others[0]):
            introduce(cluster, node, prepared, to=each)
        await reload(cluster, name, others[0])
        await refused(cluster, node, "activate", because=f"the config of {others[1]} is missing the new key")
        assert (await step_output(cluster, node, "status"))["unaware"] == [others[1]]
        introduce(cluster, node, {**prepared, "former_keys": []}, to=others[1])  # what is in the log would be refused
        await reload(cluster, others[1])
        await refused(cluster, node, "activate", because=f"the config of {others[1]} is missing the new key")
        introduce(cluster, node, prepared, to=others[1])
        await reload(cluster, others[1])
        await refused(cluster, node, "retire", because="the new key has not been activated yet")

        activated = await step_output(cluster, node, "activate")
        assert (activated["state"], activated["signs_with"]) == ("activated", old.key_id)
        assert signer_of(node).verifier == new.verifier
        await refused(cluster, node, "retire", because=f"{name} may still sign with the old key")
        assert (await step_output(cluster, node, "prepare"))[
            "public_key"
        ] == new.verifier.line  # begins no other rotation
        await reload(cluster, name)
        assert (await step_output(cluster, node, "status"))["signs_with"] == new.key_id
        await goes_on(offsets)

        retired = await step_output(cluster, node, "retire")
        [former] = retired["former_keys"]
        assert former["public_key"] == old.verifier.line
        assert not list(node.directory.glob("key.*"))
        repeated = await asyncio.to_thread(run, cluster, node, "retire")
        assert await step_output(cluster, node, "status") == repeated.objects[0]
        assert repeated.objects[0]["former_keys"] == [former]
        for member in cluster.nodes:
            introduce(cluster, node, retired, to=member.name)
        assert "reload node-1, node-2 and node-3" in (await step_output(cluster, node, "status"))["next"]
        await reload(cluster, *(member.name for member in cluster.nodes))
        over = await step_output(cluster, node, "retire")
        assert (over["state"], over["former_keys"]) == ("steady", [former])
        assert over["next"].startswith("nothing; ")
        await goes_on(offsets)
    async with raw_logs(cluster) as logs:
        level = await wait_in_sync(logs, size=max(offsets) + 1)
    assert level.epoch == 1
    [line] = [line for line in log_lines(node) if " event=rekeyed " in line]
    assert f" key_id={new.key_id} former_key_id={old.key_id} " in f"{line} "
    await asyncio.to_thread(cluster.stop)
    await verifies_up_to(cluster, node, former["until"])
    assert (former["until"] > 0) is (name == "node-1")


async def verifies_up_to(cluster: DevCluster, node: DevNode, until: int) -> None:
    """Check that each directory verifies, and that it fails if the key's limit is one record lower."""
    for each in cluster.nodes:
        await asyncio.to_thread(verify_node, cluster, each)
        assert CommandLine({}).succeeds("verify", "--config", str(each.config_file)).out.startswith("intact but ")
    if until:
        config = load_config(node.config_file, env={})
        keys = {each.name: keys_of(each) for each in config.nodes}
        keys[node.name] = [keys[node.name][0], node_key(config.this_node.former_keys[0].public_key, until - 1)]
        report = verify_directory(node.data_dir, cluster=config.cluster, keyring=Keyring(keys))
        assert report.fault is not None
        assert report.fault.reason.startswith("revoked: ")
        assert report.fault.offset is not None
        assert report.fault.offset < until


async def test_with_tls_rotation_uses_the_configured_ca_and_a_token_or_certificate(
    tmp_path: Path,
) -> None:
    """If the tool reached no node, it could not check which nodes know the new key."""
    tokens = tmp_path / "tokens.yaml"
    tokens_file.add(tokens, Principal("rotator", frozenset({Role.READER}), certificate="rotator"))
    with running_cluster(
        tmp_path / "cluster", tls=True, settings={"failover": "manual", "tokens_file": str(tokens)}
    ) as cluster:
        shown = issue_client(Authority.open(cluster.layout.pki), "rotator")
        by_certificate = {"REPLICAD_CERTIFICATE": str(shown.certificate), "REPLICAD_KEY": str(shown.key)}
        for env in ({"AUTH_TOKEN": TOKEN}, {"REPLICAD_CA": str(shown.ca), **by_certificate}):
            config = str(cluster.nodes[0].config_file)
            step = ("keys", "rotate", "status", "--config", config, "--output", "json")
            ran = await asyncio.to_thread(CommandLine(env).run, *step)
            [fields] = ran.objects
            assert (ran.code, fields["unreachable"], fields["signs_with"]) == (0, [], fields["key_id"]), ran


async def test_worker_rejects_an_unknown_key_backs_off_and_recovers_on_reload(
    cluster: DevCluster,
) -> None:
    """The key file is replaced by hand, and node-3 is not updated. The majority continues without it."""
    master, forgotten = cluster.node("node-1"), cluster.node("node-3")
    fields = await step_output(cluster, master, "prepare")
    for name in ("node-1", "node-2"):
        introduce(cluster, master, fields, to=name)
    await reload(cluster, "node-1", "node-2")
    (master.directory / "key.next").replace(master.directory / "key")
    async with raw_logs(cluster) as logs, posting(logs["node-1"], w="majority") as offsets:
        began = time.monotonic()
        await reload(cluster, "node-1")
        await goes_on(offsets)

        async def refuses(times: int) -> bool:
            reasons = [_reason(line) for line in log_lines(forgotten) if " event=refused " in line]
            return reasons.count("signature") >= times

        await eventually(lambda: refuses(1), what="node-3 refuses")
        stands_at = (await logs["node-3"].status()).size
        await eventually(lambda: refuses(6), what="node-3 refuses again and again")
        assert (await logs["node-3"].status()).size == stands_at

        introduce(cluster, master, fields, to="node-3")
        await reload(cluster, "node-3")

        async def caught_up() -> bool:
            return (await logs["node-3"].status()).size > stands_at

        await eventually(caught_up, what="node-3 takes what the new key signed")
        passed_s = time.monotonic() - began
        await goes_on(offsets)
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs, size=max(offsets) + 1)
    await asyncio.to_thread(cluster.stop)
    tries = [line for line in log_lines(forgotten) if " event=refused " in line]
    count = sum(1 + int((re.search(r" left_out=(\d+)", line) or ["0", "0"])[1]) for line in tries)
    assert count <= 5 + passed_s / 0.25, "after the first few, one in 500 ms, less a jitter of up to half"
    for each in cluster.nodes:
        await asyncio.to_thread(verify_node, cluster, each)


def _reason(line: str) -> str:
    found = re.search(r" reason=(\S+)", line)
    return found[1] if found else ""


async def test_a_node_that_is_down_during_a_rotation_catches_up(cluster: DevCluster) -> None:
    master = cluster.master
    await asyncio.to_thread(cluster.kill, "node-3")
    async with AsyncClient(cluster.client_env()["REPLICAD_ADDRESS"], token=TOKEN, timeout_s=PATIENCE_S) as client:
        await client.post("by the old key")
        early_export = client.evidence()
        await anext(early_export)
        prepared = await step_output(cluster, master, "prepare")
        assert prepared["unreachable"] == ["node-3"]
        for node in cluster.nodes:
            introduce(cluster, master, prepared, to=node.name)
        await reload(cluster, "node-1", "node-2")
        policy = await client.policy()
        late_export = client.evidence()
        lines = [await anext(late_export)]
        await step_output(cluster, master, "activate")
        await reload(cluster, "node-1")
        await client.post("by the new key")

        # An export survives the rotation only if the policy already listed the new key when the export started.
        with pytest.raises(Unavailable, match="policy changed during the export"):
            await anext(early_export)
        lines += [line async for line in late_export]
        assert [record.text for record in verify_evidence(lines, policy)] == ["by the old key"]

        retired = await step_output(cluster, master, "retire")
        assert retired["former_keys"][0]["until"] == 2
        for node in cluster.nodes:
            introduce(cluster, master, retired, to=node.name)
        await reload(cluster, "node-1", "node-2")
        await asyncio.to_thread(cluster.start, "node-3")
        await client.post("to all", write_concern="all")
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs, size=4)
    await asyncio.to_thread(cluster.stop)
    await verifies_up_to(cluster, master, 2)


async def test_a_key_is_not_activated_until_a_majority_knows_it(cluster: DevCluster) -> None:
    """An unreachable node must not count as a node that knows the key."""
    master = cluster.master
    prepared = await step_output(cluster, master, "prepare")
    introduce(cluster, master, prepared, to="node-1")
    await reload(cluster, "node-1")
    for name in ("node-2", "node-3"):
        await asyncio.to_thread(cluster.kill, name)
    await refused(cluster, master, "activate", because="only 1 of 3 voters responded")
    for name in ("node-2", "node-3"):
        await asyncio.to_thread(cluster.start, name)


@pytest.mark.slow
async def test_kill_9_between_the_steps_loses_nothing(cluster: DevCluster) -> None:
    """The master is killed and restarted after every step. The key file is complete at each start."""
    master = cluster.master

    async def kill() -> None:
        await asyncio.to_thread(cluster.kill, "node-1")
        await asyncio.to_thread(cluster.start, "node-1")

    posted: list[int] = []
    async with AsyncClient(cluster.client_env()["REPLICAD_ADDRESS"], token=TOKEN, timeout_s=PATIENCE_S) as client:
        over = asyncio.Event()

        async def post() -> None:
            while not over.is_set():
                posted.append((await client.post("through all of it")).offset)
                await asyncio.sleep(PACE_S)

        task = asyncio.create_task(post())
        prepared = await step_output(cluster, master, "prepare")
        await kill()
        for node in cluster.nodes:
            introduce(cluster, master, prepared, to=node.name)
            await reload(cluster, node.name)
        await kill()
        await step_output(cluster, master, "activate")
        await kill()  # which stands for the reload
        retired = await step_output(cluster, master, "retire")
        await kill()
        for node in cluster.nodes:
            introduce(cluster, master, retired, to=node.name)
        await kill()
        await reload(cluster, "node-2", "node-3")
        assert (await step_output(cluster, master, "status"))["next"].startswith("nothing; ")
        over.set()
        await task
    assert len(set(posted)) == len(posted)
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs, size=max(posted) + 1)
    await asyncio.to_thread(cluster.stop)
    await verifies_up_to(cluster, master, retired["former_keys"][0]["until"])


async def test_key_file_that_the_config_does_not_trust_is_rejected(cluster: DevCluster) -> None:
    master = cluster.master
    key, good = master.directory / "key", master.directory / "good"
    signer = signer_of(master)
    async with raw_logs(cluster) as logs:
        key.rename(good)
        for make in (lambda: None, lambda: generate("node-1", key), lambda: key.chmod(0o644)):
            make()
            await reload(cluster, "node-1")
            assert (await logs["node-1"].status()).key_id == signer.key_id
            assert (await logs["node-1"].post(b"goes on", w="all", timeout_s=PATIENCE_S)).nodes == 3
        assert "key_refused" in [each.reason for each in (await logs["node-1"].status()).problems]
        lines = [line for line in log_lines(master) if " event=key_refused " in line]
        assert ["no such key file" in lines[0], "but the config lists" in lines[1], "chmod 600" in lines[2]] == [
            True
        ] * 3
        assert all(f" key_id={signer.key_id}" in line for line in lines)

        key.unlink()
        introduce(cluster, master, _without(signer.verifier.line, generate("node-1", key)), to="node-1")
        key.unlink()
        await reload(cluster, "node-1")
        [line] = [line for line in log_lines(master) if " event=reload_refused " in line]
        assert "the node would be left without a signing key" in line
        assert (await logs["node-1"].post(b"goes on", w="all", timeout_s=PATIENCE_S)).nodes == 3


def _without(old: str, new: str) -> dict[str, Any]:
    """Return a config that no longer trusts the node's key."""
    return {"public_key": new, "former_keys": [{"public_key": old, "until": 1}]}


async def test_forged_batch_of_a_stolen_old_key_is_rejected_and_changes_nothing(tmp_path: Path) -> None:
    """The worker rejects batches beyond `until` that a fake master signs with the old key."""
    with running_cluster(tmp_path / "cluster", start=(), settings={"tuning": READY_IMMEDIATELY}) as cluster:
        worker = cluster.node("node-2")
        stolen = signer_of(cluster.master)
        new_line = generate("node-1", tmp_path / "new")
        fields = {"public_key": new_line, "former_keys": [{"public_key": stolen.verifier.line, "until": 4}]}
        introduce(cluster, cluster.master, fields, to="node-2")
        await asyncio.to_thread(cluster.start, "node-2")

        history = MasterLog(stolen)
        async with RawLog(worker.address, token=TOKEN) as log:
            async with FakeMaster(worker.address, token=TOKEN) as thief:
                await thief.promised(1)
                await thief.append(history.batch(new_id(), new_id()), history.batch(new_id()))
                for forged in (history.copy().batch(new_id(), new_id()),):  # one record of it would be beyond
                    before = await log.status()
                    await thief.send(AppendBatch(forged, 0))
                    answer = await thief.rejection()
                    assert answer.reason == "revoked"
                    assert (
                        f"signed with key {stolen.key_id} of node-1, which is valid only below offset 4" in answer.text
                    )
                    after = await log.status()
                    assert (after.size, after.root, after.epoch) == (before.size, before.root, before.epoch)

            last = history.batch(new_id())
            honest = history.copy(signer=load_signer(tmp_path / "new", "node-1"))
            async with FakeMaster(worker.address, token=TOKEN) as master:
                await master.promised(1)
                await master.append(last, honest.batch(new_id(), new_id()))
            async with FakeMaster(worker.address, token=TOKEN) as thief:
                await thief.promised(2)
                forged = honest.copy(signer=stolen).batch(new_id(), epoch=2)
                await thief.send(AppendBatch(forged, 0))
                assert (await thief.rejection()).reason == "revoked"
            assert (await log.status()).size == 6
        assert [_reason(line) for line in log_lines(worker) if " event=refused " in line] == ["revoked"] * 2
