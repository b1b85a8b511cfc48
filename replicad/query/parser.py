"""Compile a query into a condition tree (docs/use/search.md).

This module walks the syntax tree from ``grammar`` top-down and delegates the leaves to the ``terms`` and ``ranges``
modules. In a group such as ``f:(a OR b)``, the field name is passed down to each leaf.

Ambiguous input is rejected so that a query never silently does something unexpected. This module checks the operators,
and the ``ambiguity`` module checks individual tokens.
"""

from __future__ import annotations

from itertools import pairwise, takewhile
from typing import NamedTuple

from replicad.query.ambiguity import check_field, check_field_name, check_word, check_words_after_value, misplaced_minus
from replicad.query.caches import private_cache
from replicad.query.conditions import Condition, HasText, HasValue, Not, Or, all_of
from replicad.query.event import FLAGS, TIME_FIELDS
from replicad.query.grammar import Node, syntax_tree
from replicad.query.hints import Hint
from replicad.query.ranges import range_condition
from replicad.query.regexes import MAX_REGEXES
from replicad.query.terms import (
    check_no_flag,
    field_condition,
    network_of,
    quoted_value_hint,
    regex_condition,
    text_condition,
    value_condition,
)
from replicad.query.text import Regex
from replicad.query.tokens import EXISTS, Token, excerpt, invalid_query
from replicad.query.values import MatchesRegex

MAX_QUERY_CHARS = 4096  # bounds parsing time
MAX_CONDITIONS = 256  # bounds evaluation time per record
MAX_LEVELS = 16  # bounds nesting, because tree traversal is recursive


class _Parsed(NamedTuple):
    condition: Condition
    hints: tuple[Hint, ...]
    regexes: tuple[tuple[int, str], ...]


def parse_query(query: str, timezone: str = "") -> Condition:
    """Compile a query into a condition tree, with ``timezone`` for times that state none. Thread-safe.

    Before evaluating the tree, pass :func:`query_regexes` to :func:`replicad.query.regexes.check_regexes`.

    Raises:
        BadRequest: The query is invalid. The variant is INVALID_QUERY, and ``offset`` is the zero-based character
            position of the error.
    """
    return _parsed(query, timezone).condition


def query_hints(query: str, timezone: str = "") -> tuple[Hint, ...]:
    """Return hints about parts of a query that are valid but often unintended. Raises BadRequest."""
    return _parsed(query, timezone).hints


def query_regexes(query: str, timezone: str = "") -> tuple[tuple[int, str], ...]:
    """Return the position and text of each regex that the query uses. Raises BadRequest."""
    return _parsed(query, timezone).regexes


@private_cache(maxsize=64)  # the request for each page repeats the query
def _parsed(query: str, timezone: str) -> _Parsed:
    if len(query) > MAX_QUERY_CHARS:
        raise invalid_query(MAX_QUERY_CHARS, f"the query has more than {MAX_QUERY_CHARS} characters; split the query")
    walk = _Walk(timezone)
    condition = walk.alternatives(syntax_tree(query), field=None, level=0)
    return _Parsed(condition, tuple(dict.fromkeys(walk.hints)), tuple(walk.regexes))


