"""Parse the headers that precede a message: syslog, container runtime (CRI) and plain timestamps."""

from __future__ import annotations

import re
from collections.abc import Iterator

from replicad.query.formats.parsed import IN_QUOTES, TEXT, Parsed, fields_from, unique_fields
from replicad.query.times import LATIN_HALF, MONTH, OTHER_HALF

PROGRAM = "process.name"
REPEATED = "log.syslog.repeated"
COMPUTED_FIELDS = ("log.syslog.facility.code", "log.syslog.severity.code")

_CLOCK = r"\d\d:\d\d:\d\d(?>[.,]\d{1,9}|)"
_OFFSET = r"[+-]\d\d(?>:?\d\d|)"
_ISO_TIME = rf"\d{{4}}-\d\d-\d\dT{_CLOCK}(?>Z|{_OFFSET}|)"
_LEVEL = r"(?i:trace|debug|info|notice|warn|warning|error|fatal|critical)"

# Whatever can change the meaning of a clock time belongs to the timestamp, even if record_time cannot read it. The
# record is then undated instead of misdated. The groups are atomic, so a match never succeeds by dropping a suffix.
_ABBREVIATION = (
    r"(?:(?!(?:PO|HO|TE|LI|RE|EA|LA|FA|LO|MU|JU)ST)[A-Z]{1,2}[SD]T(?:\d[A-Z]DT)?|[CEMW]ET|[CEW]AT|[CEMP]T|MES?Z|MS[DK]"
    r"|CHA[SD]T|ChST|WI(?:B|TA?)|(?:AF|AR|BR|CL|CO|HK|IC|MY|NP|PE|PH|PK|SG|TR|UY|UZ|VE)T)"
)
_AREA = (
    "Africa|America|Antarctica|Arctic|Asia|Atlantic|Australia|Brazil|Canada|Chile|Etc|Europe|Indian|Mexico|Pacific|US"
)
ZONE_NAME = rf"""(?:
    (?: UTC? | GMT | {_ABBREVIATION} ) (?: [+-]\d\d?(?::?\d\d)? | [ ][+-]\d\d:?\d\d )?
  | (?:{_AREA}) / [\w/+-]{{1,32}}+
  | (?: [A-Z][a-z.]{{1,16}}+ [ ] ){{1,3}} (?:Standard|Daylight|Summer) [ ] Time
)"""
_WORD_END = r"(?![\w=/]|[.-]\w)"  # "pm-1" and "DST=" are other words
HALF_SUFFIX = rf"""
    [ \xa0\u202f]{{0,2}} (?: {LATIN_HALF} (?: {_WORD_END} | (?=-\d\d:?\d\d) ) | {OTHER_HALF} (?![^\s\]:,|]) )
"""
ZONE_SUFFIX = rf"""(?:
    Z | [ ]{{0,2}} (?: {_OFFSET}\b | [+-]\d:\d\d\b | \u2212\d\d:?\d\d\b | {ZONE_NAME}{_WORD_END} | Z(?!\S)
                     | [(\[]{ZONE_NAME}[)\]] )
)"""
_HALF = rf"(?> {HALF_SUFFIX} | )"
_ZONE = rf"(?> {ZONE_SUFFIX} | )"
_YEAR = rf"[ ]{{1,2}} (?:19|20)\d\d (?: {_WORD_END} | (?=-\d\d:?\d\d) )"
_NO_SUFFIX = r"(?= [ ] (?: (?![ap][.m]) [a-z] | INFO | WARN | ERROR | DEBUG ) )"  # a shortcut for most lines
_SUFFIX = rf"(?> {_NO_SUFFIX} | {_HALF} {_ZONE} )"
_SUFFIX_WITH_YEAR = rf"(?> {_HALF} (?: {_YEAR} {_ZONE} | {_ZONE} (?:{_YEAR})? ) )"

