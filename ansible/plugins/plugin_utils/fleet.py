"""The fleet directory on the controller: secrets, and records of the cluster and of its current and former nodes."""

from __future__ import annotations

import json
import os
import secrets
import string
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import yaml

from ..module_utils.credentials import bundle_fingerprint
from ..module_utils.shapes import Json

STAGES = ["joining", "", "leaving", "left"]
CLUSTER_FILE = "cluster.yml"


def is_encrypted(path: str | Path) -> bool:
    """Return whether a file exists and is encrypted with Ansible Vault."""
    return Path(path).exists() and Path(path).read_bytes().startswith(b"$ANSIBLE_VAULT")


def plain_text(path: Path) -> str:
    """Return the content of a file that is not secret, or "" if it is missing. Raises ValueError."""
    if is_encrypted(path):
        raise ValueError(f"{path} is not secret and must not be encrypted. Run ansible-vault decrypt {path}")
    return path.read_text(encoding="utf-8") if path.exists() else ""


def _read_record(path: Path, required: Iterable[str]) -> Json:
    if not path.exists():
        return {}
    try:
        record = yaml.safe_load(plain_text(path))
    except yaml.YAMLError:
        record = None
    if not isinstance(record, dict) or not all(key in record for key in required):
        raise ValueError(
            f"{path} is malformed. Resolve any merge conflict in it, or restore it from a backup. To rebuild it from"
            " the nodes, delete it and add -e replicad_new_fleet=true"
        )
    return record


def fleet_cluster(fleet_dir: str | Path) -> Json:
    """Return the cluster record, or {} if the directory has none. Raises ValueError."""
    return _read_record(Path(fleet_dir) / CLUSTER_FILE, required=("cluster", "log_id", "addresses", "fingerprints"))


def write_cluster(fleet_dir: str | Path, record: Json, *, check_mode: bool = False) -> bool:
    """Replace the cluster record and return whether it changed."""
    record = json.loads(json.dumps(record))  # PyYAML cannot dump Ansible's types
    changed = record != fleet_cluster(fleet_dir)
    if changed and not check_mode:
        heading = "# Identifies the cluster that this directory belongs to. Written by the playbooks. Not secret.\n"
        write_file(
            Path(fleet_dir) / CLUSTER_FILE, heading + yaml.safe_dump(record, sort_keys=False), 0o644, replace=True
        )
    return changed


def update_cluster(
    fleet_dir: str | Path, *, log_id: str | None = None, recovered: bool = False, check_mode: bool = False
) -> bool:
    """Update an existing record, as modules/fleet_cluster.py describes. Return whether it changed."""
    record = fleet_cluster(fleet_dir)
    if not record:
        return False
    bundle = bundle_fingerprint(plain_text(Path(fleet_dir) / "ca.crt"))
    record["fingerprints"] = sorted({*record["fingerprints"], bundle} - {""})
    if log_id is not None:
        record["log_id"] = log_id
    if recovered:
        record.pop("recovery", None)
    return write_cluster(fleet_dir, record, check_mode=check_mode)


def policy_files(fleet_dir: str | Path) -> list[Path]:
    """Return the files with the policies that the cluster has had, oldest first."""
    return sorted(Path(fleet_dir).glob("policies/[0-9][0-9][0-9][0-9].policy"))


def save_policy(fleet_dir: str | Path, policy: str, *, check_mode: bool = False) -> bool:
    """Save the cluster's current policy, and return whether it is new."""
    files = policy_files(fleet_dir)
    if files and sorted(plain_text(files[-1]).split()) == sorted(policy.split()):  # the order of nodes does not matter
        return False
    number = int(files[-1].stem) + 1 if files else 1
    return check_mode or write_file(Path(fleet_dir) / "policies" / f"{number:04}.policy", policy, 0o644, replace=False)


def fleet_node(fleet_dir: str | Path, name: str) -> Json:
    """Return a node's record, or {} if there is none. Raises ValueError."""
    return _read_record(_node_file(fleet_dir, name), required=("public_key",))


