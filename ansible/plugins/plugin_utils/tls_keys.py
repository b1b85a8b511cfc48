"""The nodes' current and revoked TLS keys, in tls-keys.yml in the fleet directory (docs/internals/adr/0070).

1. A key is recorded before its certificate is installed, because a lost host cannot be asked for it.
2. A key is revoked once its node has been removed, or has been seen to serve a different key. New files on disk are not
   enough, because a node that rejects them keeps using the old key.
3. Nothing is ever taken off the list. The fleet directory learns the nodes' entries, and a node keeps its own, so an
   outdated copy on either side cannot lift a revocation.
"""

from __future__ import annotations

import json
from pathlib import Path

import yaml

from ..module_utils.shapes import Survey
from ..module_utils.tls import FINGERPRINT, key_fingerprint
from . import fleet

FILE = "tls-keys.yml"


def keys_in_use(survey: Survey) -> set[str]:
    """Return the fingerprints of the keys that a node serves and has on disk."""
    return {key_fingerprint(survey["certificates"][place]) for place in ("node", "served")} - {""}


class TlsKeys:
    """The content of the file, which may be missing. Raises ValueError if it is malformed."""

    def __init__(self, directory: str | Path) -> None:
        self._path = Path(directory) / FILE
        try:
            record = yaml.safe_load(fleet.plain_text(self._path)) or {"nodes": {}, "revoked": []}
            self._nodes: dict[str, set[str]] = {name: set(keys) for name, keys in record["nodes"].items()}
            self.revoked: set[str] = set(record["revoked"])
            is_valid = all(map(FINGERPRINT.fullmatch, self.revoked.union(*self._nodes.values())))
        except (yaml.YAMLError, AttributeError, KeyError, TypeError):
            is_valid = False
        if not is_valid:
            raise ValueError(
                f"{self._path} is malformed. Resolve any merge conflict in it by keeping the keys of both sides, or"
                " delete it to rebuild it from the nodes"
            )
        self._saved = self._text()

    def of(self, node: str) -> set[str]:
        """Return the node's keys that have not been revoked."""
        return self._nodes.get(node, set()) - self.revoked

    def of_others(self, node: str) -> set[str]:
        """Return the keys of all other nodes. With the operator's own PKI, nodes may share a key."""
        return {key for name in self._nodes if name != node for key in self.of(name)}

    def add(self, node: str, keys: set[str]) -> None:
        """Record keys that the node has or is about to get."""
        self._nodes[node] = self.of(node) | keys

    def revoke(self, node: str, *, keep: set[str]) -> None:
        """Revoke the node's keys, except for ``keep`` and those that another node still uses."""
        self.revoked |= self.of(node) - keep - self.of_others(node)
        self._nodes[node] = keep

    def revoke_removed_nodes(self) -> None:
        """Revoke the keys of the nodes that have left the cluster."""
        for node, record in fleet.fleet_nodes(self._path.parent).items():
            if record.get("stage") == "left":
                self.revoke(node, keep=set())

    def revoke_unused(self, surveys: dict[str, Survey]) -> None:
        """Revoke the keys of removed nodes, and the former keys of these nodes, which are keyed by name."""
        for node, survey in surveys.items():
            self.add(node, keys_in_use(survey))
        for node, survey in surveys.items():
            if survey["certificates"]["served"]:
                self.revoke(node, keep=keys_in_use(survey))
        self.revoke_removed_nodes()

    def save(self, *, check_mode: bool) -> bool:
        """Write the file if the content has changed, and return whether it has."""
        changed = self._text() != self._saved
        if changed and not check_mode:
            fleet.write_file(self._path, self._text(), 0o644, replace=True)
        return changed

    def _text(self) -> str:
        nodes = {name: sorted(self.of(name)) for name in self._nodes if self.of(name)}
        record = json.loads(json.dumps({"nodes": nodes, "revoked": sorted(self.revoked)}))  # without Ansible's types
        return "# Fingerprints of the nodes' TLS keys. Written by the playbooks. Not secret.\n" + yaml.safe_dump(record)
