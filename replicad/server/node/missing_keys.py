"""Find signing keys that were used in this node's log but are missing from its config.

If a public key is missing, the log cannot be verified or copied to a new node. The key cannot be recovered from a
signature, so the node saves every public key that it has been configured with in the ``known-keys`` file in its data
directory. This file is used only to suggest config lines; its keys are not trusted.

A *public line* is a public key in the text form used in the config. A retired key is valid only for records below its
``until`` offset.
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
_UNKNOWN = "PUBLIC-LINE"  # placeholder in the remedy for a key that is not in known-keys either


class Missing(NamedTuple):
    """A node whose public key is missing from the config. ``remedy`` contains the line to add."""

    fault: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.fault}, so no new node can copy the log; {self.remedy}"


def record_and_check_keys(config: Config) -> list[Missing]:
    """Add the configured public keys to ``known-keys`` and return :func:`missing_keys`."""
    path = Path(config.data_dir) / FILE_NAME
    # The dicts serve as ordered sets.
    known = dict.fromkeys(key.line for key in _read_known_keys(path))
    lines = known | dict.fromkeys(public_lines(config))
    if lines != known:
        with suppress(OSError):  # a full disk must not stop the node; retried at the next startup
            replace_atomically(path, "".join(f"{line}\n" for line in lines).encode(), mode=0o600)
    return missing_keys(config)


def missing_keys(config: Config, data_dir: Path | None = None) -> list[Missing]:
    """Return the nodes that signed the log with a key that is missing from the config.

    Pass ``data_dir`` to check a directory other than the configured one, such as a backup. Errors reading the log are
    ignored, because other checks report them.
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
                if exc.reason == "revoked":  # the key is in the config, but revoked
                    continue
                public_line = _signed_by(batch, statement, remembered)
                untils = untils_by_signer.setdefault(batch.signer, {})
                untils[public_line] = end
    return [_describe_missing(config, signer, untils) for signer, untils in untils_by_signer.items()]


def require_keys(config: Config, file: str | Path) -> None:
    """Raise ConfigError if the config is missing a key that signed the log. The error shows the lines to add."""
    if missing := missing_keys(config):
        raise ConfigError([f"{file}: {key}" for key in missing])


def _read_known_keys(path: Path) -> list[Verifier]:
    """Return the valid keys in the file, or an empty list if it is unreadable."""
    keys = []
    with suppress(OSError, UnicodeDecodeError):
        for line in path.read_text(encoding="utf-8").splitlines():
            with suppress(KeyFileError):
                keys.append(parse_vkey(line))
    return keys


def _signed_by(batch: Batch, statement: bytes, keys: Sequence[Verifier]) -> str:
    """Return the public key that verifies the batch, in config syntax, or "" if it is not in ``keys``."""
    for key in keys:
        if key.name == batch.signer and key.verify(batch.signature, statement):
            return key.line
    return ""


def _describe_missing(config: Config, signer: str, untils: Mapping[str, int]) -> Missing:
    """Describe one node's missing keys, including the YAML lines to add to the config.

    ``untils`` maps each missing public key to the offset just past the last record signed with it. Keys are in config
    syntax, and "" stands for an unknown key.
    """
    newest_first = sorted(untils, key=lambda line: untils[line], reverse=True)
    entries = [f"{{public_key: {line or _UNKNOWN}, until: {untils[line]}}}" for line in newest_first]
    if signer in {node.name for node in config.nodes}:
        place = f"`former_keys` of {signer}"
    elif signer in {node.name for node in config.former_nodes}:
        place = f"`keys` of {signer} in `former_nodes`"
    else:  # the node is not in the config at all, so it needs a new entry
        place = "`former_nodes`"
        entries = [f"{{name: {signer}, keys: [{', '.join(entries)}]}}"]
    lines = " and ".join(f"- {entry}" for entry in entries)
    remedy = f"add the following under {place} in every node's config and reload the nodes: {lines}"
    if "" in untils:
        remedy += (
            f" ({_UNKNOWN}: the former public_key of {signer}, from an older copy of any node's config; if no such"
            " key ever existed, the log was tampered with: compare it with the logs on the other nodes)"
        )
    fault = f"the config is missing a public key for {signer}, which signed records below offset {max(untils.values())}"
    return Missing(fault, remedy)