class _Walk:
    """Compiles one syntax tree. In each method, ``field`` is the FIELD token that applies to the node, if any."""

    def __init__(self, timezone: str) -> None:
        self._timezone = timezone
        self.hints: list[Hint] = []
        self._leaves = 0
        self.regexes: list[tuple[int, str]] = []
        self._negations = 0  # the number of negations enclosing the current node

    def alternatives(self, node: Node, field: Token | None, level: int) -> Condition:
        """Compile a node of the ``any`` grammar rule: one or more alternatives joined by OR."""
        parts = []
        for alternative in node.children:
            parts.append(all_of(self._clause(clause, field, level) for clause in alternative.children))
            if field:
                _check_values_are_joined(alternative, field)
            else:
                _check_values_end(alternative, is_negated=self._negations > 0)
        for operator, (left, right) in zip(node.tokens, pairwise(node.children), strict=True):
            _check_or(operator, left=left, right=right, field=field)
        return parts[0] if len(parts) == 1 else Or(tuple(parts))

    def _clause(self, node: Node, field: Token | None, level: int) -> Condition:
        node = _with_colon_as_text(node, field)
        token = node.tokens[0]
        if node.rule == "negation":
            operand = _with_colon_as_text(node.children[0], field)
            if token.kind == "MINUS" and operand.tokens[0].kind == "TEXT":
                raise misplaced_minus(_joined(token, operand.tokens[0]))
            if operand.rule == "negation":  # nests without parentheses
                level = _next_level(level, token)
            self._negations += 1
            negated = self._clause(operand, field, level)
            self._negations -= 1
            return Not(negated)
        if node.rule == "field":
            if field:
                problem = f"fields cannot be nested inside {excerpt(field.source)}( ); close the parenthesis first"
                raise invalid_query(token.start, problem)
            value = node.children[0]
            check_field(token, value.tokens[0])
            return self._value(value, token, level)
        if token.kind == "TEXT":
            check_word(token)
        return self._value(node, field, level)

    def _value(self, node: Node, field: Token | None, level: int) -> Condition:
        token = node.tokens[0]
        if node.rule == "group":
            return self.alternatives(node.children[0], field, _next_level(level, token))
        self._leaves += 1
        if self._leaves > MAX_CONDITIONS:
            raise invalid_query(token.start, f"the query has more than {MAX_CONDITIONS} conditions; split the query")
        leaf = _leaf(node, field, self._timezone)
        if isinstance(leaf, HasText | HasValue) and isinstance(leaf.test, Regex | MatchesRegex):
            self.regexes.append((token.start, leaf.test.regex))
        if len(self.regexes) > MAX_REGEXES:
            problem = f"the query has more than {MAX_REGEXES} regular expressions and patterns with ?; split the query"
            raise invalid_query(token.start, problem)
        if field and (hint := quoted_value_hint(token, prefix=field.source)):
            self.hints.append(hint)
        return leaf


def _next_level(level: int, token: Token) -> int:
    if level == MAX_LEVELS:
        raise invalid_query(token.start, f"more than {MAX_LEVELS} levels of nesting; use fewer parentheses and NOTs")
    return level + 1


def _leaf(node: Node, field: Token | None, timezone: str) -> Condition:
    """Compile a term, comparison or range."""
    token = node.tokens[0]
    if field is None and node.rule == "regex":
        return regex_condition(None, token)
    if field is None or field.source == f"{EXISTS}:":
        if node.rule != "term":
            examples = 'field:value or field:="Value"' if node.rule == "exact" else "field:>5 or field:[1 TO 5]"
            remedy = f"write {examples}, or put the text in quotes"
            raise invalid_query(token.start, f"{excerpt(token.source)} must follow a field name and a colon; {remedy}")
        if field is None:
            return text_condition(token)
        check_field_name(token)
        return field_condition(token.text, token)
    return _field_leaf(field.text.removesuffix(":"), node, timezone)


def _field_leaf(name: str, node: Node, timezone: str) -> Condition:
    token = node.tokens[0]
    if node.rule in ("term", "exact"):
        return value_condition(name, node.tokens[-1], is_exact=node.rule == "exact", timezone=timezone)
    check_no_flag(name, token)
    if node.rule == "regex":
        return regex_condition(name, token)
    if node.rule == "comparison":
        low = node.tokens[1] if token.source.startswith(">") else None
        high = node.tokens[1] if token.source.startswith("<") else None
        return range_condition(name, low=low, high=high, is_inclusive=token.source.endswith("="), timezone=timezone)
    _, first, _, last, _ = node.tokens
    low = None if first.source == "*" else first
    high = None if last.source == "*" else last
    if low is None and high is None:
        return field_condition(name, token)
    return range_condition(name, low=low, high=high, is_inclusive=True, timezone=timezone)


