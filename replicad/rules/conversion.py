"""Convert Sigma rules (https://sigmahq.io), which pySigma parses, into queries."""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from pathlib import Path
from typing import Any

import yaml
from sigma import conditions, types
from sigma.collection import SigmaCollection
from sigma.rule import SigmaRule

from replicad.query.canonical import quote_field, quote_pattern, quote_text, quote_value
from replicad.query.formats.layers import MESSAGE_FIELDS
from replicad.rules.file import NAME_CHARS, UNDECIDED, fault_in

_SEVERITIES = {"CRITICAL": "critical", "HIGH": "critical", "LOW": "info", "INFORMATIONAL": "info"}
_COMPARISONS = {"LT": "<", "LTE": "<=", "GT": ">", "GTE": ">="}


class NotConvertible(Exception):
    """A file has no equivalent here. The message says why."""


def converted(path: Path, *, stream: str, taken: Container[str]) -> dict[str, dict[str, str]]:
    """Return a file's rules under names that are not taken. Raises NotConvertible or OSError."""
    content = path.read_bytes()
    try:
        collection = SigmaCollection.from_yaml(content)
        if not collection.rules or not all(isinstance(rule, SigmaRule) for rule in collection.rules):
            raise NotConvertible("it has a correlation, or no rule; for a count, write a rule with `above`")
        definitions = [(rule.title, _definition(rule, stream)) for rule in collection.rules]
    except NotConvertible:
        raise
    except Exception as exc:  # pySigma lets built-in errors escape for malformed documents
        reason = exc.problem if isinstance(exc, yaml.MarkedYAMLError) else exc
        raise NotConvertible(f"pySigma rejects it: {' '.join(str(reason).split())[:200]}") from exc
    rules: dict[str, dict[str, str]] = {}
    for title, definition in definitions:
        name = base = re.sub("[^a-z0-9]+", "-", str(title).lower())[: NAME_CHARS - 5].strip("-") or "rule"
        number = 1
        while name in taken or name in rules or name == UNDECIDED:
            number += 1
            name = f"{base}-{number}"
        if fault := fault_in(name, definition):
            raise NotConvertible(fault)
        rules[name] = definition
    return rules


def _definition(rule: Any, stream: str) -> dict[str, str]:
    queries = [_query(condition.parsed) for condition in rule.detection.parsed_condition]
    # The rules of the Sigma project require attribution, also in their alerts.
    description = f"{rule.title} (Sigma rule by {rule.author})" if rule.author else rule.title
    return {
        "description": description,
        **({"stream": stream} if stream else {}),
        "query": " OR ".join(queries),
        "severity": _SEVERITIES.get(rule.level.name if rule.level else "", "warning"),
    }


def _query(node: Any) -> str:
    """Return a query that can be an operand of any operator."""
    match node:
        case conditions.ConditionNOT():
            return f"(NOT {_query(node.args[0])})"
        case conditions.ConditionAND():
            return f"({' AND '.join(map(_query, node.args))})"
        case conditions.ConditionOR():
            return _alternatives(node.args)
        case conditions.ConditionFieldEqualsValueExpression():
            value = node.value
            if isinstance(value, types.SigmaNull | types.SigmaExists):
                exists = f"{quote_field(node.field)}:*"
                return exists if isinstance(value, types.SigmaExists) and value.exists else f"(NOT {exists})"
            return _any_value(node.field, value.values if isinstance(value, types.SigmaExpansion) else [value])
        case conditions.ConditionValueExpression():
            return _keyword(node.value)
    raise NotConvertible("it has an empty condition")


def _keyword(value: Any) -> str:
    if type(value) is types.SigmaNumber:
        return quote_value(str(value))
    if type(value) is types.SigmaString and len(segments := _segments(value)) == 1:
        return quote_text(["", *filter(None, segments[0]), ""])
    raise NotConvertible("it has a keyword that no query can express")


def _alternatives(nodes: Sequence[Any]) -> str:
    """Name a field only once if possible, because the length of a query is limited."""
    [field, *others] = {getattr(node, "field", None) for node in nodes}
    if field and not others and all(isinstance(node.value, types.SigmaString) for node in nodes):
        return _any_value(field, [node.value for node in nodes])
    return f"({' OR '.join(map(_query, nodes))})"


def _any_value(field: str | None, values: Sequence[Any]) -> str:
    terms = [_term(value, field) for value in values]
    return f"{quote_field(field or '')}:{terms[0] if len(terms) == 1 else '(' + ' OR '.join(terms) + ')'}"


def _term(value: Any, field: str | None) -> str:
    match value:
        case types.SigmaString():
            return _string_term(value, field)
        case types.SigmaBool():
            return str(value.boolean).lower()
        case types.SigmaCIDRExpression():
            return str(value.network)
        case types.SigmaCompareExpression() if value.op.name in _COMPARISONS:
            return f"{_COMPARISONS[value.op.name]}{value.number}"
        case types.SigmaRegularExpression():
            flags = "".join(sorted(value.sigma_to_re_flag[flag] for flag in value.flags))
            expression = re.sub(r"(\\.)|/", lambda match: match[1] or r"\/", str(value.regexp))
            return f"/(?{flags}:{expression})/"  # without a group, it might be taken for a path
    if type(value) is types.SigmaNumber:  # a subclass stands for a part of a time
        return quote_value(str(value))
    raise NotConvertible(f"it has a modifier for {field!r} that no query can express")


def _string_term(value: types.SigmaString, field: str | None) -> str:
    operator = "=" if isinstance(value, types.SigmaCasedString) else ""
    segments = _segments(value)
    if value.contains_special():
        return operator + "?".join(map(quote_pattern, segments))
    if field in MESSAGE_FIELDS and not operator:
        raise NotConvertible(f"it compares the whole of {field!r}, where a query would match its words")
    return operator + quote_value(segments[0][0])


def _segments(text: types.SigmaString) -> list[list[str]]:
    """Split a value at each ?, and each segment into the literal pieces between its asterisks."""
    segments = [[""]]
    for part in text.s:
        if isinstance(part, str):
            segments[-1][-1] += part
        elif part is types.SpecialChars.WILDCARD_MULTI:
            segments[-1].append("")
        elif part is types.SpecialChars.WILDCARD_SINGLE:
            segments.append([""])
        else:
            raise NotConvertible("it has a placeholder; replace that with its values")
    return segments
