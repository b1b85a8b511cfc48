"""The grammar of a query, and its syntax tree. Only this module uses lark, which takes 0.1 s to load."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any

from replicad.errors import BadRequest
from replicad.query.ambiguity import check_token
from replicad.query.tokens import Token, excerpt, invalid_query

if TYPE_CHECKING:
    import lark

#: docs/use/search.md prints this. The lexer tries only the terminals that can follow, so `f:a:b` has one FIELD.
GRAMMAR = r"""
any: all (OR all)*
all: clause (AND? clause)*
?clause: (NOT | MINUS) clause                       -> negation
       | FIELD value                                -> field
       | value
?value: (TEXT | QUOTED)                             -> term
      | COMPARE (TEXT | QUOTED)                     -> comparison
      | "[" (TEXT | QUOTED) TO (TEXT | QUOTED) "]"  -> range
      | "(" any ")"                                 -> group

OR.3: /OR(?![^\s("])/
AND.3: /AND(?![^\s("])/
NOT.3: /NOT(?![^\s("])/
TO.3: /TO(?!\S)/
MINUS.3: /-(?=["(]|(?!-)(\\.|[^\\\s"():])+:[^\s)])/s
COMPARE.3: /[<>]=?/
FIELD.2: /(\\.|[^\\\s"()\[\]:])+:(?=[^\s)])/s
TEXT: /(\\.|[^\\\s"()\[\]])+/s
QUOTED: /"(\\.|[^"\\])*"/s
%ignore /\s+/
"""


@dataclass(frozen=True, slots=True)
class Node:
    """A rule of the grammar, as it has matched."""

    rule: str
    tokens: tuple[Token, ...]  # its own, without those of the children
    children: tuple[Node, ...]


def syntax_tree(query: str) -> Node:
    """Return the node of the rule ``any`` for a whole query. Raises BadRequest."""
    from lark import UnexpectedInput  # noqa: PLC0415

    parser: Any = _parser().parse_interactive(query)  # lark has no type hints for its methods
    accepted: list[Token] = []
    try:
        for lark_token in parser.lexer_thread.lex(parser.parser_state):
            token = _token(lark_token)
            # This comes first, because it knows a better remedy than the grammar does.
            check_token(token, accepted[-1] if accepted else None, query)
            parser.feed_token(lark_token)
            accepted.append(token)
        tree: Node = parser.feed_eof()
    except UnexpectedInput as exc:
        raise _syntax_error(query, accepted) from exc
    return tree


@cache
def _parser() -> lark.Lark:
    """Return the parser. It has no state of a query, so threads share it."""
    import lark  # noqa: PLC0415

    class Nodes(lark.Transformer[lark.Token, Node]):
        def __default__(self, rule: str, parts: list[Any], meta: object) -> object:
            if rule.startswith("_"):  # a repetition, whose parts lark moves into the parent
                return lark.Tree(rule, parts)
            tokens = tuple(_token(part) for part in parts if not isinstance(part, Node))
            children = tuple(part for part in parts if isinstance(part, Node))
            return Node(str(rule), tokens, children)

    return lark.Lark(GRAMMAR, start="any", parser="lalr", keep_all_tokens=True, transformer=Nodes())


def _token(token: lark.Token) -> Token:
    return Token(token.type, token.value, token.start_pos or 0)


def _syntax_error(query: str, accepted: list[Token]) -> BadRequest:
    """Return the error for a query that does not fit the grammar after these tokens."""
    rest = query[accepted[-1].end if accepted else 0 :].lstrip()
    offset = len(query) - len(rest)
    unclosed = _innermost_unclosed(accepted)
    if rest.startswith("]") or (unclosed and unclosed.source == "["):
        message = "this is no range; write field:[1 TO 5], or put a text with [ or ] in quotes"
    elif rest.startswith('"'):
        message = r"this quote is not closed; add one. In quotes, write \" for a quote and \\ for a backslash"
    elif rest == "\\":
        message = r"it ends with a backslash; write \\ to search for one"
    elif rest.startswith(")") and not unclosed:
        message = "this parenthesis closes none; remove it, or put the text in quotes"
    elif not accepted:
        offset = 0
        message = "it has no condition; write * for all records"
    elif unclosed and not rest:
        offset = unclosed.start
        message = "this parenthesis is not closed; add ), or put the text in quotes"
    else:
        missing = "a number or a time" if accepted[-1].kind == "COMPARE" else "a condition"
        message = f"{missing} must follow {excerpt(accepted[-1].source)}; add one, or put the text in quotes"
    return invalid_query(offset, message)


def _innermost_unclosed(tokens: list[Token]) -> Token | None:
    opened = []
    for token in tokens:
        if token.source in ("(", "["):
            opened.append(token)
        elif token.source in (")", "]"):
            opened.pop()
    return opened[-1] if opened else None