def _with_colon_as_text(clause: Node, field: Token | None) -> Node:
    """Treat ``a:b`` as one term, not a field and value, if it is an IPv6 address or appears inside ``f:(...)``."""
    if clause.rule == "field" and clause.children[0].tokens[0].kind == "TEXT":
        whole = _joined(clause.tokens[0], clause.children[0].tokens[0])
        has_escaped_name = "\\" in clause.tokens[0].source
        if field or (not has_escaped_name and network_of(whole)):
            return Node("term", (whole,), ())
    return clause


def _joined(first: Token, second: Token) -> Token:
    return Token("TEXT", first.source + second.source, first.start)


def _without_and(conjunction: Node) -> list[Node]:
    """Return the clauses of an ``all`` node that are joined to their predecessor by an implicit AND."""
    operator_starts = [operator.start for operator in conjunction.tokens]
    return [
        right
        for left, right in pairwise(conjunction.children)
        if not any(left.tokens[0].start < start < right.tokens[0].start for start in operator_starts)
    ]


def _check_values_are_joined(conjunction: Node, field: Token) -> None:
    """Reject ``f:(a b)``, which has no operator between the values.

    An implicit AND is unlikely to be what the user meant: Lucene implies OR here, and a field rarely has both values.
    """
    for clause in _without_and(conjunction):
        if clause.rule not in ("negation", "comparison"):
            prefix = excerpt(field.source)
            remedy = f'write {prefix}(a OR b), {prefix}(a AND b), or {prefix}"a b" for a single value'
            raise invalid_query(clause.tokens[0].start, f"missing operator between values; {remedy}")


def _check_values_end(conjunction: Node, *, is_negated: bool) -> None:
    """Reject ``f:a b`` where ``b`` may have been intended as part of the value."""
    bare_starts = {clause.tokens[0].start for clause in _without_and(conjunction) if _is_unquoted_term(clause)}
    first_tokens = [clause.tokens[0] for clause in conjunction.children]
    for index, clause in enumerate(conjunction.children):
        operand = _with_colon_as_text(_without_not(clause), None)
        if operand.rule != "field" or not _is_unquoted_term(operand.children[0]):
            continue
        field = operand.tokens[0]
        may_have_spaces = field.text.removesuffix(":") not in (*FLAGS, *TIME_FIELDS)
        words = list(takewhile(lambda token: token.start in bare_starts, first_tokens[index + 1 :]))
        if words and may_have_spaces:
            value = operand.children[0].tokens[-1]
            check_words_after_value(field, value, words, is_negated=is_negated or clause.rule == "negation")


def _is_unquoted_term(node: Node) -> bool:
    return node.rule in ("term", "exact") and not node.tokens[-1].is_quoted


def _without_not(clause: Node) -> Node:
    while clause.rule == "negation":
        clause = clause.children[0]
    return clause


def _check_or(operator: Token, *, left: Node, right: Node, field: Token | None) -> None:
    """Reject ambiguous uses of OR.

    In ``f:a OR b``, the user may have meant ``f:(a OR b)``. In ``a b OR c``, query languages disagree on whether the
    implicit AND binds more tightly than OR.
    """
    if _without_and(left):
        raise invalid_query(operator.start, "`a b OR c` is ambiguous; write (a b) OR c, or a (b OR c)")
    if _without_and(right):
        raise invalid_query(operator.start, "`a OR b c` is ambiguous; write (a OR b) c, or a OR (b c)")
    before = _with_colon_as_text(_without_not(left.children[-1]), field)
    after = _with_colon_as_text(right.children[0], field)
    term = after.tokens[0]
    has_single_value = before.rule == "field" and before.children[0].rule in ("term", "exact", "regex")
    if has_single_value and after.rule in ("term", "regex") and term.source != "*":
        prefix = excerpt(before.tokens[0].source)
        value = excerpt("".join(token.source for token in before.children[0].tokens))
        text = excerpt(term.source)
        remedy = f"write {prefix}({value} OR {text}), or ... OR ({text}) to search in the payload"
        raise invalid_query(term.start, f"the field name does not apply to the term after OR; {remedy}")
