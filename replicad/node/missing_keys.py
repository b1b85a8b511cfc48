"""Find public keys that signed this node's log but are missing in its config.

Without them the log cannot be verified, and no new node can copy it. A signature does not contain the public key, so
the data directory keeps the public keys of every config that the node ran with, in the file ``known-keys``. That file
only serves to print the lines to add; a key in it is not trusted.

A *public line* is a public key as text, as it appears in the config. A former key has an *until*: it is valid only for
the records below that offset.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from replicad.config.model import Config
from replicad.errors import ConfigError, KeyFileError, PeerError, ReplicadError
from replicad.files import replace_atomically
from replicad.log.batch import Batch, signed_bytes
from replicad.log.public_key import Verifier, parse_vkey
from replicad.security.keyring import keyring_of, public_lines
from replicad.storage.signatures import epoch_boundary_batches

FILE_NAME = "known-keys"
_UNKNOWN = "PUBLIC-LINE"  # the placeholder in a remedy for a key that is not in that file either


class Missing(NamedTuple):
    """A node whose public key is missing in the config; ``remedy`` has the line to add."""

    fault: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.fault}, so no new node can copy the log; {self.remedy}"


def record_and_check_keys(config: Config) -> list[Missing]:
    """Add the config's public keys to the file ``known-keys``, and return :func:`missing_keys`."""
    path = Path(config.data_dir) / FILE_NAME
    # The dicts serve as sets that keep their order.
    known = dict.fromkeys(key.line for key in _read_known_keys(path))
    lines = known | dict.fromkeys(public_lines(config))
    if lines != known:
        with suppress(OSError):  # a full disk must not stop the node; the next start tries again
            replace_atomically(path, "".join(f"{line}\n" for line in lines).encode(), mode=0o600)
    return missing_keys(config)


def missing_keys(config: Config, data_dir: Path | None = None) -> list[Missing]:
    """Return the nodes that signed the log with a key that the config lacks.

    ``data_dir`` selects another log or a backup. A log that cannot be read is ignored here; other checks report it.
    """
    keyring = keyring_of(config)
    untils_by_signer: dict[str, dict[str, int]] = {}  # see _describe_missing()
    remembered = _read_known_keys(Path(config.data_dir) / FILE_NAME)
    with suppress(ReplicadError):
        for batch, end in epoch_boundary_batches(data_dir or Path(config.data_dir), cluster=config.cluster):
            statement = signed_bytes(batch, cluster=config.cluster)
            try:
                keyring.check(batch, statement)
            except PeerError as exc:
                if exc.reason == "revoked":  # the key is not missing: the config has it, and revokes it
                    continue
                public_line = _signed_by(batch, statement, remembered)
                untils = untils_by_signer.setdefault(batch.signer, {})
                untils[public_line] = end
    return [_describe_missing(config, signer, untils) for signer, untils in untils_by_signer.items()]


def require_keys(config: Config, file: str | Path) -> None:
    """Raise ConfigError, with the lines to add, if the config in ``file`` lacks a key that signed the node's log."""
    if missing := missing_keys(config):
        raise ConfigError([f"{file}: {key}" for key in missing])


def _read_known_keys(path: Path) -> list[Verifier]:
    """Return the valid keys of the file; none if it cannot be read."""
    keys = []
    with suppress(OSError, UnicodeDecodeError):
        for line in path.read_text(encoding="ascii").splitlines():
            with suppress(KeyFileError):
                keys.append(parse_vkey(line))
    return keys


def _signed_by(batch: Batch, statement: bytes, keys: Sequence[Verifier]) -> str:
    """Return the public line of the key that signed the batch; "" if it is not in ``keys``."""
    for key in keys:
        if key.name == batch.signer and key.verify(batch.signature, statement):
            return key.line
    return ""


def _describe_missing(config: Config, signer: str, untils: Mapping[str, int]) -> Missing:
    """Return the fault and the YAML lines that mend it, for one node.

    ``untils`` maps the public line of each missing key, or "" if that is unknown, to the offset below which it signed.
    """
    newest_first = sorted(untils, key=lambda line: untils[line], reverse=True)
    entries = [f"{{public_key: {line or _UNKNOWN}, until: {untils[line]}}}" for line in newest_first]
    if signer in {node.name for node in config.nodes}:
        place = f"`former_keys` of {signer}"
    elif signer in {node.name for node in config.former_nodes}:
        place = f"`keys` of {signer} in `former_nodes`"
    else:  # the config does not name the node at all, so it needs an entry of its own
        place = "`former_nodes`"
        entries = [f"{{name: {signer}, keys: [{', '.join(entries)}]}}"]
    lines = " and ".join(f"- {entry}" for entry in entries)
    remedy = f"add under {place} in every node's config, and reload the nodes: {lines}"
    if "" in untils:
        remedy += (
            f" ({_UNKNOWN}: the former public_key of {signer}, from an older copy of any node's config; if there never"
            " was such a key, the log was tampered with: compare it with the other nodes')"
        )
    fault = f"the config lacks a public key of {signer}, which signed records below offset {max(untils.values())}"
    return Missing(fault, remedy)