def fleet_nodes(fleet_dir: str | Path) -> dict[str, Json]:
    """Return the records of all current and former nodes by name. Raises ValueError."""
    return {path.stem: fleet_node(fleet_dir, path.stem) for path in sorted(Path(fleet_dir).glob("nodes/*.yml"))}


def records_of(config: Json) -> dict[str, Json]:
    """Rebuild the node records from the ``nodes`` and ``former_nodes`` of a parsed configuration."""
    records = {}
    for node in config.get("former_nodes") or []:
        last, *former = node["keys"]
        keys = {"public_key": last["public_key"], "former_keys": former}
        records[node["name"]] = {**keys, "stage": "left", "left_at": last.get("until")}
    for node in config.get("nodes", []):
        former = node.get("former_keys") or []
        records[node["name"]] = {"public_key": node.get("public_key", ""), "former_keys": former}
        if any("until" not in key for key in former):
            records[node["name"]]["rotating"] = True
    return records


def key_limits(records: Mapping[str, Json]) -> dict[str, int | None]:
    """Map each public key in the node records to the offset at which it stops being valid, or to None."""
    limits: dict[str, int | None] = {}
    for record in filter(None, records.values()):
        limits |= dict.fromkeys(record.get("previous_log_keys", []))
        limits |= {key["public_key"]: key.get("until") for key in record.get("former_keys", [])}
        limits[record["public_key"]] = record["left_at"] if record.get("stage") == "left" else None
    return limits


def record_event(
    fleet_dir: str | Path, name: str, event: str, value: object = None, *, check_mode: bool = False
) -> bool:
    """Apply one of EVENTS to a node's record and return whether it changed. Raises ValueError."""
    known = fleet_node(fleet_dir, name)
    if not known and event not in ("key", "joining", "restored", "new_log", "recovered"):
        return check_mode and event == "sources"  # in check mode, the key was never recorded
    if (record := EVENTS[event](known, value)) != known and not check_mode:
        heading = f"# Public keys and addresses of {name} for all nodes' configurations. Not secret.\n"
        write_file(_node_file(fleet_dir, name), heading + yaml.safe_dump(record, sort_keys=False), 0o644, replace=True)
    return record != known


def create_token(path: Path, *, prefix: str = "rpcd_", replace: bool = False, check_mode: bool = False) -> bool:
    """Generate a token file if it is missing or ``replace`` is set, and return whether that was the case."""
    if Path(path).exists() and not replace:
        return False
    token = "".join(secrets.choice(string.ascii_letters + string.digits) for _ in range(43))
    return check_mode or write_file(Path(path), f"{prefix}{token}\n", 0o600, replace=replace)


def create_id_key(path: Path, *, check_mode: bool = False) -> bool:
    """Generate an ID key file if it does not exist, and return whether it was missing."""
    if Path(path).exists():
        return False
    return check_mode or write_file(Path(path), f"{secrets.token_hex(32)}\n", 0o600, replace=False)


def _node_file(fleet_dir: str | Path, name: str) -> Path:
    return Path(fleet_dir) / "nodes" / f"{name}.yml"


def write_file(path: Path, text: str, mode: int, *, replace: bool) -> bool:
    """Write a file atomically. Without ``replace``, return False if another process created the file first."""
    path.parent.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.parent.mkdir(mode=0o700, exist_ok=True)
    new = path.with_name(f".{path.name}.{os.getpid()}")
    with open(new, "w", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, mode)) as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    try:
        (os.replace if replace else os.link)(new, path)
    except FileExistsError:
        return False
    finally:
        new.unlink(missing_ok=True)
    return True


def _without(known: Json, key: str) -> Json:
    return {name: value for name, value in known.items() if name != key}


