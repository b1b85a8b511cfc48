"""Streams: named subsets of the log, used to restrict tokens and filter records.

A record's stream is the part of its ID before the first colon, provided that this prefix is a valid stream name. For
example, ``billing:inv-17`` is in the ``billing`` stream, while ``inv-17`` and ``Order:7`` are not in any stream.
Streams do not need to be created. Because the stream name is part of the ID, it is protected by the log's signatures.

A *pattern* is either a stream name or ``NAME.*``, which matches every stream that starts with ``NAME.``, at any depth.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Self

MAX_STREAM_CHARS = 64
MAX_PATTERNS = 32  # per token or filter, because each requires a search index lookup
SYSTEM_STREAM = "replicad"  # holds internal records
STREAM_VARIABLE = "REPLICAD_STREAM"  # sets a client's default stream
ID_HAS_STREAM = "IDs in a stream have the form STREAM:ID"  # hint for a failed lookup with no stream

_NAME = f"[a-z0-9._-]{{1,{MAX_STREAM_CHARS}}}"
_NAME_RULE = f"1 to {MAX_STREAM_CHARS} characters from a-z, 0-9, '.', '_' and '-'"
_IS_NAME = re.compile(_NAME).fullmatch
_IS_PATTERN = re.compile(rf"{_NAME}(?:\.\*)?").fullmatch
_STREAM_OF_ID = re.compile(f"({_NAME}):").match


def stream_of(record_id: str) -> str:
    """Return the stream that an ID belongs to, or "" if there is none."""
    if ":" not in record_id:  # much cheaper than the regex, and the search index calls this for every record
        return ""
    start = _STREAM_OF_ID(record_id)
    return start[1] if start else ""


def without_stream(record_id: str) -> str:
    """Strip the ``STREAM:`` prefix, if any, from an ID."""
    start = _STREAM_OF_ID(record_id)
    return record_id[start.end() :] if start else record_id


def id_in_stream(record_id: str, *, stream: str) -> str:
    """Prefix an ID with ``stream``, unless the prefix is already present or ``stream`` is empty."""
    if not stream or record_id.startswith(f"{stream}:"):
        return record_id
    return f"{stream}:{record_id}"


def stream_fault(stream: object) -> str | None:
    """Return an error message if ``stream`` is not a valid stream to post to, otherwise None."""
    if not isinstance(stream, str) or not _IS_NAME(stream):
        return f"{stream!r:.70} is not a valid stream name; use {_NAME_RULE}"
    if stream == SYSTEM_STREAM:
        return f"the stream {SYSTEM_STREAM} is reserved for replicad's own records; use a different name"
    return None


def stream_in_environment(env: Mapping[str, str]) -> str:
    """Return the default stream from the environment, or "" if the variable is unset.

    Raises ValueError if the variable is set to an empty or invalid stream name.
    """
    if STREAM_VARIABLE not in env:
        return ""
    if fault := stream_fault(env[STREAM_VARIABLE]):
        raise ValueError(f"{STREAM_VARIABLE}: {fault}, or unset the variable")
    return env[STREAM_VARIABLE]


def patterns_for(stream: str) -> Iterator[str]:
    """Yield every pattern that matches ``stream``, which may be a stream name or itself a pattern.

    For example, ``a.b.c`` yields ``a.b.c``, ``a.b.*`` and ``a.*``.
    """
    yield stream
    parent = stream
    while parent := parent.rpartition(".")[0]:
        yield f"{parent}.*"


@dataclass(frozen=True, slots=True)
class Streams:
    """A set of streams, defined by patterns.

    If there are no patterns, the set is unrestricted and also includes records that do not belong to any stream.

    Attributes:
        patterns: Valid patterns, sorted and deduplicated.
    """

    patterns: tuple[str, ...] = ()

    @classmethod
    def of(cls, patterns: Iterable[str]) -> Self:
        """Validate and normalize the patterns. Raises ValueError with a suggested fix."""
        patterns = list(patterns)
        if len(patterns) > MAX_PATTERNS:
            raise ValueError(
                f"too many streams ({len(patterns)}); specify at most {MAX_PATTERNS}, or use a wildcard pattern "
                "(NAME.*)"
            )
        for pattern in patterns:
            if not isinstance(pattern, str) or not _IS_PATTERN(pattern):
                raise ValueError(
                    f"{pattern!r:.70} is not a valid stream; use {_NAME_RULE}, or NAME.* for all streams under NAME"
                )
        return cls(tuple(sorted(set(patterns))))

    @property
    def is_limited(self) -> bool:
        """Whether any records are excluded."""
        return bool(self.patterns)

    @property
    def only_name(self) -> str:
        """The stream name if exactly one stream is included, otherwise ""."""
        if len(self.patterns) == 1 and _IS_NAME(self.patterns[0]):
            return self.patterns[0]
        return ""

    @property
    def id_prefixes(self) -> tuple[str, ...]:
        """The ID prefix for each pattern, such as "billing:" for ``billing`` or "tenant." for ``tenant.*``.

        For a wildcard pattern, a prefix match is not conclusive. For example, the ID ``tenant.7`` starts with "tenant."
        but does not belong to any stream.
        """
        return tuple(pattern[:-1] if pattern.endswith("*") else f"{pattern}:" for pattern in self.patterns)

    def includes(self, stream: str) -> bool:
        """Return whether this set includes ``stream``. Pass "" for records that do not belong to any stream.

        If ``stream`` is a pattern, the set must include every stream that the pattern matches.
        """
        return not self.patterns or any(pattern in self.patterns for pattern in patterns_for(stream))

    def includes_id(self, record_id: str) -> bool:
        """Return whether the record with this ID is included."""
        return not self.patterns or self.includes(stream_of(record_id))

    def __str__(self) -> str:
        return ", ".join(self.patterns) or "all"


ALL_STREAMS = Streams()


def streams_text(patterns: Iterable[str]) -> str:
    """Describe the patterns, for example as "the stream billing", "the streams hr, tenant.*" or "all streams"."""
    streams = Streams(tuple(patterns))
    if not streams.is_limited:
        return "all streams"
    return f"the stream {streams}" if streams.only_name else f"the streams {streams}"
