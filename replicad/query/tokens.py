"""The tokens of a query, and the error that points at one."""

from __future__ import annotations

import re
from dataclasses import dataclass

from replicad.errors import BadRequest, ErrorVariant
from replicad.wire.visible import printable

KEYWORDS = ("AND", "OR", "NOT")
#: Operators of other languages. As words to search for, they would silently find nothing.
FOREIGN_KEYWORDS = ("BETWEEN", "CONTAINS", "ILIKE", "IN", "IS", "LIKE", "NEAR", "TO", "WHERE", "XOR")
EXISTS = "_exists_"  # Lucene's `_exists_:f` is `f:*`

ESCAPE = re.compile(r"\\(.)", re.DOTALL)

# An error travels in gRPC's metadata, which has 8 KiB. A character can take 16 bytes there.
_MAX_EXCERPT_CHARS = 60
_MAX_MESSAGE_CHARS = 360


@dataclass(frozen=True, slots=True)
class Token:
    kind: str  # the name of a terminal of the grammar
    source: str  # as in the query
    start: int  # the number of characters before it

    @property
    def end(self) -> int:
        return self.start + len(self.source)

    @property
    def is_quoted(self) -> bool:
        return self.kind == "QUOTED"

    @property
    def text(self) -> str:
        """What the token stands for, without its quotes and escapes."""
        return ESCAPE.sub(r"\1", self.source[1:-1] if self.is_quoted else self.source)

    @property
    def masked(self) -> str:
        """The source with two backslashes for each escape. All other characters in it may be special."""
        return ESCAPE.sub(r"\\\\", self.source)

    @property
    def unquoted(self) -> Token:
        """What is between the quotes of a QUOTED, as a TEXT."""
        return Token("TEXT", self.source[1:-1], self.start + 1)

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


def is_capitalized_boolean(text: str) -> bool:
    """Return whether this is a boolean as Python, Windows or SQL write it, and not as JSON does."""
    return text in ("True", "TRUE", "False", "FALSE")


def invalid_query(offset: int, message: str) -> BadRequest:
    """Return the error for a fault after ``offset`` characters of a query. The message names the remedy."""
    shown = printable(message[:_MAX_MESSAGE_CHARS])
    return BadRequest(
        f"invalid query at position {offset + 1}: {shown[:_MAX_MESSAGE_CHARS]}",
        offset=offset,
        variant=ErrorVariant.INVALID_QUERY,
    )


def excerpt(text: str) -> str:
    """Return as much of a part of a query as an error can repeat."""
    return text if len(text) <= _MAX_EXCERPT_CHARS else f"{text[:_MAX_EXCERPT_CHARS]}..."
