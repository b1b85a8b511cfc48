"""Tests for the container image and compose.yaml, following docs/operate/containers.md in a fresh clone."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from replicad import __version__
from tests.packaging.container_engines import Machine, machine_with_docker, machine_with_podman
from tests.packaging.user import readme_command
from tests.support.waiting import eventually_true

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(2400)]

ROOT = Path(__file__).parents[2]
NODES = ("master", "worker1", "worker2")
TOKEN = "a-token-of-thirty-two-characters"
PROJECT = "replicad-test"
GATEWAY_IS_READY = "curl --fail --silent --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:8080/readyz"
SEND_EVENT = (
    f"{GATEWAY_IS_READY} >/dev/null; . replicad-client/env;"
    ' curl --fail -sS -H "Authorization: Bearer $AUTH_TOKEN" --data event "$REPLICAD_HTTP/v1/messages?id=body"'
)
PAGE = (ROOT / "docs/operate/containers.md").read_text()
BLOCKS = [dedent(block) for block in re.findall(r"^ *```sh\n(.*?)^ *```$", PAGE, re.DOTALL | re.MULTILINE)]


def documented(words: str) -> str:
    """Return the block of commands on the page that contains ``words``."""
    [block] = [block for block in BLOCKS if words in block]
    return block


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with machine_with_docker(tmp_path_factory.mktemp("docker")) as made:
        yield made


@pytest.fixture(scope="module")
def clone(machine: Machine) -> Path:
    machine.sh(f"git clone --quiet {ROOT} clone")
    return machine.directory / "clone"


def test_one_node_runs_from_the_image_with_its_bundle(machine: Machine, clone: Path) -> None:
    etc = machine.directory / "etc"

    def here(words: str) -> str:
        """Return the block with the files of this test's directory in place of the host's."""
        return documented(words).replace("--volume /etc", f"--volume {etc}")

    etc.mkdir()
    build = documented("docker save").splitlines()[0]
    machine.sh(build, cwd=clone)
    # The rest uses the image of the release. The tests of compose.yaml use the one that was just built.
    machine.sh(f"docker load <{ROOT}/dist/replicad-{__version__}-image.tar.gz")
    unwanted = "/usr/bin/gcc /usr/bin/make /usr/bin/pip* /usr/bin/apt /usr/share/man /usr/share/doc /var/cache"
    assert machine.sh(f"docker run --rm replicad sh -c 'find {unwanted} -type f ! -name copyright; true'") == ""
    machine.sh("replicad-cli bundle create --cluster one localhost && mv one/node-1.bundle .")
    start = here("--detach --name replicad").replace("50052:50052", "50055:50055")
    try:
        machine.sh(f"set -e; {here('bundle install')}")
        machine.sh(start.replace("--detach", f"--detach --env AUTH_TOKEN={TOKEN} --env PORT=50055"))
        post = "replicad-cli --address localhost:50055 post --timeout 60s hello"
        machine.sh(f". one/env; {post} && AUTH_TOKEN={TOKEN} {post}")
        assert machine.sh("docker exec replicad /usr/lib/replicad/healthcheck.py") == "SERVING"
        machine.sh(here("--volumes-from"))
        machine.sh(f"replicad-cli verify log.backup --config {etc}/replicad.yaml")
    finally:
        machine.sh("docker rm --force --volumes replicad; docker volume rm replicad")


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster of compose.yaml in a clone."""

    machine: Machine
    clone: Path

    def sh(self, command: str) -> str:
        return self.machine.sh(f"set -e; export COMPOSE_PROJECT_NAME={PROJECT}; {command}", cwd=self.clone)

    def inspect(self, node: str, path: str) -> str:
        return self.sh(f"docker inspect --format '{{{{json {path}}}}}' $(docker compose ps --all --quiet {node})")

    def payloads(self, node: str = "worker2") -> list[str | None]:
        """Return the messages that a node has; None for an encrypted one."""
        lines = self.sh(
            f"docker compose exec operator replicad-cli list --address {node}:50152 --output json --level linearizable"
        )
        records = [json.loads(line) for line in lines.splitlines()]
        return [record.get("text") for record in records if not record["id"].startswith("replicad:")]


