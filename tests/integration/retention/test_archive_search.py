"""Test that `replicad-archive list` and `count` print exactly what `replicad-cli` prints."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest
import yaml

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

from replicad.archive.layout import directory_of
from replicad.archive.target import Directory
from replicad.cli.archive import command
from replicad.cli.main import main as cli_main
from replicad.client import Client, NewMessage
from replicad.dev import DevCluster
from replicad.security import signing_key
from tests.support import query_model
from tests.support.archives import ArchiverRound, client_of, erase_on_nodes, restore_all_nodes
from tests.support.nodes import edit_config, running_cluster, verify_node
from tests.support.results import all_posted

FILTERS = [[], [], ["--stream=t.*"], ["--author=token"], ["--clock=event", "--until=1700000003"], ["--before=150"]]
RESULTS = [
    ["list"],
    ["list", "--output=json", "--newest-first", "--limit=7"],
    ["list", "--output=csv", "--from=40"],
    ["list", "--output=csv", "--timezone=Asia/Tokyo"],
    ["list", "--last=9", "--limit=4"],
    ["list", "--order=event", "--fields=@offset,@event_time,a"],
    ["list", "--order=event", "--last=9"],
    ["list", "--order=event", "--newest-first", "--limit=9"],
    ["count"],
    ["count", "--by=a", "--by=b", "--output=csv"],
    ["count", "--by=@stream", "--distinct=a", "--top=2"],
    ["count", "--by=b", "--sum=a", "--rarest=3"],
    ["count", "--every=1d"],
    ["count", "--by=a", "--by=b", "--by=@stream", "--seen"],
    ["count", "--by=a", "--new-since=2023-11-14T22:13:22Z", "--output=csv"],
    ["count", "--extract=(?P<word>ann[a-z]*)", "--by=word"],
]


def post_random(client: Client, random: Random) -> None:
    size = client.status().size
    new = []
    for offset in range(size, size + 80):
        start = random.choice(list(query_model.ID_STARTS))
        record = query_model.KnownRecord(random, offset=offset, author="token", arrival_ms=0, id_start=start)
        headers = {key: value for key, value in record.headers.items() if not key.startswith("replicad:")}
        new.append(NewMessage(record.payload, record.id, headers))
    all_posted(client.post_many(new))


def test_random_searches_agree_after_an_erasure_a_rotation_and_a_restore(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(1)
    monkeypatch.chdir(tmp_path)
    with running_cluster(tmp_path / "cluster", nodes=1) as cluster, client_of(cluster) as client:
        config = f"--config={cluster.master.config_file}"
        for name, value in cluster.client_env().items():
            monkeypatch.setenv(name, value)

        def post_and_compare(*options: str) -> None:
            post_random(client, random)
            ArchiverRound(client, Directory(tmp_path / "archive"))
            Path("policy").write_text(client.policy())
            searches = [["list", "--id=key"], ["count", "--id=key", "--author=token"], ["list", "@erased:true"]]
            for result in RESULTS * 2:
                searches.append([*result, query_model.random_query(random, levels=2).text, *random.choice(FILTERS)])
            capsys.readouterr()
            for name, *arguments in searches:
                assert cli_main([name, *arguments]) == 0
                expected = capsys.readouterr().out
                assert command.main([name, "archive", "--policy=policy", *options, *arguments]) == 0
                assert capsys.readouterr().out == expected, arguments

        client.add_consumer("archive", "start")
        client.post("from a shipper", id=f"key~{'a' * 24}")
        post_and_compare()

        client.post("exact", id="key")
        erase_on_nodes(cluster, client, 20)
        post_and_compare()

        rotate_key(cluster)
        client.post("before the backup")
        assert cli_main(["backup", config, "--out=backup"]) == 0
        post_and_compare()

        cluster.kill()
        restore_all_nodes(cluster, tmp_path / "backup")
        client.reset_consumer("archive", client.consumer("archive").position)
        post_and_compare(f"--log={directory_of(client.checkpoint().origin)}")


def rotate_key(cluster: DevCluster) -> None:
    """Replace the signing key of the only node."""
    node = cluster.master
    cluster.stop()
    [entry] = yaml.safe_load(node.config_file.read_text())["nodes"]
    entry["former_keys"] = [{"public_key": entry["public_key"], "until": verify_node(cluster, node).records}]
    (node.directory / "key").unlink()
    entry["public_key"] = signing_key.generate(node.name, node.directory / "key")
    edit_config(node, nodes=[entry])
    cluster.start()
