"""Translate the ``where`` filter into a query, which nodes of any release can evaluate.

No input can widen the result, for these reasons:

1. Names are escaped and values are quoted or numeric, so each pair is exactly one condition.
2. The caller's query must be valid by itself, so it cannot close the parentheses around it, as ``a) OR (b`` would.
3. That query comes last. Otherwise, a slash in it and one in a value could enclose a regular expression.
4. Built-in fields and reserved headers are rejected, because a condition on them can add system records to a read.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from decimal import Decimal
from enum import Enum

from replicad.client.payloads import json_bytes
from replicad.errors import BadRequest
from replicad.log.record import RESERVED_HEADER_PREFIX
from replicad.query.canonical import in_quotes, quote_field
from replicad.query.event import is_builtin_field
from replicad.query.parser import MAX_QUERY_CHARS, parse_query


def narrowed_query(query: str, where: Mapping[str, object]) -> str:
    """Return a query for the records that match both arguments. ``query`` may be empty. Raises BadRequest."""
    if not isinstance(where, Mapping):
        raise BadRequest(f"where must be a dict of field names and values, not {type(where).__name__}")
    if not where:
        return query
    conditions = [_condition(name, value) for name, value in where.items()]
    if query:
        parse_query(query)
        conditions.append(f"({query})")
    combined = " AND ".join(conditions)
    if len(combined) > MAX_QUERY_CHARS:
        raise BadRequest(f"where and query together exceed {MAX_QUERY_CHARS} characters; use shorter values")
    return combined


def _condition(name: str, value: object) -> str:
    if not isinstance(name, str) or not name:
        raise BadRequest(f"a field name in where must be a non-empty str, not {name!r:.100}")
    if is_builtin_field(name) or name.startswith(RESERVED_HEADER_PREFIX):
        raise BadRequest(
            f"where does not support the reserved field {name!r:.100}; use the id, author, stream or headers filter, "
            "or a query"
        )
    if isinstance(value, Enum):
        value = value.value
    # Nodes compare the text in the payload, so encode the value as a post would.
    encoded = json_bytes({name: value}, argument="where")
    [stored] = json.loads(encoded, parse_int=str, parse_float=str).values()
    if isinstance(stored, bool):
        stored = "true" if stored else "false"
    if not isinstance(stored, str):
        raise BadRequest(
            f"where[{name!r:.100}] must be a single value, not {type(value).__name__}; omit the field to match any "
            "value, or use a query for missing fields and alternatives"
        )
    if isinstance(value, int | float | Decimal) and not isinstance(value, bool):  # only a range equates 9.9 and 9.90
        return f"{quote_field(name)}:[{stored} TO {stored}]"
    return f"{quote_field(name)}:={in_quotes(stored)}"
