"""Convert the text logs that declare their columns to JSON objects.

These are the W3C Extended Log File Format (https://www.w3.org/TR/WD-logfile), which IIS and CloudFront write, and AWS's
VPC flow logs. Every line remains the ``original`` of an entry, so a file has the same IDs when it is imported as text.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from replicad.importer.files import BadFile
from replicad.importer.listener import quoted
from replicad.importer.tables import column_names, encode_json, misfit
from replicad.ingest.entry import Entry

W3C = "W3C"
VPC = "VPC flow log"

_FIELDS = b"#Fields:"
_W3C_START = re.compile(r"(?:#.*\s+)*#Fields:[^,\n]*$", re.MULTILINE)  # with commas, it is a CSV file
_VPC_HEADER = re.compile(r"[a-z][a-z0-9-]*(?: [a-z][a-z0-9-]*)+\r?$", re.MULTILINE)
_VPC_NAMES = {"version", "account-id", "interface-id", "srcaddr", "dstaddr", "srcport", "dstport", "log-status"}
_CELL = re.compile(r'"((?>(?:[^"]|"")*))"(?![^ ])|([^ ]+)')
_HTTP_HEADER = re.compile(r"\((.*)\)")  # as in cs(User-Agent), whose parentheses a query would have to escape


def declared_format(start: str) -> str:
    """Return W3C or VPC if a file starts like one of these, or else ""."""
    if _W3C_START.match(start):
        return W3C
    header = _VPC_HEADER.match(start)
    return VPC if header and len(_VPC_NAMES.intersection(header[0].split())) > 1 else ""


def rows_of(lines: Iterator[Entry], log_format: str, *, keeps_misfits: bool) -> Iterator[Entry]:
    """Convert each line. With ``keeps_misfits``, one that does not fit stays text. Raises BadFile."""
    names: list[str] = []
    for number, line in enumerate(lines, start=1):
        payload = b""
        try:
            text = line.payload.decode()
            if line.payload.startswith(_FIELDS):  # IIS repeats this whenever the fields change
                names = column_names([_HTTP_HEADER.sub(r"-\1", name) for name in text[len(_FIELDS) :].split()])
            elif log_format == VPC and _VPC_HEADER.match(text):
                names = column_names(text.split())
            elif not text.startswith("#"):
                cells = _cells(text)
                if len(cells) != len(names):
                    raise misfit(number, cells, columns=len(names))
                values = {name: cell for name, cell in zip(names, cells, strict=True) if cell not in ("", "-")}
                payload = encode_json(values).encode()
        except (UnicodeDecodeError, BadFile) as exc:
            if keeps_misfits:
                yield line
                continue
            if isinstance(exc, BadFile):
                raise
            raise BadFile(f"line {number} is not UTF-8: {quoted(line.payload)}; specify --encoding") from exc
        yield Entry(None, payload, {}, position=line.position, is_json=True, original=line.payload)


def _cells(line: str) -> list[str]:
    if "\t" in line:
        return line.split("\t")
    if '"' not in line:
        return line.split()
    return [plain or string.replace('""', '"') for string, plain in _CELL.findall(line)]
