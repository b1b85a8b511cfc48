"""Test the archiver with S3 servers and access policies that differ from MinIO's."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")
pytest.importorskip("boto3", reason="requires the `archive` extra")

from replicad.client import Client
from replicad.dev import DevCluster
from tests.support.archives import archive_program, client_of, erase_on_nodes, restore_all_nodes
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, reconfigure, wait_finished
from tests.support.nodes import running_cluster
from tests.support.s3_server import S3Server, Version, running_s3_server
from tests.support.waiting import eventually_true

TARGET = "s3://audit/log"
RUN = ("run", "--once", TARGET, f"--erasure-key={KEY.public}")


class Site(NamedTuple):
    cluster: DevCluster
    client: Client
    s3: S3Server
    archiver: CommandLine


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with (
        running_s3_server() as s3,
        running_cluster(tmp_path / "cluster", nodes=1, settings={"erasure_keys": [KEY.public]}) as cluster,
        client_of(cluster) as client,
    ):
        client.add_consumer("archive", "start")
        env = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_ENDPOINT_URL": s3.url}
        env |= {"AWS_EC2_METADATA_DISABLED": "true", "no_proxy": "*"}
        yield Site(cluster, client, s3, archive_program(cluster, tmp_path, env))


@pytest.mark.parametrize("server", ["Ceph", "R2"])
def test_an_erasure_reaches_the_bucket(site: Site, tmp_path: Path, server: str) -> None:
    site.s3.has_bare_etags = server == "Ceph"
    site.s3.unimplemented = {"ListBucketVersions", "GetObjectVersion"} if server == "R2" else set()
    offset = site.client.post("canary").offset
    site.archiver.succeeds(*RUN)
    erase_on_nodes(site.cluster, site.client, offset)
    assert site.archiver.run(*RUN).code == 0
    assert site.client.consumer("archive").erasures_finished == 1

    (tmp_path / "policy").write_text(site.client.policy())
    listed = site.archiver.run("list", TARGET, "--policy=policy", "--output=json")
    assert (listed.code, [record["erased"] for record in listed.objects]) == (0, [True]), listed


def test_operations_are_tried_at_startup(site: Site) -> None:
    site.s3.unimplemented = {"If-Match"}
    site.client.post("archived all the same")
    ran = site.archiver.run(*RUN)
    assert (ran.code, site.client.consumer("archive").lag) == (0, 0), ran
    assert "erasures will not reach the archive" in ran.err
    assert "the server lacks PutObject or an option of it" in ran.err
    site.archiver.succeeds("run", "--once", TARGET)

    site.s3.denied = {"GetObjectRetention"}  # although no file is due
    assert "GetObjectRetention" in site.archiver.run("run", "--once", "--lock=1d", TARGET).err


def test_files_are_locked_without_default_checksums(site: Site) -> None:
    site.client.post("locked")
    archiver = site.archiver.with_env(AWS_REQUEST_CHECKSUM_CALCULATION="when_required")
    [file] = archiver.objects("run", "--once", "--lock=1d", TARGET)
    assert site.s3.objects[f"log/{file['path']}"][-1].locked_until


def test_a_lost_order_is_obeyed_with_the_minimal_policy_or_reported(site: Site, tmp_path: Path) -> None:
    cluster, client, s3, archiver = site
    s3.denied = {"GetObjectVersion", "ListBucket"}
    offset = client.post("canary").offset
    archiver.succeeds(*RUN)
    cli = CommandLine.of(cluster)
    cli.succeeds("backup", f"--config={cluster.master.config_file}", f"--out={tmp_path}/backup")
    erase_on_nodes(cluster, client, offset)
    assert archiver.run(*RUN).code == 0

    # Only an old version has the order now. That does not matter while the cluster has it too.
    [versions] = [versions for key, versions in s3.objects.items() if key.endswith(".orders")]
    versions.append(Version(b""))
    assert archiver.run(*RUN).code == 0
    assert not client.consumer("archive").fault

    cluster.kill()
    restore_all_nodes(cluster, tmp_path / "backup")
    client.reset_consumer("archive", "start")
    versions.append(Version(b""))
    assert archiver.run(*RUN).code == 7
    assert "cannot obey the erasure order" in client.consumer("archive").fault

    versions.append(versions[0])
    reconfigure(cluster, erasure_keys=[])
    archiver.run(*RUN)
    eventually_true(lambda: "does not accept them all" in cli.run("status").out, what="the status reports the order")

    reconfigure(cluster, erasure_keys=[KEY.public])
    assert "submitted 1 again" in archiver.run(*RUN).err
    wait_finished(cluster, 1)
    assert not client.consumer("archive").fault