# A host can be named like a suffix. In the traditional syslog format, the word before the tag is always the host. After
# other timestamps, it takes a lowercase name and a process ID to outweigh the suffix.
_TAG = rf"(?!{_LEVEL}:|{ZONE_NAME}:) [A-Za-z/(] [^\s\[\]:=]*+ (?:\[\d++\])? :"
_FACILITY = r"<? \w++ \. (?:emerg|alert|crit|err|warn|warning|notice|info|debug) >? [ ]"  # added by BusyBox and BSD
_BSD_HOST = rf"(?= [ ]++ (?!UTC|GMT) [A-Za-z][\w.-]*+ (?: \[\d++\]: | [ ]++ (?: {_TAG} | {_FACILITY} ) ) )"
_SYSLOG_SUFFIX = rf"(?> (?= [ ][ap]m[ ][\w/.-]++\[\d++\]: ) | {_SUFFIX} )"

_CRI = re.compile(rf"({_ISO_TIME}) (stdout|stderr) ([FP])(?: |\Z)", re.ASCII)
_SD_NAME = r'[^\s="\]]{1,64}+'
_RFC_5424 = re.compile(
    rf"""
    <(?P<priority>\d{{1,3}})>1 [ ] (?P<time>{_ISO_TIME}|-)
    [ ] (?P<host>\S++) [ ] (?P<program>\S++) [ ] (?P<pid>\S++) [ ] (?P<msgid>\S++)
    [ ] (?P<data> - | (?: \[ {_SD_NAME} (?: [ ] {_SD_NAME} ="{IN_QUOTES}" )* \] )+ )
    (?: [ ] \ufeff? | \Z )
    """,
    re.ASCII | re.VERBOSE,
)
_SD_TOKEN = re.compile(rf'\[({_SD_NAME})| ({_SD_NAME})="({IN_QUOTES})"', re.ASCII)
_SD_ESCAPE = re.compile(r'\\(["\\\]])')
_RFC_3164 = re.compile(
    rf"""
    (?: <(?P<priority>\d{{1,3}})> | (?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)[ ](?=\d) )?  # journalctl can add the weekday
    (?P<time>
        {MONTH}[ ]{{1,2}}\d\d?[ ]
        (?: {_CLOCK} (?> {_NO_SUFFIX} | {_BSD_HOST} | {_SUFFIX_WITH_YEAR} ) | \d{{4}}[ ]{_CLOCK} {_SYSLOG_SUFFIX} )
      | (?P<iso> \d{{4}}-\d\d-\d\dT{_CLOCK} (?> Z | {_OFFSET} | {_SYSLOG_SUFFIX} ) )
      | \d{{4}}-\d\d-\d\d[ ]{_CLOCK} {_SYSLOG_SUFFIX} (?=[ ]\S++[ ][\w/.-]++\[\d++\]:)
    )
    (?: (?<=[A-Z]) : (?=[ ]%) )?  # Cisco writes "UTC: %FACILITY-5-NAME:"
    [ ]++ (?!{_LEVEL}[ :])
    (?: (?P<host> [\w.:-]++ ) (?<!:) [ ]++ )?  # absent in messages sent to the local socket
    (?: {_FACILITY} )?
    (?: (?=(?P<cef>CEF:)) | (?P<program> [^\s\[\]:="{{]++ ) (?: \[ (?P<pid>\d++) \] | \] )? : (?:[ ]|\Z) )?
    (?: \[ID [ ] \d++ [ ] \w++\.\w++ \] [ ] )?  # added by Solaris
    """,
    re.ASCII | re.VERBOSE,
)
_REPETITION = re.compile(r" ?message repeated (\d{1,9}) times: \[ ?(.*)\]", re.ASCII | re.DOTALL)  # written by rsyslog
#: By default, rsyslog silently cuts a message at 8,096 bytes, and then rewrites its header.
_TRUNCATED_LINE_BYTES = range(8050, 8250)
_TRUNCATED_REPETITION_BYTES = 799  # rsyslog quotes at most 800, including a leading space
_LOOSE_CLOCK = r"\d\d?:\d\d:\d\d(?>[.,]\d{1,9}|:\d{3}\b|)"
_MONTH_AND_DAY = rf"(?:[A-Z][a-z]{{2}}[ ])? {MONTH}[ ]{{1,2}}\d\d?"
_TIMESTAMP = re.compile(
    rf"""
    \[? (?P<time>
        (?: \d{{4}}[-/]\d\d[-/]\d\d[T ] | \d\d[-/]{MONTH}[-/]\d{{4}}[ :] | {_MONTH_AND_DAY},?[ ]\d{{4}},?[ ] )
        {_LOOSE_CLOCK} {_SUFFIX}
      | {_MONTH_AND_DAY}[ ]{_LOOSE_CLOCK} {_SUFFIX_WITH_YEAR}
    )
    (?> {_NO_SUFFIX} | (?! [ ] (?:[AP]M|{_ABBREVIATION}) [./-] ) )  # "PM-INFO" may be one word or two
    (?: [\]:,|\s] \s*+ | \Z )
    """,
    re.ASCII | re.VERBOSE,
)


