"""Tests for ``replicad-cli bundle``, using a directory as the host's root. See tests/packaging for real hosts."""

from __future__ import annotations

import errno
import os
import pwd
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from replicad.admin import bundle
from replicad.cli.main import main
from replicad.config.file import load_config
from replicad.config.model import AUDIT_KINDS
from replicad.errors import ExitCode
from replicad.security import certificates, signing_key, tokens_file
from replicad.security.id_key import load_id_key
from replicad.security.pki import Authority
from replicad.security.roles import hash_of
from replicad.storage.bootstrap import mark_new_cluster
from tests.support.programs import ROOT

HOSTS = ("127.0.0.1,Log-1.example.org", "192.0.2.2", "[2001:DB8:0::3]")
Run = Callable[..., str]


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("desk") / "example"
    assert main(["bundle", "create", "--cluster", "example", "--gateway", "--dir", str(directory), *HOSTS]) == 0
    return directory


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A host after the installation of the packages. This process's user stands in for theirs."""
    monkeypatch.setattr(pwd, "getpwnam", lambda _: pwd.getpwuid(os.geteuid()))
    for source, target in (
        ("examples/replicad.yaml", "usr/share/replicad/replicad.yaml"),
        ("examples/replicad.yaml", bundle.CONFIG),
        ("systemd/replicad-gateway.default", bundle.GATEWAY_CONFIG),
    ):
        write(tmp_path / "root" / target, (ROOT / "packaging" / source).read_bytes())
    return tmp_path / "root"


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Run:
    def run(*arguments: object, code: int = 0) -> str:
        assert main(["bundle", *map(str, arguments)]) == code
        return "".join(capsys.readouterr())

    return run


def write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def files(directory: Path) -> dict[Path, bytes]:
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def is_marked(root: Path, node: str) -> bool:
    return not mark_new_cluster(root / bundle.DATA, cluster="example", node=node)[1]


def test_all_certificates_last_as_long_as_the_ca(made: Path) -> None:
    ca, *issued = Authority.open(made / "pki").entries()
    assert {(entry.kind, entry.expires_s) for entry in issued} == {("node", ca.expires_s), ("server", ca.expires_s)}


@pytest.mark.parametrize(("node", "address"), [("node-1", "127.0.0.1:50052"), ("node-3", "[2001:db8::3]:50052")])
def test_an_installed_node_has_files_that_fit(made: Path, root: Path, run: Run, node: str, address: str) -> None:
    said = run("install", made / f"{node}.bundle", "--root", root, "--no-host-check")
    assert "contains private keys: delete" in said
    assert "systemctl enable --now replicad replicad-gateway" in said
    config, etc = load_config(root / bundle.CONFIG, env={}), root / "etc/replicad"
    assert (config.node, config.this_node.address, config.listen) == (node, address, "[::]:50052")
    assert config.audit.events == AUDIT_KINDS
    assert signing_key.load_signer(etc / "node.key", node).verifier.line == config.this_node.public_key
    tls = certificates.Files(*(str(etc / name) for name in ("tls.crt", "tls.key", "ca.crt")))
    certificates.load(tls, name=node, now_s=time.time())
    assert load_id_key(root / bundle.ID_KEY) == load_id_key(made / "id.key")
    assert config.id_key_fingerprint == load_id_key(made / "id.key").fingerprint
    assert f"REPLICAD_GATEWAY_ID_KEY=/{bundle.ID_KEY}\n" in (root / bundle.GATEWAY_CONFIG).read_text()
    [operator] = tokens_file.load(etc / "tokens.yaml")
    assert operator.hash == hash_of((made / "env").read_text().split("AUTH_TOKEN=")[1].strip())
    assert {name: (root / name).stat().st_mode & 0o777 for name in bundle.FILES} == {
        name: mode for name, (_, mode) in bundle.FILES.items()
    }
    assert is_marked(root, node) == (config.role == "master") == (node == "node-1")


