"""The query grammar and syntax tree. This is the only module that uses lark, which takes 0.1 s to import."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any

from replicad.errors import BadRequest
from replicad.query.ambiguity import check_token
from replicad.query.tokens import Token, excerpt, invalid_query

if TYPE_CHECKING:
    import lark

#: Reproduced in docs/reference/search.md. The lexer is contextual, so `f:a:b` contains only one FIELD.
GRAMMAR = r"""
any: all (OR all)*
all: clause (AND? clause)*
?clause: (NOT | MINUS) clause                       -> negation
       | FIELD value                                -> field
       | value
?value: (TEXT | QUOTED)                             -> term
      | EXACT (TEXT | QUOTED)                       -> exact
      | REGEX                                       -> regex
      | COMPARE (TEXT | QUOTED)                     -> comparison
      | "[" (TEXT | QUOTED) TO (TEXT | QUOTED) "]"  -> range
      | "(" any ")"                                 -> group

OR.3: /OR(?![^\s("])/
AND.3: /AND(?![^\s("])/
NOT.3: /NOT(?![^\s("])/
TO.3: /TO(?!\S)/
MINUS.3: /-(?=["(]|(?!-)(\\.|[^\\\s"():])+:[^\s)])/s
COMPARE.3: /[<>]=?/
EXACT.3: /=(?![\s=~])/
REGEX.3: /\/(\\.|[^\\\/])+\/(?![^\s)])/s
FIELD.2: /(\\.|[^\\\s"()\[\]:])+:(?=[^\s)])/s
TEXT: /(\\.|[^\\\s"()\[\]])+/s
QUOTED: /"(\\.|[^"\\])*"/s
%ignore /\s+/
"""


@dataclass(frozen=True, slots=True)
class Node:
    """A matched grammar rule."""

    rule: str
    tokens: tuple[Token, ...]  # excludes the children's tokens
    children: tuple[Node, ...]


def syntax_tree(query: str) -> Node:
    """Parse a query and return its root node, which matches the ``any`` rule. Raises BadRequest."""
    from lark import UnexpectedInput  # noqa: PLC0415

    parser: Any = _parser().parse_interactive(query)  # lark's methods are not annotated
    accepted: list[Token] = []
    try:
        for lark_token in parser.lexer_thread.lex(parser.parser_state):
            token = _token(lark_token)
            # Check the token first, because these errors are more helpful than a generic syntax error.
            check_token(token, accepted[-1] if accepted else None, query)
            parser.feed_token(lark_token)
            accepted.append(token)
        tree: Node = parser.feed_eof()
    except UnexpectedInput as exc:
        raise _syntax_error(query, accepted) from exc
    return tree


@cache
def _parser() -> lark.Lark:
    """Return the parser. It holds no per-query state, so threads can share it."""
    import lark  # noqa: PLC0415

    class Nodes(lark.Transformer[lark.Token, Node]):
        def __default__(self, rule: str, parts: list[Any], meta: object) -> object:
            if rule.startswith("_"):  # a repetition, which lark inlines into its parent
                return lark.Tree(rule, parts)
            tokens = tuple(_token(part) for part in parts if not isinstance(part, Node))
            children = tuple(part for part in parts if isinstance(part, Node))
            return Node(str(rule), tokens, children)

    return lark.Lark(GRAMMAR, start="any", parser="lalr", keep_all_tokens=True, transformer=Nodes())


def _token(token: lark.Token) -> Token:
    return Token(token.type, token.value, token.start_pos or 0)


def _syntax_error(query: str, accepted: list[Token]) -> BadRequest:
    """Describe the syntax error that follows the ``accepted`` tokens."""
    rest = query[accepted[-1].end if accepted else 0 :].lstrip()
    offset = len(query) - len(rest)
    unclosed = _innermost_unclosed(accepted)
    if rest.startswith("]") or (unclosed and unclosed.source == "["):
        message = "invalid range; write field:[1 TO 5], or put text containing [ or ] in quotes"
    elif rest.startswith('"'):
        message = r"quote is not closed; add a closing quote. Inside quotes, use \" for a quote and \\ for a backslash"
    elif rest == "\\":
        message = r"trailing backslash; write \\ to search for a backslash"
    elif rest.startswith(")") and not unclosed:
        message = "unmatched closing parenthesis; remove it, or put the text in quotes"
    elif not accepted:
        offset = 0
        message = "the query is empty; write * to match all records"
    elif unclosed and not rest:
        offset = unclosed.start
        message = "parenthesis is not closed; add ), or put the text in quotes"
    else:
        missing = {"COMPARE": "a number or a time", "EXACT": "a single value"}.get(accepted[-1].kind, "a condition")
        message = f"expected {missing} after {excerpt(accepted[-1].source)}; add one, or put the text in quotes"
    return invalid_query(offset, message)


def _innermost_unclosed(tokens: list[Token]) -> Token | None:
    opened = []
    for token in tokens:
        if token.source in ("(", "["):
            opened.append(token)
        elif token.source in (")", "]"):
            opened.pop()
    return opened[-1] if opened else None
