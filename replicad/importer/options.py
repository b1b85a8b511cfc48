"""The options of an import."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import NamedTuple

from multidict import MultiDict, MultiMapping

from replicad.ingest.dating import FileDefaults
from replicad.ingest.options import log_import


class Options(NamedTuple):
    """What the user has chosen. The attributes without a description are the options of the same name.

    Attributes:
        query: The options that ``/v1/batch`` has too, under the names of its parameters.
        allows_undated: Store an entry whose time cannot be read, rather than skip its file.
        is_finished: No file is still being written.
        counts_unparsed: Extract the fields of every entry, which is several times slower.
        is_scheduled: The import has a state, and its records are live data.
    """

    query: MultiDict[str]
    format: str = "auto"
    encoding: str = ""
    time_fields: tuple[str, ...] = ()
    time_format: str = ""
    overlap: str = ""
    allows_undated: bool = False
    is_finished: bool = False
    counts_unparsed: bool = False
    is_scheduled: bool = False

    @property
    def keeps_undated(self) -> bool:
        """Whether an entry may lack a time. One such entry must not hold up a live log."""
        return self.allows_undated or self.is_scheduled


def defaults_of(query: MultiMapping[str]) -> FileDefaults:
    """Return the source of the headers for one pass over a file. Raises BadRequest."""
    return log_import(MultiDict(query, log="log"), today=datetime.now(UTC).date()).defaults
