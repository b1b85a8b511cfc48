"""An optional file with a split's words, one per line, which speeds up substring queries.

tantivy can find the words that contain a fragment only by walking its whole dictionary. Searching a plain list is much
faster, especially because it omits hexadecimal words, which are typically 87% of the dictionary.
"""

from __future__ import annotations

import mmap
import string
from pathlib import Path

from tantivy import Searcher

from replicad.files import write_new
from replicad.search.index.documents import WORDS

FILE_NAME = "words.txt"
#: Words with other initials are not listed, because there are too many initials to fetch one at a time.
INITIALS = string.digits + string.ascii_lowercase
#: Listing the words of a larger dictionary could exhaust the indexer's memory. A typical one is half this size.
MAX_DICTIONARY_BYTES = 48 << 20
MAX_WORDS = 1000  # looking up more is no faster than walking the dictionary


def write(directory: Path, searcher: Searcher) -> None:
    """Write the list for the split in this directory, unless it would be too large. Raises OSError or ValueError."""
    if sum(file.stat().st_size for file in directory.glob("*.term")) > MAX_DICTIONARY_BYTES:
        return
    parts = [b"\n"]
    for initial in INITIALS:
        words = [word for word, _ in searcher.terms_with_prefix(WORDS, initial) if word.strip(string.hexdigits)]
        parts.append("\n".join([*words, ""]).encode())
    write_new(directory / FILE_NAME, b"".join(parts))


def words_containing(fragment: bytes, *, directory: Path) -> list[str] | None:
    """Return the words that contain the fragment and start with one of INITIALS, or None if the list cannot tell."""
    if not fragment.strip(string.hexdigits.encode()):
        return None
    try:
        file = (directory / FILE_NAME).open("rb")
    except FileNotFoundError:
        return None
    words: list[str] = []
    with file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as lines:
        end = 0
        while (position := lines.find(fragment, end)) >= 0:
            end = lines.find(b"\n", position)
            if end < 0 or len(words) == MAX_WORDS:
                return None
            words.append(lines[lines.rfind(b"\n", 0, position) + 1 : end].decode())
    return words