@pytest.fixture(scope="module")
def cluster(machine: Machine, clone: Path) -> Iterator[Cluster]:
    made = Cluster(machine, clone)
    try:
        made.sh(documented("docker compose up --build"))
        yield made
    finally:
        made.sh("docker compose down --volumes --timeout 20")


def test_messages_are_posted_and_read_in_the_containers(cluster: Cluster) -> None:
    assert "hello, log" in cluster.payloads()
    assert "event=open" in cluster.sh("docker compose logs master")


def test_records_are_indexed_and_searched_in_the_containers(cluster: Cluster) -> None:
    cli = "docker compose exec -T operator replicad-cli"
    cluster.sh(f"seq --format 'needle %g' 200 | {cli} post --lines --write-concern all")

    def rows() -> list[dict[str, Any]]:
        return [json.loads(line) for line in cluster.sh(f"{cli} status --output json").splitlines()]

    eventually_true(lambda: all((row.get("indexed") or 0) >= 192 for row in rows()), what="the search indexes")
    assert cluster.sh(f"{cli} count --level linearizable 'needle NOT 77'") == "199"
    assert [row["problems"] for row in rows()] == [[]] * len(NODES)


def test_the_operator_service_runs_the_rules(cluster: Cluster) -> None:
    cli = "docker compose exec -T operator replicad-cli"
    cluster.sh(documented("compose.override.yaml"))
    try:
        eventually_true(lambda: "rules" in cluster.sh(f"{cli} consumers"), what="the first pass")
        cluster.sh(f'{cli} post "$(date -Is) web-1 sshd[7]: Accepted password for root from 192.0.2.7 port 1 ssh2"')
        cluster.sh("docker compose restart operator")  # instead of waiting for the next pass
        eventually_true(lambda: "ssh-root-password" in cluster.sh(f"{cli} alerts"), what="the alert")
    finally:
        cluster.sh("rm compose.override.yaml; docker compose up --detach operator")


def test_the_archiver_runs_from_its_image(cluster: Cluster) -> None:
    cluster.sh(f"docker load <{ROOT}/dist/replicad-archive-{__version__}-image.tar.gz")
    cluster.sh(
        "docker compose cp setup:/admin/client/. for-archive; chmod -R a+rX for-archive; install -d -o 900 archive"
    )
    client = ". for-archive/env; REPLICAD_CA=for-archive/ca.crt replicad-cli"
    cluster.sh(f"{client} consumers add archive --from start; {client} policy >for-archive/policy")
    run = "docker run --rm --network host --env REPLICAD_ADDRESS --env AUTH_TOKEN"
    run += ' --volume "$PWD/for-archive:/in" --volume "$PWD/archive:/archive"'
    cluster.sh(f". for-archive/env; {run} replicad-archive run --once --ca /in/ca.crt /archive")
    assert "verified up to offset" in cluster.sh(f"{run} replicad-archive verify /archive --policy /in/policy")


def test_clients_on_the_host_follow_the_master(cluster: Cluster) -> None:
    enter = documented("hello from outside")
    cluster.sh(enter)
    cluster.sh(f"{enter} replicad-cli switchover --to worker1; replicad-cli post 'after the switchover'")
    assert cluster.payloads()[-2:] == ["hello from outside", "after the switchover"]
    cluster.sh("docker compose exec operator replicad-cli switchover --to master")