def _key(known: Json, public_key: str) -> Json:
    """Record the host's key, or check it against the record. Former keys are accepted to allow for a rotation."""
    if not known:
        return {"public_key": public_key, "former_keys": []}
    if public_key not in (each["public_key"] for each in (known, *known.get("former_keys", []))):
        raise ValueError(
            "the signing key on this host does not match the recorded public key. Restore /etc/replicad/node.key from a"
            " backup of the host. If it is lost, run replicad.cluster.recover -e lost=HOST"
        )
    return known


def _new_log(known: Json, public_key: str) -> Json:
    """Record the host's key for a new log. The previous key is kept because old backups still need it."""
    if not known or public_key in key_limits({"": known}):
        return _key(known, public_key)
    previous = [known["public_key"], *known.get("previous_log_keys", [])]
    return {**known, "public_key": public_key, "previous_log_keys": previous}


def _restored(known: Json, public_key: str) -> Json:
    """Record the host's key before a restore. Lost keys have no end offset until the backup's size is known."""
    if not known:
        return _key(known, public_key)
    lost = [key for key in (known["public_key"], *known.get("previous_log_keys", [])) if key != public_key]
    former = [*({"public_key": key} for key in lost), *known.get("former_keys", [])]
    return {**_without(known, "previous_log_keys"), "public_key": public_key, "former_keys": former}


def _recovered(known: Json, record: Json) -> Json:
    """Adopt the keys from the nodes' configurations, which are newer than the fleet directory."""
    return {key: known[key] for key in ("source_addresses", "previous_log_keys") if key in known} | record


def _keys_end(known: Json, size: int) -> Json:
    """Limit the validity of lost keys to offsets below ``size``."""
    if known.get("rotating"):
        return known
    return {
        **known,
        "former_keys": [{**each, "until": each.get("until", size)} for each in known.get("former_keys", [])],
    }


def _replaced(known: Json, change: Json) -> Json:
    """Record a new host's ``public_key``, and limit the lost host's keys to offsets below ``size``."""
    if known["public_key"] == change["public_key"]:
        return known
    return _keys_end(_restored(_without(known, "rotating"), change["public_key"]), change["size"])


def _joining(known: Json, public_key: str) -> Json:
    """Record the key and the stage in a single write, so that no configuration makes the node a voter too early."""
    if "left_at" in known:
        known = _replaced(known, {"public_key": public_key, "size": known["left_at"]})
    return {"public_key": public_key, "former_keys": known.get("former_keys", []), "stage": "joining"}


def _voting(known: Json, _: None) -> Json:
    """Make a joining node a voter. It is ``promoting`` until all nodes have restarted with the new list of voters."""
    return {**_without(known, "stage"), "promoting": True} if known.get("stage") == "joining" else known


def _leaving(known: Json, size: int, stage: str = "leaving") -> Json:
    """Record the removal stage and the log size at which the node's keys expire. A rerun never moves back a stage."""
    is_later = STAGES.index(stage) > STAGES.index(known.get("stage", ""))
    return {**_without(known, "promoting"), "stage": stage, "left_at": size} if is_later else known


def _rotated(known: Json, result: Json) -> Json:
    """Record the keys in ``result``, the output of a `replicad-cli keys rotate` step."""
    former = [{key: value for key, value in each.items() if value is not None} for each in result["former_keys"]]
    return {**known, "public_key": result["public_key"], "former_keys": former, "rotating": True}


EVENTS: dict[str, Callable[[Json, Any], Json]] = {
    "key": _key,
    "sources": lambda known, addresses: {**known, "source_addresses": addresses},
    "new_log": _new_log,
    "restored": _restored,
    "recovered": _recovered,
    "replaced": _replaced,
    "keys_end": _keys_end,
    "joining": _joining,
    "voting": _voting,
    "joined": lambda known, _: _without(known, "promoting"),
    "leaving": _leaving,
    "left": lambda known, size: _leaving(known, size, "left"),
    "rotating": lambda known, _: {**known, "rotating": True},
    "prepare": _rotated,
    "activate": _rotated,
    "retire": lambda known, result: _without(_rotated(known, result), "rotating"),
}
