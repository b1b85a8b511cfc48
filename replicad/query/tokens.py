"""Query tokens, and errors that point to a position in a query."""

from __future__ import annotations

import re
from dataclasses import dataclass

from replicad.errors import BadRequest, ErrorVariant
from replicad.text.visible import printable

KEYWORDS = ("AND", "OR", "NOT")
#: Operators from other query languages. If treated as search words, they would silently match nothing.
FOREIGN_KEYWORDS = ("BETWEEN", "CONTAINS", "ILIKE", "IN", "IS", "LIKE", "NEAR", "TO", "WHERE", "XOR")
EXISTS = "_exists_"  # Lucene's `_exists_:f` is `f:*`

ESCAPE = re.compile(r"\\(.)", re.DOTALL)

# Errors are sent in gRPC metadata, which is limited to 8 KiB and where one character can take up 16 bytes.
_MAX_EXCERPT_CHARS = 60
_MAX_MESSAGE_CHARS = 360


@dataclass(frozen=True, slots=True)
class Token:
    kind: str  # the name of the grammar terminal
    source: str  # exactly as written in the query
    start: int  # zero-based character position

    @property
    def end(self) -> int:
        return self.start + len(self.source)

    @property
    def is_quoted(self) -> bool:
        return self.kind == "QUOTED"

    @property
    def text(self) -> str:
        """The token's value, with quotes and escapes removed."""
        return ESCAPE.sub(r"\1", self.source[1:-1] if self.is_quoted else self.source)

    @property
    def masked(self) -> str:
        """The source with each escape sequence replaced by two backslashes.

        This hides escaped characters from syntax checks without changing any character positions.
        """
        return ESCAPE.sub(r"\\\\", self.source)

    @property
    def unquoted(self) -> Token:
        """The content of a QUOTED token, as a TEXT token."""
        return Token("TEXT", self.source[1:-1], self.start + 1)

    @property
    def has_single_wildcard(self) -> bool:
        """Whether the token is a pattern that contains "?"."""
        return not self.is_quoted and "?" in self.masked

    @property
    def pieces(self) -> tuple[str, ...]:
        """The text, split at its wildcards. ``**`` is one wildcard."""
        if self.is_quoted:
            return (self.text,)
        sources = []
        position = 0
        for wildcard in re.finditer(r"\*+", self.masked):
            sources.append(self.source[position : wildcard.start()])
            position = wildcard.end()
        sources.append(self.source[position:])
        return tuple(ESCAPE.sub(r"\1", source) for source in sources)


def invalid_query(offset: int, message: str) -> BadRequest:
    """Build the error for a problem at the zero-based ``offset`` in a query. ``message`` should suggest a fix."""
    shown = printable(message[:_MAX_MESSAGE_CHARS])
    return BadRequest(
        f"invalid query at position {offset + 1}: {shown[:_MAX_MESSAGE_CHARS]}",
        offset=offset,
        variant=ErrorVariant.INVALID_QUERY,
    )


def excerpt(text: str) -> str:
    """Truncate a query fragment for use in an error message."""
    return text if len(text) <= _MAX_EXCERPT_CHARS else f"{text[:_MAX_EXCERPT_CHARS]}..."
