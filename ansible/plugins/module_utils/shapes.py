"""Types of the dictionaries that the plugins exchange through Ansible, which passes only JSON values.

Where ``total`` is false, {} stands for a node or host about which nothing is known.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypedDict

Json = dict[str, Any]  # a JSON or YAML object without a more specific type
Variables = Mapping[str, Any]
HostVars = Mapping[str, Variables]
Groups = Mapping[str, list[str]]


class Progress(TypedDict):
    """A long operation on a node."""

    work: str
    done: int
    total: int
    unit: str
    remaining_ms: float | None


class StatusRow(TypedDict, total=False):
    """The fields of `replicad-cli status --output json` that the plugins use. Most are null for an unreachable node."""

    node: str
    address: str
    reachable: bool
    role: str
    state: str
    health: str
    note: str
    version: str
    epoch: int
    log_id: str
    begin: int
    size: int
    problems: list[str]
    lag: int
    voter: bool
    in_sync: bool
    can_restart: bool
    can_remove: bool
    successor: str
    certificate_expires_ms: int
    timestamp_ms: int
    timestamp_error: str
    progress: list[Progress]
    consumers: list[Json]
    verdict: dict[str, str]


class Peer(TypedDict, total=False):
    """A node of the inventory. The ``peers`` filter describes the fields."""

    host: str
    name: str
    role: str
    address: str
    mutual_address: str
    metrics_address: str
    voter: bool
    priority: int
    public_key: str
    former_keys: list[Json]
    stage: str
    is_waiting: bool
    is_new: bool
    rotating: bool
    source_addresses: list[str]


class LogEnd(TypedDict, total=False):
    """Where a node's log, a backup or an archive ends."""

    log_id: str
    size: int
    last_epoch: int
    newest_ms: int  # when the master received the last record
    partial: bool  # whether the node is recovering


class Archive(LogEnd, total=False):
    """The result of the archive module, which describes the fields."""

    problem: str
    policy: str
    policy_index: int
    retired_keys: bool


class InstalledImport(TypedDict):
    """A scheduled import that the playbooks have set up on a host."""

    host: str  # the inventory host for which they did
    source: str  # the bucket or directory
    stream: str
    token: str  # the token's fingerprint
    service: str  # ActiveState
    timer: str  # ActiveState


class Survey(TypedDict, total=False):
    """The result of the host_info module, which describes the fields, or the survey module's ``error``."""

    versions: dict[str, str]
    unpacked: list[str]
    held: list[str]
    architecture: str
    system_problem: str
    config: str
    ca: str
    certificates: dict[str, str]
    network_mounts: list[str]
    gateway_id_key: str
    archiver_erasure_keys: list[str]
    order_files: dict[str, bool]
    unit: str
    has_unit: bool
    status_text: str
    has_firewall: bool
    has_heartbeat: bool
    has_rules: bool
    has_key: bool
    has_log: bool
    recovering_size: int | None
    log_id: str
    log_end: LogEnd
    restore_marker: list[str]
    principals: dict[str, str]
    revoked: list[str]
    clients: dict[str, str]
    client_addresses: dict[str, list[str]]
    imports: dict[str, InstalledImport]
    data_dir_problem: str
    archive_dir_problem: str
    free: int
    error: str
