"""Evidence files: the records of a query result, each with its receipt (docs/internals/formats.md).

A file consists of JSON lines: a header, one entry per record, and a closing count. Two rules keep verification simple:

1. Every line has exactly one valid encoding. The verifier encodes the facts that it has verified and compares the
   result with the line, so an entry cannot carry extra or repeated keys that another JSON parser would show.
2. Offsets strictly ascend or descend, so duplicates can be detected in constant memory.

A file also carries the codes of the search's hints, as unverified claims. It omits their text and values, which can
quote records that are not in the file. The codes are appended to the header's query, because that is the only place
where release 0.6 accepts additional text. Hints that arise after the header has been written go in the closing line.

Keep this module in sync with the browser implementation in replicad/gateway/static/evidence.js.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from types import MappingProxyType
from typing import Any

from replicad.errors import VerificationError
from replicad.log.checkpoint import from_base64, to_base64
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.log.policy import Policy, parse_policy
from replicad.log.receipt import RecordProof, parse_receipt
from replicad.log.record import ENCRYPTION_HEADER, decode_headers, erased_headers
from replicad.query.hints import Hint, HintCode
from replicad.text.json_text import time_text, to_json
from replicad.wire.records import Record

FORMAT = "replicad-evidence/1"
MAX_TEXT_BYTES = 64 << 10  # larger payloads use base64, because JSON escapes can make text six times larger
MAX_LINE_BYTES = MAX_PAYLOAD_BYTES * 3 // 2  # the largest payload in base64, plus its headers and receipt
MAX_HINTS = 32  # per line; more than there are codes, but too few to flood the screen

_CODE = "[a-z0-9_]{1,40}"
_CODES = rf'\["{_CODE}"(?:,"{_CODE}"){{0,{MAX_HINTS - 1}}}\]'
_HINTS_IN_QUERY = re.compile(rf", hints=({_CODES})\Z")
_HINTS_IN_CLOSING_LINE = re.compile(rf',"hints":({_CODES})(?=\}}\n)')

#: What each hint means to the recipient of a file.
HINT_TEXTS: dict[str, str] = {
    HintCode.ARCHIVE_ENDS: "the records come from an archive that ends within the range, so newer ones may be missing",
    HintCode.ASSUMED_YEAR: "some timestamps have no year, so one was assumed",
    HintCode.ERASED: "the range contains erased records, which might have matched",
    HintCode.FIELD_IN_ENVELOPE: "some records have a queried field inside an envelope, where the query does not look",
    HintCode.MAYBE_ERASED: "the range was not fully checked for erased records",
    HintCode.MAYBE_UNSEARCHABLE: "the range was not fully checked for encrypted or unparsed records",
    HintCode.MAYBE_VALUE_IN_TEXT: "the range was not fully checked for text lines with a queried value",
    HintCode.OUTSIDE_STREAMS: "the query may refer to records outside the searched streams",
    HintCode.RECORDS_DELETED: "retention has deleted older records, which might have matched",
    HintCode.SHIPPER_TIME: "some records are dated by their shipper, although their own timestamp differs",
    HintCode.STALE: "the node was not in sync, so the newest records may be missing",
    HintCode.STREAM_LIMIT: "the exporter's token limited the search to certain streams",
    HintCode.UNDATED: "some records have no event time, so their arrival time was used",
    HintCode.UNDECIDED: "some records are too large to evaluate, so they were left out although they might match",
    HintCode.UNKNOWN_FIELD: "a queried field was not found in recent records, so it may be misspelled",
    HintCode.UNREADABLE_VALUES: "some values of a queried field have the wrong type, so they could not match",
    HintCode.UNSEARCHABLE: "the range contains encrypted or unparsed records, which could not be searched",
    HintCode.VALUE_IN_TEXT: "some text lines contain a queried value, but not as a field, so they did not match",
    HintCode.WRONG_TYPE: "the recent values of a queried field have the wrong type, so they could not match",
}
_OTHER_HINT_TEXT = "the result may not be what the query suggests; see the hints in the search reference"


def is_evidence(start: bytes) -> bool:
    """Recognize an evidence file by its first bytes, even if it was re-encoded, so that the error can say so."""
    return b'"replicad-evidence/' in start[:128].replace(b"\0", b"")


def header_line(query: str, hint_codes: Collection[str] = ()) -> str:
    """Return the first line of a file. ``query`` describes how the records were selected."""
    if hint_codes:
        query += f", hints={to_json(_valid_codes(hint_codes))}"
    return to_json({"format": FORMAT, "query": query}) + "\n"


def entry_line(record: Record, receipt: str) -> str:
    """Return the line for a record, which must be as stored rather than decrypted."""
    entry: dict[str, object] = {
        "offset": record.offset,
        "time": time_text(record.time_ms),
        "id": record.id,
        "author": record.author,
    }
    if record.erased:
        return to_json({**entry, "erased": True, "receipt": receipt}) + "\n"
    entry["headers"] = dict(sorted(record.headers.items()))
    if len(record.payload) <= MAX_TEXT_BYTES and record.text is not None:
        entry["text"] = record.text
    else:
        entry["payload"] = to_base64(record.payload)
    entry["receipt"] = receipt
    return to_json(entry) + "\n"


def closing_line(count: int, hint_codes: Collection[str] = ()) -> str:
    """Return the last line of a complete file. ``hint_codes`` are those that the header does not contain."""
    if hint_codes:
        return to_json({"count": count, "hints": _valid_codes(hint_codes)}) + "\n"
    return to_json({"count": count}) + "\n"


def _valid_codes(codes: Collection[str]) -> list[str]:
    """Return codes that verifiers accept, even if a node sent a malformed one."""
    return sorted({code if re.fullmatch(_CODE, code) else "other" for code in codes})[:MAX_HINTS]


class Evidence:
    """Verifies an evidence file as you iterate over it. Returned by :func:`verify_evidence`.

    Attributes:
        query: The exporter's description of how the records were selected. It is not verified.
        hints: The exporter's reasons why matches may be missing, each with a ``code`` and a ``text``. Read them after
            the last record. They are not verified, and their absence does not prove that the result is complete.
        origin: The name of the log that contains the records, or "" before the first record.
        count: The number of records verified so far, excluding erased ones.
        erased: The number of entries so far whose content is absent. Their ID, author and time are verified, but
            anyone can mark an entry as erased.
    """

    def __init__(self, lines: Iterable[bytes | str], authenticate: Callable[[RecordProof], object]) -> None:
        """Internal. Use :func:`verify_evidence` instead."""
        self.query = ""
        self.hints: tuple[Hint, ...] = ()
        self.origin = ""
        self.count = 0
        self.erased = 0
        self._authenticate = authenticate
        self._first_offset = 0
        self._last_offset = 0
        self._is_complete = False
        self._is_verified = False
        self._records = self._verify(lines)

    @property
    def entries(self) -> int:
        """The number of entries read so far, whether verified or erased."""
        return self.count + self.erased

    def __iter__(self) -> Iterator[Record]:
        return self

    def __next__(self) -> Record:
        # A generator that has raised appears exhausted, so a second loop would mistake a rejected file for a valid one.
        record = next(self._records, None)
        if record is not None:
            return record
        if not self._is_verified:
            raise VerificationError("format", "verification of this file has already failed")
        raise StopIteration

    def _verify(self, lines: Iterable[bytes | str]) -> Iterator[Record]:
        for number, line in enumerate(lines, start=1):
            try:
                record = self._verify_line(_ascii_line(line), is_first=number == 1)
            except VerificationError as error:
                raise VerificationError(error.check, f"line {number}: {error}") from error
            if record is not None:
                yield record
        if not self._is_complete:
            raise VerificationError("count", "the closing count is missing: the export was interrupted; repeat it")
        self._is_verified = True

    def _verify_line(self, line: str, *, is_first: bool) -> Record | None:
        if self._is_complete:
            if line == "\n":  # editors and email clients append blank lines
                return None
            raise VerificationError("format", "the file continues after its closing count")
        fields = _object_in(line)
        if is_first:
            if fields.get("format") != FORMAT:
                raise VerificationError("format", f"the format is not {FORMAT}; a newer format needs a newer verifier")
            query = _string(fields.get("query"))
            if line != header_line(query):
                raise VerificationError("format", "the header was modified or reformatted")
            self.query = self._take_hints(_HINTS_IN_QUERY, query)
            return None
        if "count" in fields:
            if self._take_hints(_HINTS_IN_CLOSING_LINE, line) != closing_line(self.entries):
                raise VerificationError("count", f"the closing count does not match the {self.entries} entries")
            self._is_complete = True
            return None
        if "error" in fields:
            raise VerificationError("count", "the export failed with the error on this line; repeat it")
        return self._verify_entry(line, fields)

    def _take_hints(self, pattern: re.Pattern[str], text: str) -> str:
        """Add any hint codes that the pattern finds to ``hints``, and return the text without them."""
        match = pattern.search(text)
        if match is None:
            return text
        codes = {*json.loads(match[1]), *(hint.code for hint in self.hints)}
        self.hints = tuple(Hint(code, HINT_TEXTS.get(code, _OTHER_HINT_TEXT)) for code in sorted(codes))
        return text[: match.start()] + text[match.end() :]

    def _verify_entry(self, line: str, fields: dict[str, Any]) -> Record:
        receipt = _string(fields.get("receipt"))
        payload, headers = (None, None) if "erased" in fields else _content_in(fields)
        proof = parse_receipt(receipt)
        self._authenticate(proof)
        leaf = proof.check(payload=payload, headers=headers)
        if headers is None:
            headers = decode_headers(erased_headers(proof.leaf))
        record = Record(
            offset=leaf.offset,
            epoch=leaf.epoch,
            time_ms=leaf.time_ms,
            id=leaf.id,
            author=leaf.author,
            headers=MappingProxyType(headers),
            payload=payload or b"",
            committed=True,
            encrypted=ENCRYPTION_HEADER in headers,
        )
        if line != entry_line(record, receipt):
            raise VerificationError("record", f"the entry for offset {leaf.offset} was modified or reformatted")
        self._add(proof.checkpoint.origin, leaf.offset)
        if record.erased:
            self.erased += 1
        else:
            self.count += 1
        return record

    def _add(self, origin: str, offset: int) -> None:
        """Check that a record continues the sequence."""
        if self.entries == 0:
            self.origin = origin
            self._first_offset = offset
        elif origin != self.origin:
            raise VerificationError("origin", "the record is from a different log than the earlier records")
        else:
            ascends = self._first_offset <= self._last_offset < offset
            descends = self._first_offset >= self._last_offset > offset
            if not (ascends or descends):
                raise VerificationError("order", f"the record at offset {offset} is duplicated or out of order")
        self._last_offset = offset


def verify_evidence(lines: Iterable[bytes | str], policy: str | bytes | Policy) -> Evidence:
    """Verify an evidence file offline, one record at a time.

    **The file is verified only once you have iterated to the end.** Even then, the records may not be all the matches
    of the query, because deliberate omissions cannot be detected. Check ``hints`` for gaps that the exporter reported.

    Args:
        lines: An open file, or the lines returned by the client's ``evidence()`` method.
        policy: The policy text, from a source that you trust.

    Returns:
        An iterable of verified records. Encrypted payloads are returned as stored. Entries without content are
        included with ``erased`` set, and do not count as verified.

    Raises:
        VerificationError: Raised during iteration if the file is modified or incomplete. The message names the line.
        KeyFileError: The policy is invalid.

    Example:
        >>> posted = await client.post("contract signed")
        >>> lines = [line async for line in client.evidence(id=posted.id, level="linearizable")]
        >>> [record.text for record in verify_evidence(lines, await client.policy())]
        ['contract signed']
    """
    trusted = policy if isinstance(policy, Policy) else parse_policy(policy)
    return Evidence(lines, lambda proof: trusted.verify(proof.checkpoint))


def _content_in(fields: dict[str, Any]) -> tuple[bytes, dict[str, str]]:
    """Return an entry's unverified payload and headers."""
    headers = fields.get("headers")
    if not isinstance(headers, dict):
        raise VerificationError("format", "the entry's headers are missing")
    headers = {key: _string(value) for key, value in headers.items()}
    if "text" in fields:
        return _string(fields["text"]).encode(), headers
    return from_base64(_string(fields.get("payload")), "payload"), headers


def _ascii_line(line: bytes | str) -> str:
    """Return the line with a normalized ending, because email clients and Windows shells convert line endings."""
    if len(line) > MAX_LINE_BYTES:
        raise VerificationError("format", "the line is too long")
    if not line.isascii():
        raise VerificationError("format", "the line is not ASCII: it was re-encoded; request the original file")
    text = line if isinstance(line, str) else line.decode()
    return text.removesuffix("\n").removesuffix("\r") + "\n"


def _object_in(line: str) -> dict[str, Any]:
    try:
        fields = json.loads(line)
    except (ValueError, RecursionError):
        fields = None
    if not isinstance(fields, dict):
        raise VerificationError("format", "the line is not a JSON object: the file was modified or truncated")
    return fields


def _string(value: object) -> str:
    invalid = VerificationError("format", "a field is missing or is not a valid string")
    if not isinstance(value, str):
        raise invalid
    try:
        value.encode()
    except UnicodeEncodeError as exc:  # a lone surrogate
        raise invalid from exc
    return value
