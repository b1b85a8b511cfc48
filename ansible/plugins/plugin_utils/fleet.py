"""The fleet directory on the controller: tokens, the id key, and a record of each current and former node."""

from __future__ import annotations

import os
import secrets
import string
from pathlib import Path

import yaml

STAGES = ["joining", "", "leaving", "left"]


def fleet_node(fleet_dir, name):
    """Return the record of a node; {} without one."""
    path = _node_file(fleet_dir, name)
    return (yaml.safe_load(path.read_text(encoding="utf-8")) or {}) if path.exists() else {}


def record_event(fleet_dir, name, event, value=None, *, check_mode=False):
    """Apply one of EVENTS to the record of a node, and return whether that changes it. Raises ValueError."""
    known = fleet_node(fleet_dir, name)
    if not known and event not in ("key", "joining", "restored"):
        return check_mode and event == "sources"  # check mode has not stored the key
    if (record := EVENTS[event](known, value)) != known and not check_mode:
        heading = f"# Public keys and addresses of {name} for all nodes' configurations. Not secret.\n"
        _write(_node_file(fleet_dir, name), heading + yaml.safe_dump(record, sort_keys=False), 0o644, replace=True)
    return record != known


def create_token(path, *, check_mode=False):
    """Create a file with a new token unless it exists, and return whether it was missing."""
    if (is_missing := not Path(path).exists()) and not check_mode:
        token = "".join(secrets.choice(string.ascii_letters + string.digits) for _ in range(43))
        return _write(Path(path), f"rpcd_{token}\n", 0o600, replace=False)
    return is_missing


def create_id_key(path, *, check_mode=False):
    """Create a file with a new id key unless it exists, and return whether it was missing."""
    if Path(path).exists():
        return False
    return check_mode or _write(Path(path), f"{secrets.token_hex(32)}\n", 0o600, replace=False)


def _node_file(fleet_dir, name):
    return Path(fleet_dir) / "nodes" / f"{name}.yml"


def _write(path, text, mode, *, replace):
    """Write a file in one step. Return False if another process has created it, and it must not be replaced."""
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


def _without(known, key):
    return {name: value for name, value in known.items() if name != key}


def _key(known, public_key):
    """The host has this key. During a rotation, that may be the former one."""
    if not known:
        return {"public_key": public_key, "former_keys": []}
    if public_key not in (each["public_key"] for each in (known, *known.get("former_keys", []))):
        raise ValueError(
            "the signing key on this host is not the one that the cluster knows. Restore /etc/replicad/node.key from a"
            " backup of the host. If it is lost, run replicad.cluster.remove_worker, then replicad.cluster.add_worker,"
            " both with -e worker= and this host"
        )
    return known


def _restored(known, public_key):
    """The host has this key before a restore. A lost key stays valid, until the end of the backup is known."""
    if not known or known["public_key"] == public_key:
        return _key(known, public_key)
    former = [{"public_key": known["public_key"]}, *known.get("former_keys", [])]
    return {**known, "public_key": public_key, "former_keys": former}


def _keys_end(known, size):
    """Lost keys have signed no record from this offset on."""
    if known.get("rotating"):
        return known
    return {
        **known,
        "former_keys": [{**each, "until": each.get("until", size)} for each in known.get("former_keys", [])],
    }


def _joining(known, public_key):
    """The key and the stage are one write, so that no configuration gives the node a vote too early."""
    if "left_at" in known and known["public_key"] != public_key:
        known = _keys_end(_restored(_without(known, "rotating"), public_key), known["left_at"])
    return {"public_key": public_key, "former_keys": known.get("former_keys", []), "stage": "joining"}


def _leaving(known, size, stage="leaving"):
    """The node's keys stay valid up to this size of the log. A repeated run does not go back to an earlier stage."""
    is_later = STAGES.index(stage) > STAGES.index(known.get("stage", ""))
    return {**known, "stage": stage, "left_at": size} if is_later else known


def _rotated(known, result):
    """``result`` is the output of a step of `replicad-cli keys rotate`."""
    former = [{key: value for key, value in each.items() if value is not None} for each in result["former_keys"]]
    return {**known, "public_key": result["public_key"], "former_keys": former, "rotating": True}


EVENTS = {
    "key": _key,
    "sources": lambda known, addresses: {**known, "source_addresses": addresses},
    "restored": _restored,
    "keys_end": _keys_end,
    "joining": _joining,
    "voting": lambda known, _: _without(known, "stage") if known.get("stage") == "joining" else known,
    "leaving": _leaving,
    "left": lambda known, size: _leaving(known, size, "left"),
    "rotating": lambda known, _: {**known, "rotating": True},
    "prepare": _rotated,
    "activate": _rotated,
    "retire": lambda known, result: _without(_rotated(known, result), "rotating"),
}
