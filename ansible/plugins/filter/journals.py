"""Filters for the hosts that upload their systemd journals."""

from __future__ import annotations

import re
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

from ..module_utils.shapes import HostVars, Json
from .nodes import is_true

NAME_CHARS = 64  # maximum length of a principal's name
JOURNAL_STREAM = "replicad_journal_stream"  # the host variable that selects the stream, or is false for none
DEFAULT_STREAM = "journal"


def journal_name(host: str) -> str:
    """Return a host's principal name, which is prefixed because it must not equal a node name.

    If the host name has to be sanitized or shortened, a hash is appended to keep the result unique.
    """
    name = f"journal-{host}"
    if len(name) <= NAME_CHARS and re.fullmatch("[a-z0-9._-]+", name):
        return name
    return f"{re.sub('[^a-z0-9._-]', '-', name.lower())[: NAME_CHARS - 9]}-{sha256(host.encode()).hexdigest()[:8]}"


def journal_token_file(host: str, fleet_dir: str | Path) -> str:
    """Return the path of a host's token file on the controller."""
    return str(Path(fleet_dir) / "journals" / f"{journal_name(host)}.token")


def is_unrestricted(stream: object) -> bool:
    """Return whether a host's stream setting is false, which an INI inventory passes as text."""
    return stream is False or stream in ("false", "False")


def journal_principals(hosts: list[str], hostvars: HostVars, fleet_dir: str | Path) -> list[Json]:
    """Return a tokens file entry for each host with a token. The template reads ``file``, which may be encrypted."""
    principals = []
    for host in sorted(hosts):
        file = journal_token_file(host, fleet_dir)
        if Path(file).exists():
            principal: Json = {"name": journal_name(host), "roles": ["writer"], "file": file}
            stream = hostvars[host].get(JOURNAL_STREAM, DEFAULT_STREAM)
            if not is_unrestricted(stream):
                principal["streams"] = [stream]  # the gateway stores entries in a token's only stream
            if is_true(hostvars[host].get("replicad_journal_unrestrained", False)):
                principal["unrestrained"] = True
            if is_true(hostvars[host].get("replicad_journal_intermittent", False)):
                principal["intermittent"] = True
            principals.append(principal)
    return principals


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {
            "journal_name": journal_name,
            "journal_token_file": journal_token_file,
            "journal_principals": journal_principals,
        }
