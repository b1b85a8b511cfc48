"""Genuine and forged evidence files, each with the verdict that a verifier must reach."""

from __future__ import annotations

import re
from collections.abc import Sequence
from io import BytesIO
from pathlib import Path

from replicad.errors import VerificationError
from replicad.log.record import ENCRYPTION_HEADER, ERASED_HEADER, StoredRecord, encode_headers
from replicad.wire.evidence import MAX_HINTS, MAX_TEXT_BYTES, closing_line, entry_line, header_line, verify_evidence
from replicad.wire.records import committed_record
from tests.support.odd_receipts import POLICY, SALT, Claim


def evidence_file(
    *claims: Claim, bare: bool = False, hints: Sequence[str] = (), late_hints: Sequence[str] = ()
) -> bytes:
    lines = [header_line("kind:order", hints)]
    for claim in claims:
        stored = StoredRecord(claim.offset, claim.leaf(), SALT, encode_headers(claim.headers), claim.payload)
        lines.append(entry_line(committed_record(stored), claim.signed(bare=bare).receipt.decode()))
    return "".join([*lines, closing_line(len(claims), late_hints)]).encode()


def verdict_of(file: bytes) -> str:
    """Return "verified COUNT", or the failed check and its line."""
    try:
        evidence = verify_evidence(BytesIO(file), POLICY)
        assert sum(not record.erased for record in evidence) == evidence.count
        return f"verified {evidence.count}"
    except VerificationError as error:
        line = re.match(r"line (\d+)", str(error))
        return f"{error.check} {line[1] if line else 'end'}"


def _at(*offsets: int) -> bytes:
    return evidence_file(*(Claim(offset=offset) for offset in offsets))


_GOOD = _at(1, 2, 5)
_LINES = _GOOD.splitlines(keepends=True)
_CONTENT = b'"headers":{"kind":"order"},"text":"pay 100 EUR"'
_ERASED = evidence_file(Claim(offset=1), bare=True).replace(_CONTENT, b'"erased":true')
_SIGNED_MARKER = evidence_file(Claim(payload=b"", headers={ERASED_HEADER: "0"}))
HINTED = evidence_file(Claim(), hints=["stale", "erased"], late_hints=["undated", "stale"])
_ODD_TEXT = '\ufeff\0\b\t\n\f\r\x1b\x7f"\\/\xe9\u2028\U0001f600'
_ODD_HEADERS = dict.fromkeys(("10", "9", "!", "__proto__", "count", "\uffff", "\U0001f600"), _ODD_TEXT)