def test_curl_posts_through_the_gateway_whose_only_secret_is_the_id_key(cluster: Cluster) -> None:
    cluster.sh(f"{GATEWAY_IS_READY}; {documented('REPLICAD_HTTP')}")
    assert cluster.payloads()[-1] == "hello over HTTP"
    [_, check] = json.loads(cluster.inspect("gateway", ".Config.Healthcheck.Test"))
    cluster.sh(f"docker compose exec gateway sh -c {shlex.quote(check)}")
    assert [mount["Name"] for mount in json.loads(cluster.inspect("gateway", ".Mounts"))] == [
        f"{PROJECT}_gateway-config"
    ]
    assert cluster.sh("docker compose exec gateway ls /etc/replicad-gateway").split() == ["ca.crt", "id.key"]
    assert cluster.sh("docker compose port gateway 8080") == "127.0.0.1:8080"


def test_a_node_has_only_its_own_keys_and_can_write_only_its_log(cluster: Cluster) -> None:
    keys = {}
    for node in NODES:
        say = f"docker compose exec {node}"
        assert cluster.sh(f"{say} id --user --name") == "replicad"
        assert cluster.sh(f"{say} touch /etc/replicad/x /tmp/x 2>&1 || true").count("Read-only") == 2
        cluster.sh(f"{say} sh -c '! grep --recursive --files-with-matches rpcd_ /etc/replicad'")
        found = cluster.sh(f"{say} find /etc/replicad /var/lib/replicad -name '*.key'")
        assert set(found.split()) == {f"/etc/replicad/{name}.key" for name in ("node", "tls")}
        keys[node] = cluster.sh(f"{say} cat /etc/replicad/node.key /etc/replicad/tls.key")
        mounted = json.loads(cluster.inspect(node, ".Mounts"))
        assert sorted(mount["Name"] for mount in mounted) == [f"{PROJECT}_{node}-{part}" for part in ("config", "data")]
    assert len(set(keys.values())) == len(NODES)


def test_no_node_has_the_encryption_key(cluster: Cluster) -> None:
    cluster.sh(documented("FERNET_KEY"))
    assert cluster.payloads()[-1] is None
    for node in NODES:
        assert "FERNET_KEY" not in cluster.inspect(node, ".Config.Env")


def test_a_killed_worker_returns_and_catches_up(cluster: Cluster) -> None:
    pid = cluster.inspect("worker2", ".State.Pid")
    cluster.sh(f"kill -KILL {pid}; docker compose exec operator replicad-cli post 'without worker2'")
    eventually_true(lambda: cluster.inspect("worker2", ".State.Pid") not in (pid, "0"), what="a restart of worker2")
    cluster.sh("docker compose exec operator replicad-cli post --write-concern all --timeout 60s 'on all nodes'")
    assert cluster.payloads()[-2:] == ["without worker2", "on all nodes"]


def test_a_master_that_lost_its_data_gets_the_log_from_the_others(cluster: Cluster) -> None:
    cluster.sh("docker compose stop master; docker compose exec operator replicad-cli post 'without master'")
    cluster.sh("docker compose run --rm setup sh -c 'rm -r /data/master/* /nodes/master/replicad.yaml'")
    cluster.sh("docker compose up --detach")
    cluster.sh("docker compose exec operator replicad-cli post --write-concern all --timeout 60s 'with master'")
    assert "with master" in cluster.sh(
        "docker compose exec operator replicad-cli list --address master:50152 --level local"
    )


def test_the_health_check_follows_the_node(cluster: Cluster) -> None:
    [*_, check, config] = json.loads(cluster.inspect("worker1", ".Config.Healthcheck.Test"))
    run = f"docker compose exec worker1 {check} {config}"
    assert cluster.sh(run) == "SERVING"
    assert "refused" in cluster.sh(f"! docker compose exec -e PORT=1 worker1 {check} {config} 2>&1")