def parse_header(line: str) -> Parsed | None:
    """Split a line into its header fields and body, or return None if it has no known header."""
    if match := _CRI.match(line):
        timestamp, stream, tag = match.groups()
        parsed = Parsed("cri", standard={"stream": (stream,)}, timestamp=timestamp)
        if tag != "F":  # the runtime splits long lines, and tags all but the last part with P
            return parsed.mark_cut()
        parsed.body = line[match.end() :]
        return parsed
    if match := _RFC_5424.match(line):
        parsed = _syslog(match)
        parameters, is_complete = unique_fields(_structured_data(match["data"]))
        parsed.is_complete &= is_complete
        parsed.standard |= fields_from({"log.syslog.msgid": match["msgid"]}, absent="-")
        parsed.standard |= parameters
        return parsed
    match = _RFC_3164.match(line)
    # Many applications start their lines with an ISO timestamp, so that alone does not indicate syslog.
    if match and (match["priority"] or not match["iso"] or (match["host"] and (match["program"] or match["cef"]))):
        return _syslog(match)
    # A user can choose a tag so long that rsyslog cuts the line before the tag ends.
    may_be_cut = match is not None and len(line.encode()) in _TRUNCATED_LINE_BYTES
    if match := _TIMESTAMP.match(line):
        return Parsed(TEXT, timestamp=match["time"], body=line[match.end() :], is_complete=not may_be_cut)
    return _repetition(line)  # in an envelope, which contains the other fields of the syslog header


def _repetition(text: str) -> Parsed | None:
    match = _REPETITION.fullmatch(text)
    if match is None:
        return None
    count, body = match.groups()
    is_complete = len(body.encode()) < _TRUNCATED_REPETITION_BYTES
    return Parsed("syslog", standard={REPEATED: (count,)}, body=body, is_complete=is_complete)


def _syslog(header: re.Match[str]) -> Parsed:
    values = {"host.hostname": header["host"], PROGRAM: header["program"], "process.pid": header["pid"]}
    if header["priority"]:
        facility, severity = divmod(int(header["priority"]), 8)
        values["log.syslog.facility.code"] = str(facility)
        values["log.syslog.severity.code"] = str(severity)
    body = header.string[header.end() :]
    parsed = _repetition(body) or Parsed("syslog", body=body)
    parsed.standard |= fields_from(values, absent="-")
    parsed.timestamp = header["time"]
    return parsed.mark_cut() if len(header.string.encode()) in _TRUNCATED_LINE_BYTES else parsed


def _structured_data(text: str) -> Iterator[tuple[str, str]]:
    element = ""
    for token in _SD_TOKEN.finditer(text):
        if token[1]:
            element = token[1]
        else:
            yield f"log.syslog.structured_data.{element}.{token[2]}", _SD_ESCAPE.sub(r"\1", token[3])
