"""Check the names of the roles' internal variables, because Ansible notices a wrong name only when it is evaluated."""

from __future__ import annotations

import re
from pathlib import Path

import yaml

from tests.support.programs import ROOT

COLLECTION = ROOT / "ansible"
# The role's README and the modules' examples offer these for use in other playbooks.
EXPORTED = {"replicad_peers", "replicad_operator_token"}
# These names are groups that the playbooks create, not variables.
GROUPS = {
    "_replicad_importers",
    "_replicad_lost",
    "_replicad_new",
    "_replicad_senders",
    "_replicad_source",
    "_replicad_survivors",
}
INTERNAL_NAME = r"\b_replicad_\w+"


def sources() -> list[Path]:
    return [path for path in COLLECTION.rglob("*") if path.suffix in (".yml", ".j2") and ".ansible" not in path.parts]


def test_internal_variables_start_with_an_underscore() -> None:
    names = {name for path in COLLECTION.glob("roles/*/vars/*.yml") for name in yaml.safe_load(path.read_text())}
    assert {name for name in names if not name.startswith("_")} == EXPORTED


def test_every_internal_variable_is_defined() -> None:
    text = "\n".join(path.read_text() for path in sources())
    keys = re.findall(rf"(?m)^ *({INTERNAL_NAME}):", text)
    results = re.findall(rf"(?:register|loop_var): ({INTERNAL_NAME})", text)
    assert set(re.findall(INTERNAL_NAME, text)) - {*keys, *results} == GROUPS