def test_a_bundle_has_only_the_keys_of_its_host_and_no_signing_key_is_left_beside_it(made: Path) -> None:
    bundles = [bundle.parse_bundle(path.read_bytes()) for path in made.glob("*.bundle")]
    keys = [content for each in bundles for content in each.files.values() if b"PRIVATE KEY" in content]
    assert len(set(keys)) == len(keys) == 3 * len(HOSTS)
    assert not any((made / "pki/ca.key").read_bytes().splitlines()[2] in key for key in keys)
    assert not {each.files[bundle.KEY] for each in bundles} & set(files(made.parent).values())
    assert {path.stat().st_mode & 0o077 for path in (made, made / "env", *made.glob("*.bundle"))} == {0}
    entries = {entry.name: entry for entry in Authority.open(made / "pki").entries()}
    assert entries["node-1"].names == ["node-1", "127.0.0.1", "log-1.example.org"]
    assert "node-1" not in entries["gateway-node-1"].names
    assert entries["gateway-node-1"].kind == "server"


def test_erasure_is_off_unless_requested_and_its_private_key_is_in_no_bundle(
    made: Path, tmp_path: Path, run: Run
) -> None:
    assert not (made / "erasure.key").exists()
    assert not bundle.parse_bundle((made / "node-1.bundle").read_bytes()).config.erasure_keys

    directory = tmp_path / "erasing"
    assert "erasure.key offline" in run("create", "--cluster", "one", "--erasure", "--dir", directory, *HOSTS)
    key = directory / "erasure.key"
    for number in (1, 2, 3):
        content = (directory / f"node-{number}.bundle").read_bytes()
        assert list(bundle.parse_bundle(content).config.erasure_keys) == [
            signing_key.load_signer(key, None).verifier.line
        ]
        assert key.read_bytes().splitlines()[2] not in content


def test_create_warns_about_the_keys_and_never_writes_a_directory_twice(tmp_path: Path, run: Run) -> None:
    create = ("create", "--cluster", "one", "--dir", tmp_path / "one", "node-1")
    said = run(*create)
    assert "the bundles contain private keys" in said
    assert "the CA key, which is not in any bundle" in said
    assert "with fewer than three nodes" in said
    before = files(tmp_path)
    assert "use another --dir" in run(*create, code=ExitCode.CONFIG)
    assert files(tmp_path) == before


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        ("a b A", "'a' is specified twice"),
        ("a b:50052", "without a user, port or trailing dot"),
        ("a ../b", "not a valid host name or IP address"),
        ("a, b, c", "separate hosts with spaces"),
        ("fd00::1 fd00:0::1", "'fd00::1' is specified twice"),
        *((host, "not a valid host name or IP address") for host in ("10.0.0.256", "10.1", "::", "fe80::1%eth0")),
        ("node-7", "node-1 could be used to impersonate that node"),
        ("node-2 b", "node-1 could be used to impersonate that node"),
        ("--gateway node-1", "its gateway could be used to impersonate that node"),
        ("--cluster ../up a", "is not a valid name"),
    ],
)
def test_create_leaves_nothing_after_a_wrong_name(tmp_path: Path, run: Run, arguments: str, complaint: str) -> None:
    cluster = () if "--cluster" in arguments else ("--cluster", "c")
    assert complaint in run("create", *cluster, "--dir", tmp_path / "c", *arguments.split(), code=ExitCode.USAGE)
    assert list(tmp_path.iterdir()) == []


def test_bundle_of_another_host_is_rejected(made: Path, root: Path, run: Run) -> None:
    before = files(root)
    assert "is for host 2001:db8::3" in run("install", made / "node-3.bundle", "--root", root, code=ExitCode.CONFIG)
    assert files(root) == before


@pytest.mark.parametrize(
    "name",
    [
        bundle.KEY,
        bundle.CONFIG,
        bundle.GATEWAY_CONFIG,
        f"{bundle.DATA}/log.db",
        "etc/credstore/replicad.key",
        "etc/replicad/node.env",
    ],
)
def test_host_in_use_is_rejected(made: Path, root: Path, run: Run, name: str) -> None:
    write(root / name, b"mine\n")
    before = files(root)
    said = run("install", made / "node-1.bundle", "--root", root, code=ExitCode.CONFIG)
    assert f"this host already has replicad files: {root / name.removesuffix('/log.db')};" in said
    assert files(root) == before


