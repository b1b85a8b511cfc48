"""Bundles: single files that contain everything a host of a new cluster needs.

The first line contains MAGIC and the SHA-256 of the body. The body is a JSON object that maps file names to contents.
Only the names in FILES are allowed, so a bundle cannot control paths, owners or modes.

:func:`create` runs on the operator's machine and writes one bundle per host. The operator copies each bundle to its
host and runs :func:`install` as root. The node's config is written last, so an interrupted installation can be
recognized and safely retried.

The checksum detects corruption but not forgery, so bundles must travel over a trusted channel such as SSH. The
operator's machine sees every signing key once, which saves a second round to distribute the public keys.
"""

from __future__ import annotations

import hashlib
import json
import os
import pwd
import re
import socket
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from replicad.address import canonical_host, join_address, split_address
from replicad.admin.new_cluster import (
    ERASURE_KEY,
    Member,
    create_configs,
    create_operator_token,
    erasure_settings,
    id_key_settings,
    issue_certificates,
    write_env,
)
from replicad.config import model
from replicad.config.file import parse_yaml
from replicad.errors import OperatorError
from replicad.files import KEEP_ID, exists, is_file, replace_atomically, sync_directory, write_new
from replicad.security import id_key
from replicad.security.pki import SERVER, BadName
from replicad.storage.bootstrap import mark_new_cluster

MAGIC = b"replicad-bundle-1"
BUNDLE_BYTES = 1 << 20  # a bundle for a 31-node cluster is about 12 KiB
PORT = 50052
MUTUAL_PORT = 50152
GATEWAY_PORT = 8443

# Paths on a host, relative to its root directory.
CONFIG = "etc/replicad.yaml"
KEY = "etc/replicad/node.key"
DATA = "var/lib/replicad"
GATEWAY_CONFIG = "etc/default/replicad-gateway"
ID_KEY = "etc/replicad-gateway/id.key"

# Each of these is the name of a systemd unit, of the user that it runs as, and of the package that installs it.
DAEMON = "replicad"
GATEWAY = "replicad-gateway"

_OWNER_READS = 0o600  # owned by the service user
_GROUP_READS = 0o640  # owned by root and the service user's group
_ALL_READ = 0o644  # owned by root


class FileAccess(NamedTuple):
    """The user that must be able to read a file, and the file's mode."""

    reader: str
    mode: int


FILES = {
    KEY: FileAccess(DAEMON, _OWNER_READS),
    "etc/replicad/tls.key": FileAccess(DAEMON, _OWNER_READS),
    "etc/replicad/tls.crt": FileAccess(DAEMON, _ALL_READ),
    "etc/replicad/ca.crt": FileAccess(DAEMON, _ALL_READ),
    "etc/replicad/tokens.yaml": FileAccess(DAEMON, _GROUP_READS),
    "etc/replicad-gateway/tls.key": FileAccess(GATEWAY, _OWNER_READS),
    "etc/replicad-gateway/tls.crt": FileAccess(GATEWAY, _ALL_READ),
    "etc/replicad-gateway/ca.crt": FileAccess(GATEWAY, _ALL_READ),
    ID_KEY: FileAccess(GATEWAY, _OWNER_READS),
    GATEWAY_CONFIG: FileAccess(GATEWAY, _ALL_READ),
    CONFIG: FileAccess(DAEMON, _ALL_READ),  # must be last: marks the installation as complete
}
_EXAMPLE = "usr/share/replicad/replicad.yaml"  # the package copies it to CONFIG
#: A symlink to KEY, installed by the package, through which systemd passes the key to the daemon as a credential.
_CREDENTIAL_LINK = "usr/lib/credstore/replicad.key"
#: Files that must not exist on the host, because they would override the bundle's keys or settings or add a token.
_OVERRIDES = ("etc/credstore/replicad.key", "etc/credstore/replicad.tls.key", "etc/replicad/node.env")


@dataclass(frozen=True, slots=True)
class Bundle:
    """A validated bundle.

    1. ``files`` contains all daemon files and either all or none of the gateway files, ordered as in FILES.
    2. ``config`` is parsed from CONFIG, and its data directory is DATA.
    """

    config: model.Config
    files: Mapping[str, bytes] = field(repr=False)

    @property
    def host(self) -> str:
        """The name or IP address of the target host."""
        endpoint = split_address(self.config.this_node.address)
        return endpoint.host if endpoint else ""

    @property
    def services(self) -> list[str]:
        """The names of the systemd units that the bundle configures. Each unit runs as a user with the same name."""
        return list(dict.fromkeys(FILES[name].reader for name in self.files))


