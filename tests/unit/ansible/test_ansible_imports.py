"""Tests for replicad_imports. The `imports` Molecule scenario runs the imports on real hosts."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from replicad.cli.importing import command
from replicad.text.units import DURATION_UNITS
from tests.support.programs import ROOT
from tests.unit.ansible.collection import plugin
from tests.unit.ansible.test_ansible_preflight import Cluster, cluster

__all__ = ["cluster"]

filters = plugin("filter.imports")
imports = plugin("plugin_utils.imports")

TRAIL = {"name": "trail", "from": "s3://trail/AWSLogs"}


def declare(cluster: Cluster, *entries: Any, **variables: Any) -> None:
    cluster.groups["replicad_gateways"] = ["web"]
    for hostvars in cluster.hostvars.values():
        hostvars.update(replicad_imports=list(entries), **variables)


def deploy(cluster: Cluster, *entries: Any) -> None:
    """Install the tokens, and write each import's settings on its host."""
    declare(cluster, *entries)
    cluster.install_tokens("deploy")
    for host in cluster.hostvars:
        for entry in filters.host_imports(cluster.groups, cluster.hostvars, host, cluster.fleet):
            file = cluster.root / host / "etc/replicad-import" / entry["name"]
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"{entry['settings']}AUTH_TOKEN={Path(entry['token_file']).read_text()}")


def test_copied_constants_match_their_sources() -> None:
    assert imports.DURATION_UNITS.items() <= DURATION_UNITS.items()
    assert set(imports.RESERVED_OPTIONS) <= {name for option in command.params for name in option.opts}
    unit = (ROOT / "packaging/systemd/replicad-import@.service").read_text()
    assert f"REPLICAD_IMPORT_LOOK_BACK={imports.DEFAULT_LOOK_BACK} " in unit
    assert f"^{imports.NAME}$" in (ROOT / "packaging/systemd/replicad-import").read_text()


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"lookback": "1d"}, "unknown key lookback"),
        ({"name": "a.b"}, "needs a name"),
        ({"name": "n" * 24}, "needs a name"),
        ({"name": "replicad"}, "invalid stream"),
        ({"stream": "aws.*"}, "invalid stream"),
        ({"from": "logs"}, "needs from"),
        ({"from": "s3://key:SECRET@trail"}, "needs from"),
        ({"from": "/home/sync"}, "sandbox hides"),
        ({"look_back": 7}, "invalid look_back"),
        ({"groups": "adm"}, "invalid groups"),
        ({"options": "--finished"}, "invalid options"),
        ({"options": ["--exclude", "a\nAUTH_TOKEN=b"]}, "invalid options"),
        ({"options": ["--modified-since=1y"]}, "Set look_back"),
        ({"environment": ["SECRET"]}, "invalid environment"),
        ({"environment": {"AUTH_TOKEN": "SECRET"}}, "cannot have AUTH_TOKEN"),
        ({"environment": {"AWS_KEY": "SECRET\n"}}, "invalid value for AWS_KEY"),
        ({"heartbeat_url": "example.org/SECRET"}, "invalid heartbeat_url"),
        ({"host": "n9"}, "Set host to"),
    ],
)
def test_invalid_entry_is_rejected_without_its_secrets(cluster: Cluster, change: dict[str, Any], problem: str) -> None:
    declare(cluster, TRAIL | change)
    cluster.rejects("deploy", f"^(?!.*SECRET).*{problem}")
    cluster.check("backup")


def test_entries_must_be_distinct_and_equal_on_all_hosts(cluster: Cluster) -> None:
    declare(cluster, TRAIL, TRAIL)
    cluster.rejects("deploy", "same name")
    watched = TRAIL | {"heartbeat_url": "https://example.org/a"}
    declare(cluster, watched, watched | {"name": "other"})
    cluster.rejects("deploy", "same heartbeat_url as the entry trail")
    declare(cluster, watched, replicad_heartbeat_url="https://example.org/a")
    cluster.rejects("deploy", "same heartbeat_url as replicad_heartbeat_url")
    for node in cluster.hosts:
        del cluster.hostvars[node]["replicad_imports"]
    cluster.rejects("deploy", "differs between the hosts")