def test_the_first_master_is_in_use_after_its_config_was_purged(made: Path, root: Path, run: Run) -> None:
    install = ("install", made / "node-1.bundle", "--root", root)
    run(*install)
    for name in (bundle.CONFIG, "etc/replicad/tokens.yaml"):
        (root / name).unlink()
    before = files(root)
    assert f"already has replicad files: {root / bundle.DATA};" in run(*install, code=ExitCode.CONFIG)
    assert files(root) == before


def test_new_directories_are_open_to_the_daemons_with_any_umask(made: Path, root: Path, run: Run) -> None:
    umask = os.umask(0o077)
    try:
        run("install", made / "node-1.bundle", "--root", root / "new")
    finally:
        assert os.umask(umask) == 0o077
    assert {(root / "new" / name).stat().st_mode & 0o777 for name in ("etc", "etc/replicad", "var/lib")} == {0o755}


def test_a_full_disk_is_named(made: Path, root: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_space(_: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", no_space)
    said = run("install", made / "node-1.bundle", "--root", root, code=ExitCode.STORAGE)
    assert f"{root / bundle.KEY}: No space left on device" in said
    assert "free some space" in run("create", "--cluster", "c", "--dir", root / "c", "a", code=ExitCode.CONFIG)


def test_link_is_not_followed_and_empty_disk_does_not_count_as_data(made: Path, root: Path, run: Run) -> None:
    install = ("install", made / "node-1.bundle", "--root", root)
    (root / bundle.DATA / "lost+found").mkdir(parents=True)
    (root / bundle.KEY).parent.mkdir()
    (root / bundle.KEY).symlink_to(root / "elsewhere")
    assert "this host already has replicad files" in run(*install, code=ExitCode.CONFIG)
    (root / bundle.KEY).unlink()
    run(*install)
    assert "already installed" in run(*install, code=ExitCode.CONFIG)


def test_an_installation_that_was_interrupted_at_any_file_is_completed(
    made: Path, root: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    wanted, real = bundle.parse_bundle((made / "node-1.bundle").read_bytes()).files, os.fchmod
    for number in range(len(wanted)):
        host, calls = shutil.copytree(root, root.with_name(str(number))), iter(range(number))

        def fail_once_more(*arguments: Any, calls: Any = calls) -> None:
            if next(calls, None) is None:
                raise KeyboardInterrupt
            real(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(os, "fchmod", fail_once_more)
            run("install", made / "node-1.bundle", "--root", host, code=130)
        assert (host / bundle.CONFIG).read_bytes() != wanted[bundle.CONFIG]
        write(host / "etc/replicad/.node.key.7.new", b"left by SIGKILL")
        run("install", made / "node-1.bundle", "--root", host)
        assert {f"etc/{name}": content for name, content in files(host / "etc").items()} == wanted
        assert is_marked(host, "node-1")


def test_corrupt_or_hostile_bundle_changes_nothing(made: Path, root: Path, run: Run) -> None:
    content, before = (made / "node-1.bundle").read_bytes(), files(root)
    good = dict(bundle.parse_bundle(content).files)
    elsewhere = good[bundle.CONFIG].replace(b"/var/lib/replicad", b"/etc")
    for bad, complaint in (
        (b"", "not a bundle"),
        (content + bytes(bundle.BUNDLE_BYTES), "not a bundle"),
        (content[:-9], "checksum mismatch"),
        (content.replace(b"example", b"exemple"), "checksum mismatch"),
        (bundle.encode_bundle(good | {"../etc/passwd": b""}), "contents were not written by"),
        (bundle.encode_bundle({bundle.CONFIG: good[bundle.CONFIG]}), "contents were not written by"),
        (bundle.encode_bundle(good | {bundle.CONFIG: elsewhere}), "contents were not written by"),
        (bundle.encode_bundle(good | {bundle.CONFIG: b"[]"}), "the bundle's config:1"),
    ):
        (file := root.with_name("bad")).write_bytes(bad)
        assert complaint in run("install", file, "--root", root, code=ExitCode.CONFIG)
    assert files(root) == before


def test_host_without_the_package_is_rejected(
    made: Path, root: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pwd, "getpwnam", {"replicad": pwd.getpwuid(os.geteuid())}.__getitem__)
    before = files(root)
    said = run("install", made / "node-1.bundle", "--root", root, code=ExitCode.CONFIG)
    assert "install the replicad-gateway package first" in said
    assert files(root) == before
