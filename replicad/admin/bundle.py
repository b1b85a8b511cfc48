"""Bundles: all files of one host of a new cluster, in one file (docs/understand/adr/0048).

A bundle is a line with MAGIC and the SHA-256 of the rest, and then a JSON object with the text of each file. Its keys
are those of FILES, so a bundle chooses no path, owner or mode.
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

from replicad.address import canonical_host, join_address, split_address
from replicad.admin.new_cluster import (
    Member,
    create_configs,
    create_operator_token,
    id_key_settings,
    issue_certificates,
    write_env,
)
from replicad.config import model
from replicad.config.file import parse_yaml
from replicad.errors import OperatorError
from replicad.files import exists, is_file, replace_atomically, sync_directory, write_new
from replicad.security import id_key
from replicad.security.pki import SERVER, BadName
from replicad.storage.bootstrap import mark_new_cluster

MAGIC = b"replicad-bundle-1"
BUNDLE_BYTES = 1 << 20  # a bundle of a cluster with 31 nodes has about 12 KiB
PORT, MUTUAL_PORT, GATEWAY_PORT = 50052, 50152, 8443

CONFIG, KEY, DATA = "etc/replicad.yaml", "etc/replicad/node.key", "var/lib/replicad"
GATEWAY_CONFIG = "etc/default/replicad-gateway"
ID_KEY = "etc/replicad-gateway/id.key"
DAEMON, GATEWAY = "replicad", "replicad-gateway"
#: The user that must read each file, and its mode. With 0600 the user owns it, with 0640 the user's group.
FILES = {
    KEY: (DAEMON, 0o600),
    "etc/replicad/tls.key": (DAEMON, 0o600),
    "etc/replicad/tls.crt": (DAEMON, 0o644),
    "etc/replicad/ca.crt": (DAEMON, 0o644),
    "etc/replicad/tokens.yaml": (DAEMON, 0o640),
    "etc/replicad-gateway/tls.key": (GATEWAY, 0o600),
    "etc/replicad-gateway/tls.crt": (GATEWAY, 0o644),
    "etc/replicad-gateway/ca.crt": (GATEWAY, 0o644),
    ID_KEY: (GATEWAY, 0o600),
    GATEWAY_CONFIG: (GATEWAY, 0o644),
    CONFIG: (DAEMON, 0o644),  # last: it marks a complete installation
}
_EXAMPLE = "usr/share/replicad/replicad.yaml"  # the package copies it to CONFIG
_CREDENTIAL_LINK = "usr/lib/credstore/replicad.key"  # of the package: systemd gives the daemon a copy of KEY
#: They would replace the bundle's keys or settings, or add a token.
_OVERRIDES = ("etc/credstore/replicad.key", "etc/credstore/replicad.tls.key", "etc/replicad/node.env")


@dataclass(frozen=True, slots=True)
class Bundle:
    """A checked bundle.

    1. ``files`` has all files of the daemon, and all or none of the gateway, in the order of FILES.
    2. ``config`` is the content of CONFIG, and its data directory is DATA.
    """

    config: model.Config
    files: Mapping[str, bytes] = field(repr=False)

    @property
    def host(self) -> str:
        return (split_address(self.config.this_node.address) or ("", 0))[0]

    @property
    def services(self) -> list[str]:
        """The systemd units that the bundle is for. Each runs as the user of its name."""
        return list(dict.fromkeys(FILES[name][0] for name in self.files))


def host_settings(*, any_host: str = "0.0.0.0") -> dict[str, object]:  # noqa: S104 - a node serves other hosts
    """Return the keys of the config of a node whose files are at the paths of FILES."""
    tls = {"certificate": "/etc/replicad/tls.crt", "key": "/etc/replicad/tls.key", "ca": "/etc/replicad/ca.crt"}
    return {
        "listen": join_address(any_host, PORT),
        "data_dir": f"/{DATA}",
        "key": f"/{KEY}",
        "tokens_file": "/etc/replicad/tokens.yaml",
        "tls": {**tls, "mutual_listen": join_address(any_host, MUTUAL_PORT)},
        "metrics": {"listen": "127.0.0.1:9469"},
    }


def tls_files(directory: Path, name: str, *, user: str = DAEMON) -> dict[str, bytes]:
    """Return the key and certificate of ``name`` and the CA bundle from the CA's directory, by their keys in FILES."""
    files = {"tls.key": f"{name}.key", "tls.crt": f"{name}.crt", "ca.crt": "ca.crt"}
    return {f"etc/{user}/{target}": (directory / source).read_bytes() for target, source in files.items()}


