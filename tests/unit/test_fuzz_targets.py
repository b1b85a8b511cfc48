"""Check that every parser of external input has a fuzz target or a documented exemption."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re
from collections.abc import Iterator

import replicad
from tests.fuzz.targets import EXEMPT, TARGETS

#: A module's function of such a name takes something from outside apart.
_PARSER = re.compile(r"(decode|parse|examine|split|error_from|from_text)(_|$)|(read|load)(_\w+|able)?$")
_GENERATED = "replicad.wire.v1"


def is_function(member: object) -> bool:
    """Also one behind a cache."""
    return inspect.isfunction(getattr(member, "__wrapped__", member))


def parsers() -> Iterator[str]:
    """Every parser of the package, as ``module.name``."""
    for module_info in pkgutil.walk_packages(replicad.__path__, "replicad."):
        if module_info.name.startswith(_GENERATED) or module_info.name.endswith("__main__"):
            continue
        try:
            module = importlib.import_module(module_info.name)
        except ImportError:
            assert module_info.name.startswith(
                ("replicad.process.journal", "replicad.archive.", "replicad.cli.archive")
            )  # need extras
            continue
        for name, function in inspect.getmembers(module, is_function):
            if function.__module__ == module.__name__ and not name.startswith("_") and _PARSER.match(name):
                yield f"{module.__name__.removeprefix('replicad.')}.{name}"


def test_every_parser_has_a_fuzz_target_or_an_exemption() -> None:
    found = set(parsers())
    assert len(found) > 20
    covered = {name for target in TARGETS.values() for name in target.covers}
    assert found - covered - set(EXEMPT) == set(), "parsers that no fuzz target drives: see tests/fuzz/targets"
    assert (covered | set(EXEMPT)) - found == set(), "no longer there"
    assert not covered & set(EXEMPT)
