"""Find the variables and groups in an inventory that look like this collection's, but that it does not use."""

from __future__ import annotations

import re
from collections.abc import Collection
from contextlib import suppress
from difflib import get_close_matches
from functools import cache
from pathlib import Path

from ..module_utils.shapes import Groups, HostVars

PREFIX = "replicad_"
GROUPS = [PREFIX + name for name in ("master", "workers", "gateways", "archivers", "auditors", "journals", "scrapers")]
_NAME = re.compile(rf"\b{PREFIX}\w+")
#: Missing one of these weakens the cluster. A longer name that starts with any other setting is likely the user's own.
SAFETY_SETTINGS = ("write_concern", "min_nodes", "failover", "retention", "firewall")
_COLLECTION = Path(__file__).parents[2]


def unknown_variables(variables: HostVars, *, own: Collection[str]) -> dict[str, str]:
    """Return the unknown names among the hosts' untemplated variables, each with the likely setting or "".

    A variable that the value of another one refers to is in use, so it counts as the user's ``own``.
    """
    names = {name for values in variables.values() for name in values if name[:3].lower() == "rep"} - _used_names()
    unknown = {}
    for name in sorted(names.difference(own)):
        if name.isupper():  # named after an environment variable, such as REPLICAD_ADDRESS
            continue
        intended = _similar_setting(name) if has_prefix(name) else "".join(get_close_matches(name, settings(), 1, 0.9))
        if (intended or has_prefix(name)) and not _is_referenced(name, variables):
            unknown[name] = intended
    return unknown


def unknown_groups(groups: Groups) -> dict[str, str]:
    """Return the groups whose hosts seem to be meant for one of this collection's, each with that group."""
    unknown = {}
    for name, hosts in groups.items():
        matches = get_close_matches(_normalized(name), GROUPS, 1, 0.9)
        # A child of the group is in use, however similar its name.
        if matches and not set(hosts) <= set(groups.get(matches[0], ())):
            unknown[name] = matches[0]
    return unknown


def has_prefix(name: str) -> bool:
    """Return whether the name is evidently meant for this collection."""
    return _normalized(name).startswith(PREFIX)


def _normalized(name: str) -> str:
    return name.lower().replace("-", "_")


def _similar_setting(name: str) -> str:
    """Return the setting that a name with the prefix misspells or extends, or ""."""
    # Leave out the prefix, which would make all short names similar.
    suffix = _normalized(name).removeprefix(PREFIX)
    suffixes = [setting.removeprefix(PREFIX) for setting in settings()]
    if matches := get_close_matches(suffix, suffixes, 1, 0.8):
        return PREFIX + matches[0]
    # Such as replicad_retention_keep, which is named after a key in the node's configuration.
    extended = [setting for setting in SAFETY_SETTINGS if suffix.startswith(f"{setting}_")]
    return PREFIX + extended[0] if extended else ""


@cache
def settings() -> list[str]:
    """Return the names of the roles' documented variables."""
    text = "".join(path.read_text(encoding="utf-8") for path in _COLLECTION.glob("roles/*/meta/argument_specs.yml"))
    return sorted(set(re.findall(rf"(?m)^ {{6}}({PREFIX}\w+):", text)))


@cache
def _used_names() -> set[str]:
    """Return the settings, and the names that the tasks set, which an earlier play may have left behind."""
    files = [*_COLLECTION.glob("roles/*/*/*.yml"), *_COLLECTION.glob("playbooks/**/*.yml")]
    return {name for path in files for name in _NAME.findall(path.read_text(encoding="utf-8"))}


def _is_referenced(name: str, variables: HostVars) -> bool:
    reference = re.compile(rf"\{{[{{%][^}}]*\b{re.escape(name)}\b")
    for values in variables.values():
        for value in values.values():
            with suppress(Exception):  # an encrypted value, for which this run has no password
                if reference.search(str(value)):
                    return True
    return False
