"""Compile user-supplied regular expressions with RE2, which matches in linear time and bounded memory.

Compiling holds the GIL and can take seconds, which would delay a node's heartbeats. Parsing a query therefore compiles
nothing, and a node calls :func:`check_regexes` in a search process.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import Any

from replicad.query.caches import private_cache
from replicad.query.case import case_variants
from replicad.query.scanning import end_step
from replicad.query.tokens import excerpt, invalid_query

MAX_REGEXES = 32  # per query
MAX_REGEX_BYTES = 512 << 10  # for the compiled program and its DFA cache


@private_cache(maxsize=MAX_REGEXES + 1)  # one query and its ``extract`` expression
def compile_regex(pattern: str) -> Any:
    """Return an ``re2`` pattern that matches UTF-8 bytes. Raises ValueError if the pattern is invalid or too large."""
    import re2  # noqa: PLC0415 - most commands do not need it

    re2.purge()  # its own cache would keep four times as many patterns in memory
    options = re2.Options()
    options.max_mem = MAX_REGEX_BYTES
    options.log_errors = False
    try:
        return re2.compile(pattern.encode(), options)
    except re2.error as exc:
        [reason] = exc.args
        raise ValueError(reason.decode(errors="replace") if isinstance(reason, bytes) else reason) from exc


@cache
def compile_bytes_regex(pattern: bytes) -> Any:
    """Return an ``re2`` pattern for one of our own expressions, which can match arbitrary bytes."""
    import re2  # noqa: PLC0415 - most commands do not need it

    options = re2.Options()
    options.encoding = re2.Options.Encoding.LATIN1
    return re2.compile(pattern, options)


def check_regexes(regexes: Iterable[tuple[int, str]]) -> None:
    """Compile a query's regexes, which are given with their positions. Raises BadRequest."""
    for position, regex in regexes:
        end_step()
        try:
            compile_regex(regex)
        except ValueError as exc:
            remedy = "use RE2 syntax, which has no lookaround or backreferences, or put literal text in quotes"
            raise invalid_query(position, f"invalid regular expression ({excerpt(str(exc))}); {remedy}") from exc


def escape(text: str, *, ignores_case: bool = False) -> str:
    """Return a regex that matches the text literally, in syntax that both RE2 and tantivy accept."""
    return _escaped(text, ignores_case)


@private_cache(maxsize=256)  # the plans for all splits escape the same strings
def _escaped(text: str, ignores_case: bool) -> str:
    if ignores_case:
        return "".join(f"[{escape(''.join(case_variants(character)))}]" for character in text)
    return "".join(char if char.isascii() and char.isalnum() else f"\\x{{{ord(char):x}}}" for char in text)
