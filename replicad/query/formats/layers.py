"""Parse a payload layer by layer, and combine the layers into one set of fields.

A shipper's JSON envelope may contain a syslog line, which in turn contains logfmt. Each layer is less trustworthy than
the one around it, so the outer layer wins whenever two of them provide the same field or a timestamp.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from replicad.query.formats import accounts, auditd, headers, pam, sshd, sudo
from replicad.query.formats.access import parse_access
from replicad.query.formats.accounts import ACCOUNT, parse_account
from replicad.query.formats.auditd import parse_auditd, parse_forwarded_audit, parse_journal_audit
from replicad.query.formats.aws import parse_aws
from replicad.query.formats.cef import CEF, parse_cef
from replicad.query.formats.headers import PROGRAM, REPEATED, parse_header
from replicad.query.formats.json_objects import JSON, has_other_json, parse_json
from replicad.query.formats.logfmt import parse_logfmt
from replicad.query.formats.pam import SU, parse_pam, parse_su
from replicad.query.formats.parsed import MAX_PARSED_BYTES, TEXT, Fields, Parsed, Values
from replicad.query.formats.senders import ACCOUNT_PROGRAMS, AUDIT_PROGRAMS, JOURNAL_AUDIT, Sender, program_name
from replicad.query.formats.signatures import (
    AUTHENTICATION_PROGRAMS,
    has_joined_lines,
    has_unparsed_message,
    programs_in,
)
from replicad.query.formats.sshd import SSHD, parse_sshd
from replicad.query.formats.sudo import SUDO, parse_sudo
from replicad.query.formats.web_errors import parse_web_error

MESSAGE = "message"
#: Where shippers put the original line. Azure Monitor uses the last one, as for Kubernetes audit events.
MESSAGE_FIELDS = (MESSAGE, "MESSAGE", "log", "body", "properties.log")
MESSAGE_PREFIXES = tuple(f"{name}." for name in MESSAGE_FIELDS)
#: rsyslog and Docker use the other two. So do applications, so they are parsed only if the program is known.
LINE_FIELDS = (*MESSAGE_FIELDS, "msg", "line")
COMPUTED_FIELDS = tuple(
    name for parser in (accounts, auditd, headers, pam, sshd, sudo) for name in parser.COMPUTED_FIELDS
)
MAX_PAIRS = 1 << 15  # in a line of text, where each one takes several times as long as a field in JSON
MAX_LAYERS = 8  # each one may copy the entire payload

_SAMPLE_BYTES = 4096  # enough to recognize the format of an oversized payload
_SAMPLE_MESSAGES = 16
_UNKNOWN_SENDER = Sender()
#: How Docker, journald, Fluent Bit and Filebeat flag a line that they have split or truncated.
_PARTIAL_FLAGS = {
    "CONTAINER_PARTIAL_MESSAGE": "true",
    "partial_message": "true",
    "_LINE_BREAK": "line-max",
    "logtag": "P",
    "_p": "P",
    "log.flags": "truncated",
}
#: The names that identify authentication and audit events: ECS fields, sudo's keys and auditd's record type.
_PRIVILEGED_NAME = re.compile(r".*\..*|[A-Z]+|type")


class Layer(NamedTuple):
    parsed: Parsed
    prefix: str = ""  # for its keys, such as "message."


def parse_layers(payload: bytes, *, program: str = "", as_json: Parsed | None = None) -> list[Layer]:
    """Return the payload's layers, outermost first. There is always at least one.

    Args:
        payload: The record's content.
        program: The program that wrote it, if the record's headers state one.
        as_json: The result of :func:`parse_json`, if the caller already has it.
    """
    sender = _UNKNOWN_SENDER
    if program and payload:
        program = program_name(program)
        # Clients can inject entire lines into nginx's error log, so a tag in one of its lines proves nothing.
        sender = Sender(program, is_default=program != "nginx")
    if outermost := as_json or parse_json(payload):
        inner = _inside_envelope(outermost, sender, prefix="")
        layers = [Layer(outermost), *islice(inner, MAX_LAYERS)]
    elif len(payload) > MAX_PARSED_BYTES:
        sample = parse_layers(payload[:_SAMPLE_BYTES], program=program)
        is_plain = all(layer.parsed.format == TEXT for layer in sample) and not has_other_json(payload)
        first = sample[0].parsed
        layers = [Layer(Parsed(first.format, timestamp=first.timestamp, is_complete=is_plain, is_cut=not is_plain))]
    else:
        line = payload.decode(errors="surrogateescape")
        layers = list(islice(_layers_of(line, sender, prefix=""), MAX_LAYERS + 1))
    if len(layers) > MAX_LAYERS or has_unparsed_message(payload, {layer.parsed.format for layer in layers}):
        if layers[-1].parsed.format == JSON:  # the object itself was read in full; see possible_programs()
            layers.append(Layer(Parsed(TEXT)))
        layers[-1].parsed.is_complete = False
    return layers


def possible_programs(payload: bytes, layers: list[Layer], *, program: str) -> Values:
    """Return the programs whose authentication messages an unparsed payload may contain.

    A user can pad a message until it is cut, split or too large, which can remove every trace of its program. So a
    program is ruled out only if the doubt is limited to a line of text that was read in full.

    Args:
        payload: The record's content.
        layers: The result of :func:`parse_layers`.
        program: As for :func:`parse_layers`.
    """
    *wrappings, line = (layer.parsed for layer in layers)
    if len(payload) > MAX_PARSED_BYTES or len(layers) > MAX_LAYERS or b"\0" in payload:  # the last is UTF-16
        return AUTHENTICATION_PROGRAMS
    if not all(parsed.is_complete for parsed in wrappings) or (line.format == JSON and not line.is_complete):
        return AUTHENTICATION_PROGRAMS
    # An envelope can encode its message with escapes or as a byte array.
    messages = [text for parsed in wrappings for name in LINE_FIELDS for text in parsed.keys.get(name, ())]
    return tuple(programs_in(b" ".join([payload, *(text.encode(errors="replace") for text in [program, *messages])])))


def _layers_of(text: str, sender: Sender, *, prefix: str) -> Iterator[Layer]:
    content = text.encode(errors="surrogateescape")
    line = content.decode(errors="replace").lstrip(" \ufeff").rstrip(" \r\n")
    if parsed := parse_json(content):
        parsed.is_complete &= sender.program != SUDO  # with log_format=json, which lacks the usual fields
        yield Layer(parsed, prefix)
        yield from _inside_envelope(parsed, sender, prefix=prefix)
    elif header := parse_header(line):
        yield Layer(header, prefix)
        [program] = header.standard.get(PROGRAM, ("",))
        inner_sender = sender.of_line(program)
        if REPEATED in header.standard:
            inner_sender = inner_sender._replace(repetitions=header.standard[REPEATED][0])
        yield from _layers_of(header.body, inner_sender, prefix=prefix)
    elif line.count("=") > MAX_PAIRS:
        yield Layer(Parsed(TEXT).mark_cut(), prefix)
    else:
        if parsed := _message(line, sender):
            parsed.is_complete &= not has_joined_lines(line, parsed.format)
        else:
            parsed = Parsed(TEXT, is_complete=not has_other_json(content))
        if (sender.program or sender.claimed_program) in ACCOUNT_PROGRAMS:  # an unknown message may be a change
            parsed.is_complete &= parsed.format == ACCOUNT or "user.name" in parsed.standard
        yield Layer(parsed, prefix)


def _inside_envelope(envelope: Parsed, outer_sender: Sender, *, prefix: str) -> Iterator[Layer]:
    for name in LINE_FIELDS:
        messages = envelope.keys.get(name)
        if messages is None:
            continue
        sender = outer_sender.of_envelope(envelope.keys)
        if name not in MESSAGE_FIELDS and not sender.program:
            continue
        for flag in _PARTIAL_FLAGS.keys() & envelope.keys.keys():
            if _PARTIAL_FLAGS[flag] in envelope.keys[flag]:
                envelope.mark_cut()
        inner_prefix = f"{prefix}{name}."
        if len(messages) > 1:  # combining them would attribute the fields of one line to another
            outermost = (next(_layers_of(text, sender, prefix="")) for text in messages[:_SAMPLE_MESSAGES])
            envelope.is_complete &= not sender.program and all(layer.parsed.format == TEXT for layer in outermost)
        elif sender.is_journal and sender.program == JOURNAL_AUDIT:
            yield Layer(parse_journal_audit(messages[0], envelope.keys), inner_prefix)
        else:
            yield from _layers_of(messages[0], sender, prefix=inner_prefix)


def _message(line: str, sender: Sender) -> Parsed | None:
    """Parse the innermost layer."""
    if sender.program != SUDO:  # sudo writes the same escape for a carriage return in a command
        line = line.removesuffix("#015")  # rsyslog's escape for the first half of a CRLF
    if sender.program and (parsed := _authentication(line, sender)):
        parsed.program = "" if sender.is_quoted else sender.program
        parsed.is_complete &= not sender.is_quoted  # it may be relayed or forged, and alerts do not count it
        return parsed
    if sender.claimed_program and (claim := _authentication(line, Sender(sender.claimed_program))):
        return Parsed(TEXT, is_complete=claim.is_complete and not claim.standard)
    if parsed := parse_auditd(line):
        is_trusted = not sender.is_journal or sender.program in AUDIT_PROGRAMS
        return parsed if is_trusted else Parsed(TEXT)
    if sender.program == JOURNAL_AUDIT and (parsed := parse_forwarded_audit(line)):
        return parsed
    parsed = parse_cef(line) or parse_web_error(line) or parse_aws(line) or parse_access(line) or parse_logfmt(line)
    if parsed and parsed.format == CEF and sender.is_journal:  # CEF would otherwise let any user set any field
        for name in list(filter(_PRIVILEGED_NAME.fullmatch, parsed.standard)):
            parsed.keys[name] = parsed.standard.pop(name)
    return parsed


def _authentication(line: str, sender: Sender) -> Parsed | None:
    """Parse a PAM message, an account change, or any message of sshd, sudo or su, whose other structure is input."""
    if parsed := parse_pam(line, program=sender.program):
        return parsed
    if sender.program == SSHD:
        return parse_sshd(line, repetitions=sender.repetitions)
    if sender.program == SUDO:
        return parse_sudo(line)
    if sender.program == SU:
        return parse_su(line) or Parsed(TEXT)
    if sender.program in ACCOUNT_PROGRAMS:
        return parse_account(line, program=sender.program)
    return None


def extracted_fields(layers: list[Layer], *, taken: Fields) -> tuple[Fields, bool]:
    """Combine the fields of all layers other than an outermost JSON object.

    A field whose name is in ``taken`` or used by an outer layer is moved under the message prefix.

    Returns:
        The fields, and whether all of them could be included.
    """
    outermost = layers[0].parsed
    if outermost.format == JSON:
        layers = layers[1:]
    fields: Fields = {}
    is_complete = True
    for layer in layers:
        standard = layer.parsed.standard
        if not layer.parsed.keys and _are_free(standard, fields, taken):
            fields |= standard  # the usual case, in which the loop below would do the same
            continue
        for names, values in _candidate_names(layer):
            name = next((name for name in names if name not in taken and fields.get(name, values) == values), None)
            if name is None:
                is_complete = False
            else:
                fields[name] = values
        if layer.parsed.program:  # an envelope's own event.action would hide this message from alerts
            is_complete &= all(taken.get(name, values) == values for name, values in standard.items())
    has_text_body = outermost.body and outermost.format != TEXT and layers[1].parsed.format != JSON
    if has_text_body and MESSAGE not in taken:
        fields.setdefault(MESSAGE, (outermost.body,))
    return fields, is_complete


def _are_free(standard: Fields, extracted: Fields, taken: Fields) -> bool:
    """Return whether all of these standard fields can keep their names."""
    names = standard.keys()
    return not names or (names.isdisjoint(extracted) and names.isdisjoint(taken) and " _" not in f" {' '.join(names)}")


def _candidate_names(layer: Layer) -> Iterator[tuple[tuple[str, ...], Values]]:
    """Yield the possible names of each field, in order of preference, along with its values."""
    fallback = layer.prefix or f"{MESSAGE}."
    for name, values in layer.parsed.standard.items():
        if name.startswith("_"):  # it would look like a trusted journal field
            yield (fallback + name,), values
        else:
            yield (name, fallback + name), values
    for name, values in layer.parsed.keys.items():
        yield (layer.prefix + name, fallback + name), values
