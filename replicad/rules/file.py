"""Read a rules file (docs/reference/rules.md)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from replicad.client.alert_log import STREAM
from replicad.client.alerts import SEVERITIES
from replicad.config.file import FILE_BYTES, parse_yaml, text_of
from replicad.config.sections import Draft, Fault, InvalidError, SectionReader, keys_of
from replicad.config.values import BadValue, Choice, Count, FieldNames, Key, Period, Text, duration_text, shown
from replicad.errors import BadRequest, ConfigError
from replicad.log.streams import Streams
from replicad.query.parser import parse_query
from replicad.text.units import DAY_S

NAME_CHARS = 56  # so that the ID of an alert has room for it
MAX_BY_FIELDS = 3  # as in a count
MAX_SHOWN_FIELDS = 10
MAX_TIME_RANGES = 16  # that the runner adds to a query
UNDECIDED = "undecided"  # the name under which records are reported that no rule can evaluate

_NAME = re.compile(rf"[a-z0-9][a-z0-9._-]{{0,{NAME_CHARS - 1}}}")
_VARIABLE = re.compile(r"[A-Za-z_]\w{0,63}", re.ASCII)
_SHORT_QUERY_CHARS = 400
_LONGEST_ADDITION = " OR ".join(
    ["@event_time:[2027-01-01T00:00:00.000Z TO 2027-01-01T00:00:00.000Z]"] * (MAX_TIME_RANGES + 8)
)
#: The keys that each kind of rule accepts, besides those that all do. A kind is named after the key that selects it.
_KINDS = {
    "above": ("within", "sum", "by", "quiet", "show"),
    "new": ("by", "show"),
    "silent": ("by",),
    "review": (),
    "": ("by", "quiet", "show"),
}
_COMMON_KEYS = ("description", "stream", "query", "severity", "notify")
_REQUIRED = {"above": "within", "new": "by", "review": "query", "": "query"}


class _Query(Text):
    def read(self, value: object) -> str:
        query = super().read(value).strip()
        try:
            parse_query(query)
        except BadRequest as exc:
            raise BadValue(exc.message, "try the query with `replicad-cli list`") from exc
        try:
            if len(query) > _SHORT_QUERY_CHARS:  # parsing the addition takes 10 ms
                parse_query(f"(({_LONGEST_ADDITION}) ({query}))")
        except BadRequest as exc:
            raise BadValue("the query leaves no room for the runner's conditions", "split the rule") from exc
        return query


class _Streams(Key):
    def read(self, value: object) -> tuple[str, ...]:
        names = [Text("").read(name) for name in (value if isinstance(value, list) and value else [value])]
        try:
            streams = Streams.of(names)
        except ValueError as exc:
            wrong, _, remedy = str(exc).rpartition("; ")
            raise BadValue(wrong, remedy) from exc
        if streams.includes(STREAM):
            raise BadValue("rules do not evaluate the runner's own records", "choose another stream")
        return streams.patterns


@dataclass(frozen=True, kw_only=True)
class _Fields(FieldNames):
    at_most: int

    def read(self, value: object) -> tuple[str, ...]:
        names = tuple(dict.fromkeys(super().read([value] if isinstance(value, str) else value)))
        if not 1 <= len(names) <= self.at_most:
            raise BadValue(f"lists {len(names)} fields", f"list 1 to {self.at_most}, or remove the key")
        if spaced := next((name for name in names if "," in name), None):
            raise BadValue(f"{shown(spaced)} is one name", "put the fields in brackets: [user.name, source.ip]")
        return names


class _Variables(Key):
    def read(self, value: object) -> tuple[str, ...]:
        names = value if isinstance(value, list) else [value]
        if not all(isinstance(name, str) and _VARIABLE.fullmatch(name) for name in names):
            # The value is not quoted, because it may be a URL with a secret.
            remedy = "put each URL in an environment variable, and list those, as in [SLACK_URL]"
            raise BadValue("must list names of environment variables", remedy)
        return tuple(dict.fromkeys(names))


class _Window(Period):
    def show(self, value: Any) -> str:
        return duration_text(value) if value < DAY_S else super().show(value)


class _Mapping(Key):
    def read(self, value: object) -> Mapping[str, object]:
        if not isinstance(value, Mapping) or not value:
            raise BadValue(f"must map names to rules, not be {shown(value)}", "see `replicad-cli rules starter`")
        return value


_window = partial(_Window, at_least=1, at_most=3650 * DAY_S)


@dataclass(frozen=True)
class Rule:
    """A valid rule. At most one of ``above``, ``new_s``, ``silent_s`` and ``review`` is set."""

    name: str = ""
    description: Annotated[str, Text("What the alert means.")] = ""
    stream: Annotated[tuple[str, ...], _Streams("The streams to evaluate.")] = ()
    query: Annotated[str, _Query("The records to evaluate.")] = ""
    severity: Annotated[str, Choice("How urgent an alert is.", words=SEVERITIES)] = "warning"
    notify: Annotated[tuple[str, ...], _Variables("Where to send alerts.")] = ()
    by: Annotated[tuple[str, ...], _Fields("The fields that form a group.", at_most=MAX_BY_FIELDS)] = ()
    show: Annotated[tuple[str, ...], _Fields("Further fields to send.", at_most=MAX_SHOWN_FIELDS)] = ()
    quiet_s: Annotated[float, _window("How long a group raises no further alert.")] = 0
    above: Annotated[int | None, Count("The threshold.", at_least=0, at_most=10**15)] = None
    within_s: Annotated[float, _window("The window for the threshold.")] = 0
    sum: Annotated[str, Text("The field to add up instead of counting records.")] = ""
    new_s: Annotated[float, _window("How long a group must not have been seen.")] = 0
    silent_s: Annotated[float, _window("How long there may be no match.")] = 0
    review: Annotated[str, Choice("Count the matches instead of alerting.", words=("daily",))] = ""

    @property
    def look_back_s(self) -> float:
        return max(self.within_s, self.new_s, self.silent_s)


@dataclass(frozen=True)
class _Top:
    rules: Annotated[Mapping[str, object], _Mapping("the rules by name, as in `replicad-cli rules starter`")]
    notify: Annotated[tuple[str, ...], _Variables("Where to send alerts.")] = ()


@dataclass(frozen=True)
class RulesFile:
    """A file's content.

    Attributes:
        notify: The default destinations.
        definitions: The valid rules as they were written.
        invalid: What is wrong with each of the others.
    """

    rules: tuple[Rule, ...]
    notify: tuple[str, ...]
    definitions: Mapping[str, object]
    invalid: Mapping[str, str]

    @property
    def destinations(self) -> list[str]:
        return sorted(set(self.notify).union(*(rule.notify for rule in self.rules)))


def load_rules(path: Path, *, tolerates_invalid: bool = False) -> RulesFile:
    """Read a file. Raises OSError, or ConfigError unless only tolerated rules are at fault."""
    with path.open("rb") as file:
        content = file.read(FILE_BYTES + 1)
    if len(content) > FILE_BYTES:
        raise ConfigError([f"{path}: file exceeds the maximum size of {FILE_BYTES} bytes; check the path"])
    return parse_yaml(path, text_of(path, content), partial(_parse, tolerates_invalid=tolerates_invalid))


def _parse(document: object, *, tolerates_invalid: bool) -> RulesFile:
    reader = SectionReader(_Top, forbidden={})
    top = reader.section(_Top, document, ())
    notify = top.get("notify", ())
    rules = []
    invalid = {}
    for name, definition in top.get("rules", {}).items():
        if not _NAME.fullmatch(name) or name == UNDECIDED:
            remedy = f"use 1 to {NAME_CHARS} characters from a-z 0-9 . _ -, other than {UNDECIDED!r}"
            reader.faults.append(Fault(("rules", name), "invalid name", remedy))
            continue
        draft, faults = _read_rule(name, definition)
        if not faults:
            rules.append(Rule(name, **draft | {"notify": draft["notify"] if "notify" in definition else notify}))
        elif tolerates_invalid:
            invalid[name] = faults[0].line()
        else:
            reader.faults += faults
    if reader.faults:
        raise InvalidError(reader.faults)
    return RulesFile(tuple(rules), notify, {rule.name: top["rules"][rule.name] for rule in rules}, invalid)


def fault_in(name: str, definition: object) -> str:
    """Return what is wrong with a rule, or ""."""
    _, faults = _read_rule(name, definition)
    return faults[0].line() if faults else ""


def _read_rule(name: str, definition: object) -> tuple[Draft, list[Fault]]:
    path = ("rules", name)
    reader = SectionReader(Rule, forbidden={})
    draft = reader.section(Rule, definition, path)
    if reader.faults:
        return draft, reader.faults
    given = definition if isinstance(definition, Mapping) else {}
    kind = next((key for key in _KINDS if key in given), "")
    faults = []
    for key in keys_of(Rule):
        if key.name in given and key.name not in (kind, *_KINDS[kind], *_COMMON_KEYS):
            wrong = f"cannot be combined with `{kind}`" if kind else "requires `above`"
            faults.append(Fault((*path, key.name), wrong, "remove the key, or change the rule"))
    if kind in _REQUIRED and _REQUIRED[kind] not in given:
        faults.append(Fault((*path, _REQUIRED[kind]), "required key is missing", "add it"))
    if not kind and "by" in given and "quiet" not in given:
        faults.append(Fault((*path, "by"), "has no effect", "add `quiet`, `above` or `new`, or use `show` instead"))
    return draft | {"quiet_s": draft["quiet_s"] or draft["within_s"]}, faults