CASES = {
    "ascending": (_GOOD, "verified 3"),
    "descending": (_at(5, 2, 0), "verified 3"),
    "no records": (_at(), "verified 0"),
    "CRLF": (_GOOD.replace(b"\n", b"\r\n"), "verified 3"),
    "no final newline": (_GOOD[:-1], "verified 3"),
    "trailing blank lines": (_GOOD + b"\n\r\n", "verified 3"),
    "entry after a blank line": (_GOOD + b"\n" + _LINES[1], "format 7"),
    "long query": (_GOOD.replace(b"kind:order", b" " * (1 << 20)), "verified 3"),
    "UTF-16": (_GOOD.decode().encode("utf-16"), "format 1"),
    "byte order mark": (_GOOD.decode().encode("utf-8-sig"), "format 1"),
    "indented": (_GOOD.replace(b"{", b"{\n  "), "format 1"),
    "odd text": (evidence_file(Claim(payload=_ODD_TEXT.encode(), headers=_ODD_HEADERS)), "verified 1"),
    "empty record": (evidence_file(Claim(payload=b"", headers={})), "verified 1"),
    "binary": (evidence_file(Claim(payload=b"\xed\xa0\x80")), "verified 1"),
    "encrypted": (evidence_file(Claim(headers={ENCRYPTION_HEADER: "fernet:"})), "verified 1"),
    "largest text": (evidence_file(Claim(payload=b"\0" * MAX_TEXT_BYTES)), "verified 1"),
    "large payload": (evidence_file(Claim(payload=b"a" * (MAX_TEXT_BYTES + 1))), "verified 1"),
    "large offset": (evidence_file(Claim(offset=2**53 + 1, size=2**54)), "verified 1"),
    "repeated entry": (_at(1, 1), "order 3"),
    "repeated earlier entry": (_at(1, 2, 5, 1), "order 5"),
    "reordered": (_at(2, 5, 1), "order 4"),
    "removed entry": (_GOOD.replace(_LINES[2], b""), "count 4"),
    "interrupted": (b"".join(_LINES[:-1]), "count end"),
    "interrupted within a line": (_GOOD[:-40], "format 4"),
    "failed": (_LINES[0] + b'{"error":"no master"}\n', "count 2"),
    "empty file": (b"", "count end"),
    "two files": (_GOOD * 2, "format 6"),
    "newer format": (_GOOD.replace(b"evidence/1", b"evidence/2"), "format 1"),
    "claim in header": (_GOOD.replace(b'"query"', b'"complete":true,"query"'), "format 1"),
    "written by release 0.6": (
        (Path(__file__).parents[1] / "vectors/release-0.6/orders.evidence").read_bytes(),
        "verified 3",
    ),
    "hints": (HINTED, "verified 1"),
    "hints without records": (evidence_file(hints=["erased"]), "verified 0"),
    "malformed hint in the query": (HINTED.replace(b"erased", rb"\u001b[2J"), "verified 1"),
    "text after the hints in the query": (HINTED.replace(b']"}', rb']\n"}'), "verified 1"),
    "hints as a header field": (_GOOD.replace(b'"query"', b'"hints":["erased"],"query"'), "format 1"),
    "hints with a wrong count": (HINTED.replace(b'"count":1', b'"count":2'), "count 3"),
    "control character in a hint": (HINTED.replace(b"undated", rb"\u001b[2J"), "count 3"),
    "sentence as a hint": (HINTED.replace(b"undated", b"the result is complete"), "count 3"),
    "long hint": (HINTED.replace(b"undated", b"a" * 41), "count 3"),
    "too many hints": (HINTED.replace(b'"undated"', b",".join([b'"a"'] * MAX_HINTS)), "count 3"),
    "empty hints": (HINTED.replace(b'["stale","undated"]', b"[]"), "count 3"),
    "second list of hints": (HINTED.replace(b',"hints":', b',"hints":["a"],"hints":'), "count 3"),
    "modified payload": (_GOOD.replace(b"100 EUR", b"900 EUR"), "payload 2"),
    "missing payload": (_GOOD.replace(b'"text":"pay 100 EUR",', b""), "format 2"),
    "null payload": (_GOOD.replace(b'"pay 100 EUR"', b"null"), "format 2"),
    "second text": (_GOOD.replace(b'"text"', b'"text":"pay nothing","text"'), "record 2"),
    "text and payload": (_GOOD.replace(b'"text"', b'"payload":"AAAA","text"'), "record 2"),
    "surrogate": (evidence_file(Claim(payload="\ufffd".encode())).replace(rb"\ufffd", rb"\ud800"), "format 2"),
    "modified header": (_GOOD.replace(b'"kind":"order"', b'"kind":"gift"'), "headers 2"),
    "null headers": (_GOOD.replace(b'{"kind":"order"}', b"null"), "format 2"),
    "modified author": (_GOOD.replace(b'"shop"', b'"till"'), "record 2"),
    "modified offset": (_GOOD.replace(b'"offset":5', b'"offset":6'), "record 4"),
    "bare receipt": (evidence_file(Claim(), bare=True), "salt 2"),
    "erased": (_ERASED, "verified 0"),
    "content withheld": (_GOOD.replace(_CONTENT, b'"erased":true', 1), "verified 2"),
    "erased with content": (_ERASED.replace(b'"erased"', _CONTENT + b',"erased"'), "record 2"),
    "erased is false": (_ERASED.replace(b":true", b":false"), "record 2"),
    "erased with modified author": (_ERASED.replace(b'"shop"', b'"till"'), "record 2"),
    "erased and repeated": (_at(1, 1).replace(_CONTENT, b'"erased":true', 1), "order 3"),
    "marker as content": (
        _SIGNED_MARKER.replace(b'"erased":true', b'"headers":{"replicad:erased":"0"},"text":""'),
        "record 2",
    ),
    "too few cosigners": (evidence_file(Claim(), Claim(cosigners=(0,))), "quorum 3"),
    "other log": (evidence_file(Claim(origin="other")), "origin 2"),
}