def host_settings(*, any_host: str = "0.0.0.0") -> dict[str, object]:  # noqa: S104 - a node serves other hosts
    """Return the config settings for a node that uses the paths in FILES.

    ``any_host`` is the listen address: 0.0.0.0, or :: to include IPv6.
    """
    tls = {"certificate": "/etc/replicad/tls.crt", "key": "/etc/replicad/tls.key", "ca": "/etc/replicad/ca.crt"}
    return {
        "listen": join_address(any_host, PORT),
        "data_dir": f"/{DATA}",
        "key": f"/{KEY}",
        "tokens_file": "/etc/replicad/tokens.yaml",
        "tls": {**tls, "mutual_listen": join_address(any_host, MUTUAL_PORT)},
        "metrics": {"listen": "127.0.0.1:9469"},
        "audit": {"events": list(model.AUDIT_KINDS)},
    }


def tls_files(directory: Path, name: str, *, user: str = DAEMON) -> dict[str, bytes]:
    """Read the trusted CA certificates, plus the key and certificate issued to ``name``, from a CA directory.

    Return the file contents, keyed by their paths in FILES.
    """
    files = {"tls.key": f"{name}.key", "tls.crt": f"{name}.crt", "ca.crt": "ca.crt"}
    return {f"etc/{user}/{target}": (directory / source).read_bytes() for target, source in files.items()}


# --- on the operator's machine ----------------------------------------------------------------------------------------


def create(
    directory: Path, *, cluster: str, hosts: Sequence[Sequence[str]], gateway: bool, erasure: bool = False
) -> dict[Path, Bundle]:
    """Create the bundles for a new cluster and return them keyed by path.

    Args:
        directory: The output directory for the bundles, CA, ID key, tokens file and client environment. It must not
            exist and is created atomically.
        cluster: The cluster name.
        hosts: The names and IP addresses of each host. The first is used as the node's address.
        gateway: Whether each host also runs the HTTP gateway.
        erasure: Whether to generate an erasure key in ``directory``. The bundles contain only its public key.

    Raises:
        OperatorError: The directory already exists, or a host is invalid.
        OSError: A file cannot be written.
    """
    if os.path.lexists(directory):
        raise OperatorError(
            f"{directory} already exists, and new bundles would be incompatible with the old ones; use another --dir,"
            " or delete the directory if none of its bundles has been installed; to add a node to an existing cluster,"
            " see docs/operate/nodes.md"
        )
    nodes = {
        f"node-{number}": [canonical_host(host.strip("[]").lower()) for host in names]
        for number, names in enumerate(hosts, 1)
    }
    _check_hosts(nodes, gateway=gateway)
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f".{directory.name}.", dir=directory.parent) as temporary:
        draft = Path(temporary, "cluster")  # renamed to ``directory`` when complete
        draft.mkdir(mode=0o700)
        issue_certificates(draft / "pki", nodes)
        if gateway:
            issue_certificates(draft / "pki", {f"gateway-{name}": names for name, names in nodes.items()}, kind=SERVER)
        token = create_operator_token(draft / "tokens.yaml")
        settings = id_key_settings(draft / id_key.FILE_NAME, is_new_cluster=True)
        if erasure:
            settings |= erasure_settings(draft / ERASURE_KEY)
        # Generate the signing keys outside ``draft``, so that the bundles hold the only copies.
        members = _members(nodes, key_directory=Path(temporary), key_settings=settings)
        configs = create_configs(cluster, members)
        addresses = ",".join(member.address for member in members)

        bundles = {}
        for member in members:
            files = _daemon_files(draft, member, configs[member.name])
            if gateway:
                files |= _gateway_files(draft, member, addresses)
            content = encode_bundle(files)
            file_name = f"{member.name}.bundle"
            bundles[directory / file_name] = parse_bundle(content)  # also validates the config, as the host will
            write_new(draft / file_name, content)

        env = {"REPLICAD_ADDRESS": addresses, "REPLICAD_CA": str(directory.absolute() / "pki/ca.crt")}
        if gateway:
            first_host = nodes["node-1"][0]
            env["REPLICAD_HTTP"] = f"https://{join_address(first_host, GATEWAY_PORT)}"
        env["AUTH_TOKEN"] = token
        write_env(draft / "env", env)
        draft.rename(directory)
    sync_directory(directory.parent)
    return bundles


def _members(
    nodes: Mapping[str, Sequence[str]], *, key_directory: Path, key_settings: Mapping[str, object]
) -> list[Member]:
    """Return the cluster members. ``nodes`` maps node names to host names."""
    has_ipv6 = any(":" in host for hosts in nodes.values() for host in hosts)
    settings = host_settings(any_host="::") if has_ipv6 else host_settings()
    settings |= key_settings
    return [
        Member(name, key_directory / name, join_address(hosts[0], PORT), join_address(hosts[0], MUTUAL_PORT), settings)
        for name, hosts in nodes.items()
    ]


