"""Determine which programs a query is about, so that the unparsed lines of other programs do not cause a warning."""

from __future__ import annotations

from replicad.query.conditions import And, Condition, HasValue, Or
from replicad.query.event import MAYBE_PROGRAM, PROGRAM
from replicad.query.formats.signatures import AUTHENTICATION_PROGRAMS
from replicad.query.formats.sshd import SSHD
from replicad.query.parser import parse_query
from replicad.query.values import Equals, EqualsIgnoringCase


def unparsed_query_for(query: str) -> str:
    """Return a query for the unparsed records that might have matched this one. Raises BadRequest."""
    programs = sorted(_programs_of(parse_query(query))) if query.strip() else []
    return " OR ".join(f"{MAYBE_PROGRAM}:{program}" for program in programs) or "@unparsed:true"


def _programs_of(condition: Condition) -> set[str]:
    """Return the programs that a match can come from, or an empty set if the condition does not limit them."""
    match condition:
        case And(parts):
            return next(filter(None, map(_programs_of, parts)), set())
        case Or(parts):
            alternatives = list(map(_programs_of, parts))
            return set[str]().union(*alternatives) if all(alternatives) else set()
        case HasValue(field, Equals(value) | EqualsIgnoringCase(value)):
            if field == "event.action" and value.startswith("ssh_"):
                return {SSHD}
            if field in (PROGRAM, MAYBE_PROGRAM, "event.action") and value in AUTHENTICATION_PROGRAMS:
                return {value}
    return set()
