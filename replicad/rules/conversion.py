"""Convert Sigma rules (https://sigmahq.io) with pySigma's Lucene backend, whose syntax our queries follow."""

from __future__ import annotations

import re
from collections.abc import Container, Iterator
from pathlib import Path
from typing import Any

import yaml
from sigma.backends.elasticsearch.elasticsearch_lucene import LuceneBackend
from sigma.collection import SigmaCollection
from sigma.rule import SigmaDetection, SigmaRule
from sigma.types import SigmaString

from replicad.query.formats.layers import MESSAGE_FIELDS
from replicad.rules.file import NAME_CHARS, UNDECIDED, fault_in

_SEVERITIES = {"CRITICAL": "critical", "HIGH": "critical", "LOW": "info", "INFORMATIONAL": "info"}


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
    for detection in rule.detection.detections.values():
        if field := next(_whole_messages(detection), None):
            raise NotConvertible(f"it compares the whole of {field!r}, where a query would match its words")
    queries = LuceneBackend().convert_rule(rule)
    # The rules of the Sigma project require attribution, also in their alerts.
    description = f"{rule.title} (Sigma rule by {rule.author})" if rule.author else rule.title
    return {
        "description": description,
        **({"stream": stream} if stream else {}),
        "query": queries[0] if len(queries) == 1 else " OR ".join(f"({query})" for query in queries),
        "severity": _SEVERITIES.get(rule.level.name if rule.level else "", "warning"),
    }


def _whole_messages(detection: SigmaDetection) -> Iterator[str]:
    """Yield the message fields that are compared with a plain value."""
    for item in detection.detection_items:
        if isinstance(item, SigmaDetection):
            yield from _whole_messages(item)
        elif item.field in MESSAGE_FIELDS:
            plain = (value for value in item.value if isinstance(value, SigmaString) and not value.contains_special())
            yield from (item.field for _ in plain)