def _daemon_files(directory: Path, member: Member, config: str) -> dict[str, bytes]:
    """Return the daemon's files for one host, keyed by path. Shared files are read from ``directory``."""
    files = tls_files(directory / "pki", member.name)
    files[KEY] = member.key_file.read_bytes()
    files["etc/replicad/tokens.yaml"] = (directory / "tokens.yaml").read_bytes()
    files[CONFIG] = f"# replicad.yaml(5) describes all keys.\n{config}".encode()
    return files


def _gateway_files(directory: Path, member: Member, addresses: str) -> dict[str, bytes]:
    """Return the gateway's files for one host, keyed by path."""
    files = tls_files(directory / "pki", f"gateway-{member.name}", user=GATEWAY)
    files[ID_KEY] = (directory / id_key.FILE_NAME).read_bytes()
    files[GATEWAY_CONFIG] = _gateway_config(addresses)
    return files


def _check_hosts(nodes: Mapping[str, Sequence[str]], *, gateway: bool) -> None:
    """Raise BadName if a host name is empty or duplicated, or would allow the host to impersonate a node."""
    hosts = [host for names in nodes.values() for host in names]
    for name, names in nodes.items():
        for host in names:
            if not host:
                raise BadName(
                    "empty host name; separate hosts with spaces, and use commas only between names of the same host"
                )
            if hosts.count(host) > 1:
                raise BadName(f"{host!a} is specified twice; each node needs a separate host")
            # Nodes identify each other by a DNS name in the certificate, and certificates also include the host's
            # names. The pattern also matches the names of nodes that may be added later.
            if re.fullmatch(r"node-[0-9]+", host) and (gateway or host != name):
                raise BadName(
                    f"host name {host} looks like a node name, so the certificate issued to"
                    f" {'its gateway' if gateway else name} could be used to impersonate that node;"
                    " specify the host's fully qualified name or IP address"
                )


def _gateway_config(addresses: str) -> bytes:
    """Return the gateway unit's environment file. ``addresses`` is a comma-separated list of node addresses."""
    return f"""\
# Settings of replicad-gateway.service; see replicad-gateway(8). After a change, run systemctl restart replicad-gateway.
REPLICAD_ADDRESS={addresses}
REPLICAD_CA=/etc/replicad-gateway/ca.crt
REPLICAD_GATEWAY_LISTEN=[::]:{GATEWAY_PORT}
REPLICAD_GATEWAY_TLS_CERT=/etc/replicad-gateway/tls.crt
REPLICAD_GATEWAY_TLS_KEY=/etc/replicad-gateway/tls.key
REPLICAD_GATEWAY_ID_KEY=/{ID_KEY}
""".encode()


def encode_bundle(files: Mapping[str, bytes]) -> bytes:
    """Serialize ``files`` as a bundle."""
    body = json.dumps({name: content.decode() for name, content in files.items()}, indent=1).encode() + b"\n"
    return _first_line(body) + b"\n" + body


def _first_line(body: bytes) -> bytes:
    """Return the bundle's header line, whose checksum detects accidental corruption but not tampering."""
    return MAGIC + b" " + hashlib.sha256(body).hexdigest().encode()


def parse_bundle(content: bytes) -> Bundle:
    """Parse and validate a bundle.

    Raises OperatorError if the bundle is invalid. The error message never includes the bundle's private keys.
    """
    head, _, body = content.partition(b"\n")
    if not head.startswith(MAGIC + b" ") or len(content) > BUNDLE_BYTES:
        raise OperatorError("the file is not a bundle; use a NODE.bundle file from `replicad-cli bundle create`")
    if head != _first_line(body):
        raise OperatorError("the bundle is incomplete or corrupt: checksum mismatch; copy it again")
    foreign = OperatorError("the bundle's contents were not written by `replicad-cli bundle create`; do not use it")
    try:
        files = {name: text.encode() for name, text in json.loads(body).items()}
    except (ValueError, AttributeError, RecursionError):
        raise foreign from None
    without_gateway = {name for name, access in FILES.items() if access.reader == DAEMON}
    if files.keys() != FILES.keys() and files.keys() != without_gateway:
        raise foreign
    config = parse_yaml(Path("the bundle's config"), files[CONFIG].decode(), lambda value: model.parse(value, env={}))
    if config.data_dir != f"/{DATA}":
        raise foreign
    return Bundle(config, {name: files[name] for name in FILES if name in files})


# --- on a host --------------------------------------------------------------------------------------------------------