def test_import_needs_a_gateway_that_it_can_verify(cluster: Cluster) -> None:
    declare(cluster, TRAIL, replicad_gateway_tls_certificate="public.crt")
    cluster.rejects("deploy", "Set REPLICAD_HTTP")
    declare(cluster, TRAIL | {"environment": {"REPLICAD_HTTP": "https://log.example.org"}})
    cluster.check("deploy")
    del cluster.groups["replicad_gateways"]
    cluster.rejects("deploy", "requires a gateway")


def test_look_back_must_be_shorter_than_retention(cluster: Cluster) -> None:
    declare(cluster, TRAIL, replicad_retention={"keep": "1w"})
    cluster.rejects("deploy", "such as look_back: 126h")
    cluster.check("tokens")  # a revocation must not wait for it
    declare(cluster, TRAIL | {"look_back": "126h"})
    cluster.check("deploy")


def test_rename_needs_confirmation(cluster: Cluster) -> None:
    deploy(cluster, TRAIL)
    declare(cluster, {"name": "aws", "from": "s3://trail"})
    cluster.rejects("deploy", "trail in replicad_imports was renamed to aws")
    assert cluster.check("deploy", rename_imports=True).imports == {"web": ["trail"]}


def test_token_lives_as_long_as_its_entry(cluster: Cluster) -> None:
    file = cluster.fleet / "imports/trail.token"
    deploy(cluster, TRAIL)
    principal = {"name": "import.trail", "roles": ["writer"], "streams": ["trail"], "file": str(file)}
    assert filters.import_principals(cluster.groups, cluster.hostvars, cluster.fleet) == [principal]
    assert not cluster.check("deploy").changed

    file.unlink()
    cluster.rejects("tokens", "would revoke import.trail")
    deploy(cluster, TRAIL)
    deploy(cluster)
    assert not file.exists()
    deploy(cluster, TRAIL)  # the revoked token would be rejected


def test_moved_import_gets_a_new_token(cluster: Cluster) -> None:
    deploy(cluster, TRAIL)
    declare(cluster, TRAIL | {"host": "n2"})
    cluster.down = {"web"}
    assert "Tokens revoked by this run: import.trail" in cluster.check("deploy").warnings


def test_imports_of_other_owners_are_left_alone(cluster: Cluster) -> None:
    deploy(cluster, TRAIL)
    settings = (cluster.root / "web/etc/replicad-import/trail").read_text()
    directory = cluster.root / "n1/etc/replicad-import"
    directory.mkdir()
    (directory / "trail").write_text(settings)  # as if n1 and web were the same machine
    (directory / "by-hand").write_text(settings.partition("\n")[2])
    (directory / "other-cluster").write_text(re.sub("rpcd_.*", "rpcd_other", settings))
    assert cluster.check("deploy").imports == {"web": ["trail"]}


def test_time_of_a_loss_follows_an_import_to_another_host(cluster: Cluster) -> None:
    deploy(cluster, TRAIL)
    [file] = filters.restore_time_files(cluster.groups, cluster.hostvars, cluster.fleet)
    Path(file).write_text("2027-01-05T09:00:00Z\n")
    declare(cluster, TRAIL | {"host": "n2"})
    [entry] = filters.host_imports(cluster.groups, cluster.hostvars, "n2", cluster.fleet)
    assert "REPLICAD_IMPORT_RESTORED_AT=2027-01-05T09:00:00Z\n" in entry["settings"]


def test_change_of_stream_needs_confirmation(cluster: Cluster) -> None:
    deploy(cluster, TRAIL)
    declare(cluster, TRAIL | {"stream": "aws"})
    cluster.rejects("deploy", "has changed its stream from trail")
    cluster.check("deploy", rename_imports=True)


def test_refetch_starts_one_look_back_before_the_last_surviving_record(cluster: Cluster) -> None:
    declare(cluster, TRAIL)
    [step] = filters.refetch_steps(cluster.groups, cluster.hostvars, 9 * 86_400_000)
    assert step.endswith("on web: replicad-import trail --modified-since 1970-01-03T00:00:00Z")