# --- on the operator's machine ----------------------------------------------------------------------------------------


def create(directory: Path, *, cluster: str, hosts: Sequence[Sequence[str]], gateway: bool) -> dict[Path, Bundle]:
    """Create ``directory`` with a CA, an id key, a tokens file, the client's environment, and the returned bundles.

    ``hosts`` has the names and addresses of each host; its node is called at the first one. The directory appears
    complete or not at all. Raises OperatorError and OSError.
    """
    if os.path.lexists(directory):
        raise OperatorError(
            f"{directory} exists, and new bundles would not fit the hosts that have the old ones; use another --dir,"
            " or delete it if no host has its bundles; to add a node to a cluster, see docs/operate/nodes.md"
        )
    nodes = {
        f"node-{number}": [canonical_host(each.strip("[]").lower()) for each in names]
        for number, names in enumerate(hosts, 1)
    }
    _check_hosts(nodes, gateway=gateway)
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f".{directory.name}.", dir=directory.parent) as temporary:
        (draft := Path(temporary, "cluster")).mkdir(mode=0o700)
        issue_certificates(draft / "pki", nodes)
        if gateway:
            issue_certificates(draft / "pki", {f"gateway-{name}": names for name, names in nodes.items()}, kind=SERVER)
        token = create_operator_token(draft / "tokens.yaml")
        any_host = "::" if any(":" in each for names in nodes.values() for each in names) else "0.0.0.0"  # noqa: S104
        settings = host_settings(any_host=any_host) | id_key_settings(draft / id_key.FILE_NAME, is_new_cluster=True)
        members = [  # the signing keys stay only in the bundles
            Member(name, Path(temporary, name), join_address(host, PORT), join_address(host, MUTUAL_PORT), settings)
            for name, [host, *_] in nodes.items()
        ]
        addresses, made = ",".join(member.address for member in members), {}
        for name, config in create_configs(cluster, members).items():
            files = tls_files(draft / "pki", name) | {KEY: Path(temporary, name).read_bytes()}
            files["etc/replicad/tokens.yaml"] = (draft / "tokens.yaml").read_bytes()
            files[CONFIG] = f"# replicad.yaml(5) describes all keys.\n{config}".encode()
            if gateway:
                files |= tls_files(draft / "pki", f"gateway-{name}", user=GATEWAY)
                files[ID_KEY] = (draft / id_key.FILE_NAME).read_bytes()
                files[GATEWAY_CONFIG] = _gateway_config(addresses)
            content, path = encode_bundle(files), directory / f"{name}.bundle"
            made[path] = parse_bundle(content)
            write_new(draft / path.name, content)
        env = {"REPLICAD_ADDRESS": addresses, "REPLICAD_CA": str(directory.absolute() / "pki/ca.crt")}
        http = {"REPLICAD_HTTP": f"https://{join_address(nodes['node-1'][0], GATEWAY_PORT)}"} if gateway else {}
        write_env(draft / "env", env | http | {"AUTH_TOKEN": token})
        draft.rename(directory)
    sync_directory(directory.parent)
    return made


def _check_hosts(nodes: Mapping[str, Sequence[str]], *, gateway: bool) -> None:
    """Raise BadName if a host is repeated, or if its name would let a certificate act as that of another node."""
    hosts = [host for names in nodes.values() for host in names]
    for name, names in nodes.items():
        for host in names:
            if not host:
                raise BadName(
                    "a host has an empty name; separate hosts by spaces, and only the names of one host by commas"
                )
            if hosts.count(host) > 1:
                raise BadName(f"{host!a} is given twice; each node needs a host of its own")
            if re.fullmatch(r"node-[0-9]+", host) and (gateway or host != name):  # also a node that is added later
                raise BadName(
                    f"the host {host} has the name of a node, so {'its gateway' if gateway else name} could act as"
                    " that node; give the host's full name or its IP address"
                )


def _gateway_config(addresses: str) -> bytes:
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
    """Return the bundle with these files."""
    body = json.dumps({name: content.decode() for name, content in files.items()}, indent=1).encode() + b"\n"
    return b"%s %s\n%s" % (MAGIC, hashlib.sha256(body).hexdigest().encode(), body)