def is_this_host(host: str) -> bool:
    """Return whether ``host`` is one of this machine's addresses, or resolves to one."""
    with suppress(OSError, UnicodeError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)  # fails unless the address is local
                return True
    return False


def install(bundle: Bundle, root: Path) -> None:
    """Install the bundle under ``root``. On the initial master, also run the equivalent of ``replicad-cli init``.

    If an earlier installation of the same bundle was interrupted, it is resumed. Otherwise, if the host already has
    keys, data or a config, the installation fails without changing anything. Raises OperatorError or OSError.
    """
    config = bundle.config
    owners = {name: owner_of(name) for name in bundle.files}
    if (root / _CREDENTIAL_LINK).is_symlink():
        owners[KEY] = (KEEP_ID, KEEP_ID)  # systemd passes the daemon a copy, so root can keep ownership
    _check_unused(bundle, root)
    umask = os.umask(0o022)  # the daemons must be able to traverse new directories
    try:
        for name, content in bundle.files.items():
            if name == CONFIG:  # everything else must be in place before this last file
                create_data_dir(root / DATA)
                if config.role == "master":
                    mark_new_cluster(root / DATA, cluster=config.cluster, node=config.node)
            _write(root / name, content, mode=FILES[name].mode, owner=owners[name])
    finally:
        os.umask(umask)


def _write(path: Path, content: bytes, *, mode: int, owner: tuple[int, int]) -> None:
    """Write a file atomically, overwriting any copy installed by the package or left by an interrupted installation."""
    path.parent.mkdir(parents=True, exist_ok=True)
    for draft in path.parent.glob(f".{path.name}.*.new"):  # left by an interrupted installation
        draft.unlink()
    if exists(path):
        replace_atomically(path, content, mode=mode, owner=owner, follow_link=False)
    else:
        write_new(path, content, mode=mode, owner=owner)


def owner_of(name: str) -> tuple[int, int]:
    """Return the UID and GID that should own a file in FILES. An ID of KEEP_ID means that root keeps ownership.

    Raises OperatorError if the service user does not exist on this host.
    """
    user, mode = FILES[name]
    try:
        account = pwd.getpwnam(user)
    except KeyError:
        raise OperatorError(f"user {user} does not exist on this host; install the {user} package first") from None
    if mode == _OWNER_READS:
        return account.pw_uid, account.pw_gid
    if mode == _GROUP_READS:
        return KEEP_ID, account.pw_gid
    return KEEP_ID, KEEP_ID


def create_data_dir(path: Path) -> None:
    """Create the data directory if needed and make the daemon user its owner. Raises OSError."""
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    os.chown(path, *owner_of(KEY))
    path.chmod(0o700)


def _check_unused(bundle: Bundle, root: Path) -> None:
    """Raise OperatorError if the host already has keys, data or a config.

    Files left by an interrupted installation of the same bundle are ignored.
    """
    existing = [name for name in (*bundle.files, *_OVERRIDES) if os.path.lexists(root / name)]
    contents = {name: (root / name).read_bytes() for name in existing if is_file(root / name)}
    installed = {name for name in contents if contents[name] == bundle.files.get(name)}
    if installed == bundle.files.keys():
        raise OperatorError(
            f"this bundle is already installed; start the node with: systemctl enable --now {' '.join(bundle.services)}"
        )
    # Files from an interrupted installation and unmodified packaged examples are safe to replace.
    replaceable = installed - {CONFIG}
    if exists(root / _EXAMPLE) and contents.get(CONFIG) == (root / _EXAMPLE).read_bytes():
        replaceable.add(CONFIG)
    if GATEWAY_CONFIG in contents and _has_only_comments(contents[GATEWAY_CONFIG]):
        replaceable.add(GATEWAY_CONFIG)
    used = [name for name in existing if name not in replaceable]
    # On the initial master, install() initializes the data directory just before writing CONFIG. If only CONFIG is
    # missing, the existing data may come from that step. Proceeding is safe because initialization fails if there are
    # records.
    may_be_marked = installed == bundle.files.keys() - {CONFIG} and bundle.config.role == "master"
    data_files = {file.name for file in (root / DATA).iterdir()} if exists(root / DATA) else set()
    if data_files - {"lost+found"} and not may_be_marked:
        used.append(DATA)
    if used:
        raise OperatorError(
            f"this host already has replicad files: {', '.join(str(root / name) for name in used)}; nothing was "
            "changed; use a new host, or move the files elsewhere if they are no longer needed by any cluster"
        )


def _has_only_comments(content: bytes) -> bool:
    return all(line.startswith(b"#") for line in content.splitlines() if line.strip())
