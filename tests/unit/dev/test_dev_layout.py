"""Tests for the directory layout of a development cluster."""

import os
import subprocess
import sysconfig
import time
from datetime import timedelta
from pathlib import Path

import pytest

from replicad.config.file import load_config
from replicad.dev import layout
from replicad.errors import ConfigError, OperatorError
from replicad.files import has_dev_cluster
from replicad.security.id_key import load_id_key
from replicad.security.pki import Authority
from replicad.server.transport.tls import load as load_identity
from tests.support.certificates import issue_node, now


def test_a_new_cluster_has_a_valid_config_for_each_node_and_the_first_is_master(tmp_path: Path) -> None:
    made = layout.create(tmp_path, ports=[6001, 6002, 6003])

    assert [(node.name, node.role, node.address) for node in made.nodes] == [
        ("node-1", "master", "127.0.0.1:6001"),
        ("node-2", "worker", "127.0.0.1:6002"),
        ("node-3", "worker", "127.0.0.1:6003"),
    ]
    for node in made.nodes:
        config = load_config(node.config_file, env={})
        assert (config.node, config.role, config.listen) == (node.name, node.role, node.address)
        assert Path(config.data_dir) == node.data_dir


def test_a_created_cluster_can_be_loaded(tmp_path: Path) -> None:
    made = layout.create(tmp_path, ports=[6001, 6002])

    assert layout.load(tmp_path) == made


def test_an_interrupted_creation_reuses_the_existing_keys(tmp_path: Path) -> None:
    layout.create(tmp_path, ports=[6001, 6002])
    key = (tmp_path / "node-2" / "key").read_bytes()
    (tmp_path / "node-1" / "replicad.yaml").unlink()  # the file that is written last
    assert not has_dev_cluster(tmp_path)

    layout.create(tmp_path, ports=[6001, 6002])

    assert (tmp_path / "node-2" / "key").read_bytes() == key


def test_every_cluster_has_its_own_token_by_default(tmp_path: Path) -> None:
    first = layout.create(tmp_path / "a", ports=[6001])
    second = layout.create(tmp_path / "b", ports=[6001])

    assert len(first.token) >= 32
    assert first.token != second.token
    assert layout.create(tmp_path / "c", ports=[6001], token="chosen").token == "chosen"
    assert layout.create(tmp_path / "d", ports=[6001], token="").token == ""


@pytest.mark.parametrize("is_new", [True, False])
def test_only_a_new_cluster_gets_an_id_key_and_keeps_it(tmp_path: Path, is_new: bool) -> None:
    first = layout.create(tmp_path, ports=[6001, 6002], with_id_key=is_new)
    fingerprint = load_id_key(Path(first.id_key_file)).fingerprint if first.id_key_file else ""
    again = layout.create(tmp_path, ports=[6001, 6002])

    assert bool(again.id_key_file) == is_new
    assert {load_config(node.config_file, env={}).id_key_fingerprint for node in again.nodes} == {fingerprint}


def test_secrets_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        made = layout.create(tmp_path, ports=[6001])
        made.publish_env()
    finally:
        os.umask(before)

    for path in (tmp_path / "token", tmp_path / "env", tmp_path / "node-1" / "key"):
        assert path.stat().st_mode & 0o777 == 0o600


def test_sourcing_the_env_file_gives_a_shell_what_a_client_needs(tmp_path: Path) -> None:
    made = layout.create(tmp_path / "it's a directory", ports=[6001, 6002])
    made.publish_env()

    shell = subprocess.run(
        ["sh", "-c", '. "$1" && printf "%s\\n%s" "$REPLICAD_ADDRESS" "$AUTH_TOKEN"', "sh", str(made.env_file)],
        capture_output=True,
        text=True,
        check=True,
    )

    assert shell.stdout == f"127.0.0.1:6001,127.0.0.1:6002\n{made.token}"


def test_the_env_file_lets_a_shell_find_the_cli_whatever_path_the_cluster_had(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (cli := tmp_path / "replicad-cli").touch(mode=0o755)
    monkeypatch.setattr(sysconfig, "get_path", lambda _: str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))  # as in an activated virtual environment
    made = layout.create(tmp_path / "cluster", ports=[6001])
    made.publish_env()

    command = ["/bin/sh", "-ec", '. "$0"; . "$0"; echo "$PATH"', str(made.env_file)]
    assert subprocess.check_output(command, env={"PATH": "/nowhere"}, text=True) == f"{cli.parent}:/nowhere\n"

    links = tmp_path / "links"  # as /usr/bin with the Debian packages
    links.mkdir()
    (links / cli.name).symlink_to(cli)
    assert subprocess.check_output(command, env={"PATH": str(links)}, text=True) == f"{links}\n"


def test_settings_appear_in_every_config(tmp_path: Path) -> None:
    made = layout.create(tmp_path, ports=[6001, 6002], settings={"timeouts": {"heartbeat": "100ms"}})

    assert [load_config(node.config_file, env={}).timeouts.heartbeat_s for node in made.nodes] == [0.1, 0.1]


def test_a_directory_without_a_cluster_says_how_to_create_one(tmp_path: Path) -> None:
    with pytest.raises(OperatorError, match="contains no cluster; create one with `replicad dev --dir"):
        layout.load(tmp_path)


def test_a_broken_config_is_named_in_the_error(tmp_path: Path) -> None:
    made = layout.create(tmp_path, ports=[6001])
    made.nodes[0].config_file.write_text(made.nodes[0].config_file.read_text().replace("master", "boss"))

    with pytest.raises(ConfigError, match=r"replicad\.yaml:\d+: role"):
        layout.load(tmp_path)


def test_with_mutual_ports_nodes_get_certificates_and_clients_get_the_ca(tmp_path: Path) -> None:
    made = layout.create(tmp_path, ports=[6001, 6002], mutual_ports=[6003, 6004], settings={"tls": {"poll": "1s"}})
    assert made == layout.load(tmp_path)
    assert made.client_env()["REPLICAD_CA"] == str(tmp_path / "pki" / "ca.crt")
    for node, port in zip(made.nodes, (6003, 6004), strict=True):
        config = load_config(node.config_file, env={})
        assert node.mutual_address == config.this_node.mutual_address == f"127.0.0.1:{port}"
        assert config.tls
        assert config.tls.poll_s == 1
        assert load_identity(config, now_s=time.time())
    assert "REPLICAD_CA" not in layout.create(tmp_path / "without", ports=[6001]).client_env()


def test_cluster_certificates_are_renewed_long_before_they_expire(tmp_path: Path) -> None:
    layout.create(tmp_path, ports=[6001], mutual_ports=[6002])
    file = tmp_path / "pki" / "node-1.crt"
    before = file.read_bytes()
    layout.renew_certificates(tmp_path, ["node-1"])
    assert file.read_bytes() == before
    soon = issue_node(Authority.open(tmp_path / "pki"), "node-1", days=59, at=now() - timedelta(days=30))
    assert soon.certificate == file
    before = file.read_bytes()
    layout.renew_certificates(tmp_path, ["node-1"])
    assert file.read_bytes() != before