def parse_bundle(content: bytes) -> Bundle:
    """Return the bundle in ``content``. Raises OperatorError, whose text has no key."""
    head, _, body = content.partition(b"\n")
    if not head.startswith(MAGIC + b" ") or len(content) > BUNDLE_BYTES:
        raise OperatorError("this is not a bundle; use a file NODE.bundle of `replicad-cli bundle create`")
    if head != b"%s %s" % (MAGIC, hashlib.sha256(body).hexdigest().encode()):
        raise OperatorError("the bundle is incomplete or damaged: its checksum is wrong; copy it again")
    foreign = OperatorError("the bundle has other contents than `replicad-cli bundle create` writes; do not use it")
    try:
        files = {name: text.encode() for name, text in json.loads(body).items()}
    except (ValueError, AttributeError, RecursionError):
        raise foreign from None
    if files.keys() not in (FILES.keys(), {name for name, (user, _) in FILES.items() if user == DAEMON}):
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
                probe.bind(address)
                return True
    return False


def install(bundle: Bundle, root: Path) -> None:
    """Write the bundle's files below ``root``; on the first master, also do what ``replicad-cli init`` does.

    It changes nothing on a host that is in use, and completes an interrupted installation of the same bundle. Raises
    OperatorError and OSError.
    """
    config, owners = bundle.config, {name: owner_of(name) for name in bundle.files}
    if (root / _CREDENTIAL_LINK).is_symlink():
        owners[KEY] = (-1, -1)
    _check_unused(bundle, root)
    umask = os.umask(0o022)  # the daemons must reach their files through each new directory
    try:
        for name, content in bundle.files.items():
            if name == CONFIG:
                create_data_dir(root / DATA)
                if config.role == "master":
                    mark_new_cluster(root / DATA, cluster=config.cluster, node=config.node)
            _write(root / name, content, mode=FILES[name][1], owner=owners[name])
    finally:
        os.umask(umask)


def _write(path: Path, content: bytes, *, mode: int, owner: tuple[int, int]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    for draft in path.parent.glob(f".{path.name}.*.new"):  # of an interrupted installation
        draft.unlink()
    if exists(path):
        replace_atomically(path, content, mode=mode, owner=owner, follow_link=False)
    else:
        write_new(path, content, mode=mode, owner=owner)


def owner_of(name: str) -> tuple[int, int]:
    """Return the user id and group id of a file in FILES; -1 for those of root. Raises OperatorError."""
    user, mode = FILES[name]
    try:
        found = pwd.getpwnam(user)
    except KeyError:
        raise OperatorError(f"this host has no user {user}; install the package {user} first") from None
    return (found.pw_uid if mode == 0o600 else -1, -1 if mode == 0o644 else found.pw_gid)


def create_data_dir(path: Path) -> None:
    """Create a data directory unless it exists, and give it to the daemon's user. Raises OSError."""
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    os.chown(path, *owner_of(KEY))
    path.chmod(0o700)


def _check_unused(bundle: Bundle, root: Path) -> None:
    """Raise OperatorError if the host has a key, data or a config, other than from a part of this bundle."""
    there = [name for name in (*bundle.files, *_OVERRIDES) if os.path.lexists(root / name)]
    contents = {name: (root / name).read_bytes() for name in there if is_file(root / name)}
    same = {name for name in contents if contents[name] == bundle.files.get(name)}
    if same == bundle.files.keys():
        raise OperatorError(
            f"this bundle is already installed; to start it: systemctl enable --now {' '.join(bundle.services)}"
        )
    unused = same - {CONFIG}
    if exists(root / _EXAMPLE) and contents.get(CONFIG) == (root / _EXAMPLE).read_bytes():
        unused.add(CONFIG)
    if all(line.startswith(b"#") for line in contents.get(GATEWAY_CONFIG, b"?").splitlines() if line.strip()):
        unused.add(GATEWAY_CONFIG)
    used = [name for name in there if name not in unused]
    # The mark is written after all other files. Marking the directory again fails if it has records.
    may_be_marked = same == bundle.files.keys() - {CONFIG} and bundle.config.role == "master"
    data = {each.name for each in (root / DATA).iterdir()} if exists(root / DATA) else set()
    if data - {"lost+found"} and not may_be_marked:
        used.append(DATA)
    if used:
        raise OperatorError(
            f"this host is in use: it has {', '.join(str(root / name) for name in used)}; nothing was changed; use a"
            " new host, or move these away if no cluster needs them"
        )
