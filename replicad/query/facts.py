"""The properties of a query that decide which hints apply to its result."""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from replicad.errors import BadRequest
from replicad.query.conditions import EVERYTHING, And, Condition, HasId, HasText, HasValue, Leaf, Or, leaves_of
from replicad.query.event import AUTHOR, BUILTIN_FIELDS, ERASED, ID, MAYBE_PROGRAM, PROGRAM, STREAM, SYSTEM, TIME
from replicad.query.formats.signatures import AUTHENTICATION_PROGRAMS
from replicad.query.formats.sshd import SSHD
from replicad.query.parser import parse_query
from replicad.query.text import Contains
from replicad.query.values import Equals, EqualsIgnoringCase, Pattern

_DERIVED_FIELDS = BUILTIN_FIELDS - {AUTHOR, ERASED, ID, STREAM, SYSTEM, TIME}


class QueryFacts(NamedTuple):
    """The defaults omit no warning, so they suit a query that cannot be parsed."""

    has_substring: bool = False  # a pattern starts and ends with a wildcard
    uses_derived_fields: bool = True  # built-in fields whose values depend on a record's content
    #: Finds the unparsed records that might have matched. Those of programs that the query rules out are omitted.
    unparsed_query: str = "@unparsed:true"


@lru_cache(maxsize=16)  # several hints need them
def facts_of(query: str) -> QueryFacts:
    try:
        condition = parse_query(query) if query.strip() else EVERYTHING
    except BadRequest:  # a newer node may accept more syntax
        return QueryFacts()
    leaves = list(leaves_of(condition))
    fields = {leaf.field for leaf in leaves if not isinstance(leaf, HasText | HasId)}
    facts = QueryFacts(any(map(_is_substring, leaves)), uses_derived_fields=not fields.isdisjoint(_DERIVED_FIELDS))
    if programs := sorted(_programs_of(condition)):
        return facts._replace(unparsed_query=" OR ".join(f"{MAYBE_PROGRAM}:{program}" for program in programs))
    return facts


def _is_substring(leaf: Leaf) -> bool:
    match leaf:
        case HasText(Contains(pieces)) | HasValue(_, Pattern(pieces)):
            return not (pieces[0] or pieces[-1])
    return False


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