def test_down_and_up_keep_the_log_and_the_keys(cluster: Cluster) -> None:
    config, certificate = (
        f"docker compose exec master cat /etc/replicad/{name}" for name in ("replicad.yaml", "tls.crt")
    )
    cluster.sh(SEND_EVENT)
    before = cluster.payloads(), cluster.sh(config)
    old_certificate = cluster.sh(certificate)
    cluster.sh("docker compose run --rm setup replicad-cli pki renew --days 365 master")  # the default of release 0.7
    cluster.sh("docker compose stop")
    codes = [cluster.inspect(node, ".State.ExitCode") for node in (*NODES, "gateway")]
    assert set(codes) == {"0"}  # 137 after the end of the grace period
    cluster.sh("docker compose start worker1; docker compose stop worker1")
    assert cluster.inspect("worker1", ".State.ExitCode") in ("0", "143")  # also while it starts
    cluster.sh(f"docker compose down; AUTH_TOKEN={TOKEN} docker compose up --detach")
    assert (cluster.payloads(), cluster.sh(config)) == before
    assert json.loads(cluster.sh(SEND_EVENT))["duplicate"]
    assert cluster.sh(certificate) != old_certificate
    cluster.sh(f". replicad-client/env; AUTH_TOKEN={TOKEN} replicad-cli post 'with the token of the environment'")


def test_an_existing_cluster_gets_an_id_key_only_on_request(cluster: Cluster) -> None:
    remove_key = "rm /admin/id.key /gateway/id.key; sed -i /id_key_fingerprint/d /nodes/*/replicad.yaml"
    cluster.sh(f"docker compose down; docker compose run --rm setup sh -c '{remove_key}'; docker compose up --detach")
    id_without_key = json.loads(cluster.sh(SEND_EVENT))["id"]
    assert "event=no_id_key" in cluster.sh("docker compose logs gateway 2>&1")
    cluster.sh(documented("keys generate-id"))
    assert json.loads(cluster.sh(SEND_EVENT))["id"] != id_without_key


def test_erasure_can_be_enabled_later(cluster: Cluster) -> None:
    assert "erasure_keys" not in cluster.sh("docker compose exec master cat /etc/replicad/replicad.yaml")
    cluster.sh(documented("REPLICAD_ERASURE=1"))
    client = f"{GATEWAY_IS_READY}; . replicad-client/env"
    cluster.sh(f"{client}; replicad-cli post --write-concern all --timeout 60s mistake")
    cluster.sh(f"{client}; replicad-cli erase mistake --reason test --signing-key erasure.key --yes")
    assert "mistake" not in cluster.payloads()


def test_the_cluster_runs_with_the_podman_of_debian_12(tmp_path: Path) -> None:
    with machine_with_podman(tmp_path) as machine:
        machine.sh(f"git clone --quiet {ROOT} clone")

        def sh(command: str) -> str:
            return machine.sh(f"set -e; {command}", cwd=tmp_path / "clone")

        sh(documented("podman-compose"))
        sh(". replicad-client/env; replicad-cli post --write-concern all --timeout 60s 'on all nodes'")
        sh(f"{GATEWAY_IS_READY}; {documented('REPLICAD_HTTP')}")
        listed = sh("podman exec replicad_operator_1 replicad-cli list --level linearizable")
        assert all(text in listed for text in ("hello, Podman", "on all nodes", "hello over HTTP"))
        # This podman-compose turns a variable without a value into the word None.
        assert "TOKEN=None" not in sh("podman exec replicad_master_1 sh -c 'cat /proc/[0-9]*/environ'")


def test_container_build_produces_the_same_packages(tmp_path: Path) -> None:
    command = readme_command("docker build", page="docs/operate/packages.md")
    with machine_with_podman(tmp_path) as machine:
        machine.sh(f"git clone --quiet {ROOT} clone")
        machine.sh(command.replace("docker", "podman", 1), cwd=tmp_path / "clone")
        # Other releases of debhelper write different maintainer scripts.
        listing = "sha256sum *.deb" if Path("/etc/debian_version").read_text().startswith("12") else "ls *.deb"
        assert machine.sh(listing, cwd=tmp_path / "clone/build/deb") == machine.sh(listing, cwd=ROOT / "dist/apt/pool")
