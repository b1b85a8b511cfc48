"""The inputs of the preflight check: the inventory, the fleet directory, and the state of the hosts."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from ..filter.journals import journal_name, journal_token_file
from ..filter.nodes import inventory_nodes, parse_config
from ..module_utils.credentials import bundle_fingerprint, ca_fingerprints, entry_fingerprints
from ..module_utils.erasures import erasure_keys_in
from ..module_utils.shapes import Groups, HostVars, InstalledImport, Json, Survey
from ..module_utils.tls import revoked_keys_in
from . import fleet
from .imports import PRINCIPAL_PREFIX, Import, imports_of
from .tls_keys import TlsKeys, keys_in_use

AUDITOR = "auditor-host"  # the principal of the auditor hosts; "auditor" is likely to be taken by a person
HEARTBEAT = "heartbeat-timer"
HEARTBEAT_TOKEN_FILE = "heartbeat.token"  # noqa: S105
RULES = "rules-runner"
RULES_TOKEN_FILE = "rules.token"  # noqa: S105


@dataclass(frozen=True)
class Settings:
    """The role variables that the check uses, without their replicad_ prefix."""

    cluster: str
    fleet_dir: str
    operator_token_file: str
    pki_ca_certificate: str = ""
    tokens: list[Json] = field(default_factory=list)
    former_nodes: list[Json] = field(default_factory=list)
    timestamp_urls: list[str] = field(default_factory=list)
    heartbeat_url: str = field(default="", repr=False)
    rules: str = ""
    erasure: bool = False
    erasure_keys: list[str] = field(default_factory=list)
    revoked_erasure_keys: list[str] = field(default_factory=list)
    new_fleet: bool = False
    new_hosts: bool = False
    new_log: bool = False
    new_id_key: bool = False
    rename_imports: bool = False
    restore_without_orders: bool = False
    roll_anyway: bool = False
    reinstate: list[str] = field(default_factory=list)
    own_variables: list[str] = field(default_factory=list)


class Site:
    """A read-only view of a cluster from the controller.

    Args:
        settings: The cluster's variables.
        groups: Ansible's variable of that name.
        hostvars: Ansible's variable of that name.
        surveys: The survey result of every node, and of the other hosts in the run.
        in_run: The hosts that the playbook may change.
        worker: The host that is being removed, if any.
        lost: The hosts that the operator has declared lost.
        read: Returns the text of a file, decrypted if necessary.
        variables: The untemplated variables of each host in the run.

    Raises:
        ValueError: A file in the fleet directory is malformed.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        groups: Groups,
        hostvars: HostVars,
        surveys: Mapping[str, Survey],
        in_run: list[str],
        read: Callable[[str | Path], str],
        worker: str = "",
        lost: Sequence[str] = (),
        variables: HostVars | None = None,
    ) -> None:
        self.variables = variables or {}
        self.settings = settings
        self.groups = groups
        self.hostvars = hostvars
        self.surveys = surveys
        self.in_run = in_run
        self.worker = worker
        self.lost = list(lost)
        self._read = read
        self.directory = Path(settings.fleet_dir)
        self.record = fleet.fleet_cluster(self.directory)
        self.node_records = fleet.fleet_nodes(self.directory)
        self.nodes = {node["host"]: node for node in inventory_nodes(groups, hostvars, self.directory)}
        self.reached = {host: survey for host, survey in surveys.items() if "error" not in survey}
        configs = {host: parse_config(self.reached[host]["config"]) for host in self.nodes if host in self.reached}
        self.configs = {host: config for host, config in configs.items() if config}

    def group(self, name: str) -> list[str]:
        """Return the hosts in the replicad_NAME group."""
        return list(self.groups.get(f"replicad_{name}", []))

    def text(self, path: str | Path) -> str:
        """Return the content of a file on the controller, or "" if it is missing."""
        return self._read(path).strip() if Path(path).exists() else ""

    def is_foreign(self, host: str) -> bool:
        """Return whether the host is configured as a node of another cluster."""
        config = self.configs.get(host)
        if not config:
            return False
        # Names can be identical, but two clusters never share a signing key.
        shares_key = bool(fleet.key_limits(fleet.records_of(config)).keys() & fleet.key_limits(self.node_records))
        return str(config.get("cluster")) != self.settings.cluster or (bool(self.node_records) and not shares_key)

    @cached_property
    def members(self) -> dict[str, Survey]:
        """The surveys of the cluster's reachable nodes. A removed node is left out, because its files are outdated."""
        return {
            host: self.reached[host]
            for host, node in self.nodes.items()
            if host in self.reached and node["stage"] != "left" and not self.is_foreign(host)
        }

    @cached_property
    def configured(self) -> dict[str, Survey]:
        """The surveys of the members that have been deployed, except for nodes that are joining, leaving or lost."""
        joining = [host for host, node in self.nodes.items() if node["stage"] == "joining"]
        excluded = (self.worker, *joining, *self.unreplaced)
        return {host: survey for host, survey in self.members.items() if host in self.configs and host not in excluded}

    @cached_property
    def waiting(self) -> list[str]:
        """The hosts whose nodes the inventory adds to an existing cluster, and that no run has begun to add."""
        names = {node["name"] for host in self.configured for node in self.configs[host]["nodes"]}
        return [
            host
            for host, node in self.nodes.items()
            if self.configured and node["name"] not in names and node["stage"] in ("", "left")
        ]

    @property
    def additions(self) -> list[str]:
        """The hosts in the run that have yet to become full members. One whose addition was interrupted is first."""
        interrupted = [host for host, node in self.nodes.items() if node["is_new"]]
        return [host for host in dict.fromkeys([*interrupted, *self.waiting]) if host in self.in_run]

    @cached_property
    def recovery(self) -> Json:
        """The unfinished recovery: the ``lost`` hosts with their old public keys, and whether it accepted data loss."""
        return dict(self.record.get("recovery", {"lost": {}, "data_loss": False}))

    @cached_property
    def unreplaced(self) -> list[str]:
        """The lost hosts, except for those that an interrupted recovery has already configured with a new key."""
        return [host for host in self.lost if not self._is_replaced(host)]

    def _is_replaced(self, host: str) -> bool:
        if host not in self.configs or host not in self.recovery["lost"]:
            return False
        key = self.nodes[host]["public_key"]
        is_configured = any(entry.get("public_key") == key for entry in self.configs[host]["nodes"])
        return is_configured and key != self.recovery["lost"][host]

    @cached_property
    def log_ids(self) -> set[str]:
        """The IDs of the logs that the members store."""
        return {survey["log_id"] for survey in self.members.values()} - {""}

    @property
    def is_new(self) -> bool:
        """Whether there is no trace of an earlier deployment."""
        return not (self.node_records or self.configured or self.log_ids)

    @cached_property
    def installed_principals(self) -> dict[str, str]:
        """The name of each token that any node accepts, by fingerprint."""
        return {key: name for survey in self.configured.values() for key, name in survey["principals"].items()}

    @cached_property
    def revoked(self) -> set[str]:
        """The fingerprints of revoked credentials. The fleet directory's list survives the loss of all nodes."""
        revoked = set(self.record.get("revoked", [])) - set(self.installed_principals)
        return revoked.union(*(survey["revoked"] for survey in self.configured.values()))

    @cached_property
    def tls_keys(self) -> TlsKeys:
        """The TLS keys that the fleet directory or any node knows of. Raises ValueError."""
        keys = TlsKeys(self.directory)
        for survey in self.configured.values():
            keys.revoked |= revoked_keys_in(survey["config"])
        for host, survey in self.members.items():
            keys.add(self.nodes[host]["name"], keys_in_use(survey))
        keys.revoke_removed_nodes()
        return keys

    @property
    def unlisted_nodes(self) -> list[str]:
        """The names of the cluster's nodes that are missing from the inventory."""
        names = {node["name"] for host in self.configured for node in self.configs[host]["nodes"]}
        return sorted(names - {node["name"] for node in self.nodes.values()})

    @cached_property
    def imports(self) -> list[Import]:
        """The inventory's scheduled imports. Raises ValueError."""
        return imports_of(self.groups, self.hostvars)

    def installed_imports(self, host: str) -> dict[str, InstalledImport]:
        """Return this cluster's imports on a host.

        The machine may also serve another cluster, or run an import under its second name in the inventory.
        """
        installed = self.reached.get(host, {}).get("imports", {})
        if not installed:
            return {}
        tokens = self.known_secrets() | self.revoked | set(self.installed_principals)
        elsewhere = {(entry.name, entry.host) for entry in self.imports if entry.host != host}
        return {
            name: entry
            for name, entry in installed.items()
            if entry["token"] in tokens and (name, entry["host"]) not in elsewhere
        }

    @cached_property
    def token_files(self) -> dict[str, Path]:
        """The path of each generated token file, keyed by principal."""
        files = {"operator": Path(self.settings.operator_token_file)}
        if self.group("archivers"):
            files["archiver"] = self.directory / "archiver.secret"
        if self.group("auditors"):
            files[AUDITOR] = self.directory / "auditor.token"
        if self.settings.heartbeat_url:
            files[HEARTBEAT] = self.directory / HEARTBEAT_TOKEN_FILE
        if self.settings.rules:
            files[RULES] = self.directory / RULES_TOKEN_FILE
        for host in self.group("journals"):
            files[journal_name(host)] = Path(journal_token_file(host, self.directory))
        for entry in self.imports:
            files[entry.principal] = entry.token_file(self.directory)
        return files

    def wanted_principals(self) -> dict[str, str]:
        """Return the name of each token that the run would install, by fingerprint. Raises ValueError."""
        entries = list(self.settings.tokens)
        for name, path in self.token_files.items():
            if path.exists():
                token = self.text(path)
                if not re.fullmatch(r"\S{16,}", token):
                    raise ValueError(f"{path} does not contain a token. Restore it, or delete it to generate a new one")
                entries.append({"name": name, "token": f"rpcd_{token}" if name == "archiver" else token})
        return {key: entry["name"] for entry in entries for key in entry_fingerprints(entry)}

    @cached_property
    def fleet_ca(self) -> str:
        """The CA bundle in the fleet directory."""
        return fleet.plain_text(self.directory / "ca.crt")

    @cached_property
    def wanted_ca(self) -> str:
        """The CA bundle that a deployment would install."""
        provided = Path(self.settings.pki_ca_certificate).expanduser()
        return self.text(provided) if provided.is_file() else self.fleet_ca

    @cached_property
    def installed_erasure_keys(self) -> set[str]:
        """The erasure keys that any node or archiver trusts."""
        keys = {key for survey in self.configured.values() for key in erasure_keys_in(survey["config"])}
        archivers = [self.reached[host] for host in self.group("archivers") if host in self.reached]
        return keys.union(*(survey["archiver_erasure_keys"] for survey in archivers))

    @property
    def wanted_erasure_keys(self) -> list[str]:
        """The erasure keys that a deployment would install. Old orders need their keys, so a recorded key stays."""
        keys = {*self.record.get("erasure_keys", []), *map(str, self.settings.erasure_keys)}
        return sorted(keys - set(map(str, self.settings.revoked_erasure_keys)))

    def known_secrets(self) -> set[str]:
        """Return the fingerprints of the generated tokens and CA bundles that the fleet directory has ever held."""
        tokens = {key for key, name in self.wanted_principals().items() if is_generated(name)}
        bundles = {bundle_fingerprint(self.fleet_ca), bundle_fingerprint(self.wanted_ca)} - {""}
        return {*self.record.get("fingerprints", []), *tokens, *bundles}

    def known_addresses(self) -> set[str]:
        """Return every node address that the inventory, the fleet directory or a node's configuration mentions."""
        nodes = [*self.nodes.values(), *(node for host in self.configured for node in self.configs[host]["nodes"])]
        recorded = [*self.record.get("addresses", {}).values(), *self.record.get("former_addresses", [])]
        return {*recorded, *(node["address"] for node in nodes if "address" in node)}

    def installed_cas(self) -> set[str]:
        """Return the fingerprints of the CA certificates that any node trusts."""
        return {key for survey in self.configured.values() for key in ca_fingerprints(survey["ca"])}


def is_generated(principal: str) -> bool:
    """Return whether the playbooks generate the tokens of principals with this name."""
    prefixes = ("journal-", PRINCIPAL_PREFIX)
    return principal in ("operator", "archiver", AUDITOR, HEARTBEAT, RULES) or principal.startswith(prefixes)
