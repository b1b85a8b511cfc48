"""Find the variables in an inventory that look like this collection's, but that it does not use."""

from __future__ import annotations

import re
from collections.abc import Collection
from contextlib import suppress
from difflib import get_close_matches
from functools import cache
from pathlib import Path

from ..module_utils.shapes import HostVars

PREFIX = "replicad_"
_NAME = re.compile(rf"\b{PREFIX}\w+")
_COLLECTION = Path(__file__).parents[2]


def unknown_variables(variables: HostVars, *, own: Collection[str]) -> dict[str, str]:
    """Return the unknown names among the hosts' untemplated variables, each with the likely setting or "".

    A variable that the value of another one refers to is in use, so it counts as the user's ``own``.
    """
    names = {name for values in variables.values() for name in values if name.startswith("rep")} - _used_names()
    unknown = {}
    for name in sorted(names.difference(own)):
        if name.startswith(PREFIX):
            # Leave out the prefix, which would make all short names similar.
            suffixes = [setting.removeprefix(PREFIX) for setting in settings()]
            matches = [PREFIX + match for match in get_close_matches(name.removeprefix(PREFIX), suffixes, 1, 0.8)]
        else:
            matches = get_close_matches(name, settings(), 1, 0.9)
        if (matches or name.startswith(PREFIX)) and not _is_referenced(name, variables):
            unknown[name] = "".join(matches)
    return unknown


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
