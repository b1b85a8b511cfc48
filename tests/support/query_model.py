"""A reference model for search: random records and queries with known results, independent of replicad's code.

The model does no parsing. Each payload is generated along with its fields, and each query along with a predicate that
evaluates it. Values come from a small fixed set, so the matches for each condition can be listed by hand.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from itertools import product
from random import Random
from typing import NamedTuple

LONG = "anna " + "x" * 300
LITERALS = ["7", "403", "-1.5", "true"]  # valid in JSON without quotes
VALUES = [*LITERALS, "anna", "Anna", "annabel", "", "shop", 'say "hi"\nroot', "/etc/shadow", "%2Fetc%2Fshadow"]
VALUES += ["Ошибка", "10.1.2.3", "110.1.2.3", "2001:DB8:0::1", "a*", LONG]

#: Expressions that can follow "field:", mapped to the values that they match.
VALUE_TESTS = {
    "ann*": {"anna", "Anna", "annabel", LONG},
    "=ann*": {"anna", "annabel", LONG},
    "/^an+a$/": {"anna"},
    "?nna": {"anna", "Anna"},
    "ОШИБКА": {"Ошибка"},
    "10.1.2.3": {"10.1.2.3"},
    "*nna": {"anna", "Anna"},
    "*etc/*ow": {"/etc/shadow"},
    "*root": {'say "hi"\nroot'},
    r"a\*": {"a*"},
    ">7": {"403"},
    "[-2 TO 7]": {"-1.5", "7"},
    "10.0.0.0/8": {"10.1.2.3"},
    "(2001:db8::/32)": {"2001:DB8:0::1"},  # without parentheses, "a:" would be parsed as part of the address
    "(anna OR 403 OR shop)": {"anna", "Anna", "403", "shop"},
}
#: The values that these expressions do not match on built-in fields, which are case-sensitive.
CASE_SENSITIVE = {"ann*": {"Anna"}, "(anna OR 403 OR shop)": {"Anna"}, "ОШИБКА": {"Ошибка"}}
#: Full-text queries, mapped to the values that they match.
TEXT_TESTS = {
    "ANNA": {"anna", "Anna", LONG},
    "ann*": {"anna", "Anna", "annabel", LONG},
    "/An+a/": {"Anna"},
    "*nnab*": {"annabel"},
    '"hi root"': {'say "hi"\nroot'},
    "/etc/shadow": {"/etc/shadow", "%2Fetc%2Fshadow"},
    "ошибка": {"Ошибка"},
    "10.1.2.3": {"10.1.2.3"},
    "2001:db8::/32": {"2001:DB8:0::1"},
}

AUTHORS = ["shop", "anna"]
#: ID prefixes, mapped to the stream patterns that match them. The first pattern is the stream name itself.
ID_STARTS = {
    "": [],
    "t.X:": [],
    "shop:": ["shop"],
    "t:": ["t"],
    "t.a:": ["t.a", "t.*"],
    "t.a.b:shop:": ["t.a.b", "t.a.*", "t.*"],
    "t.a.b.c:": ["t.a.b.c", "t.a.b.*", "t.a.*", "t.*"],
}
FORGED = ["@author", "@stream", "@header.a", "@unparsed"]  # payload and header keys that imitate built-in fields
KEYS = ["a", "a", "a", "b", "b", "a.b", "é", *FORGED]
FIELDS = ["a", "a", "b", "a.b", "a.a", "é", "log.a", "wide299", "missing", "@author", "@stream", "@header.a"]
FLAGS = ["@encrypted", "@unparsed", "@undated"]
TIMES_MS = range(1_700_000_000_000, 1_700_000_006_000, 1000)


class KnownRecord:
    """A random record, along with all of its searchable attributes."""

    def __init__(self, random: Random, *, offset: int, author: str, arrival_ms: int, id_start: str = "") -> None:
        self.id = f"{id_start}id-{offset}"
        self.patterns = ID_STARTS[id_start]
        self._random = random
        self.fields = defaultdict[str, set[str]](set)
        self.texts = set[str]()  # all values in the payload, at any depth
        self.headers = {key: random.choice(VALUES) for key in random.sample(KEYS, random.choice([0, 0, 1, 2]))}

        [kind] = random.choices(
            ["object", "wide", "part", "cut", "text", "encrypted", "envelope"], [30, 1, 2, 2, 3, 2, 4]
        )
        event_ms = random.choice([None, *TIMES_MS])
        self.payload = self._payload(kind, event_ms).encode()
        if kind in ("cut", "text", "encrypted"):
            self.fields.clear()
            event_ms = None
        if kind == "encrypted":
            self.texts.clear()
            self.headers["replicad:encrypted"] = "1"
        if kind == "part":
            self.headers["part"] = "1/2"
        if random.random() < 0.1:
            event_ms = random.choice(TIMES_MS)
            self.headers["event_time"] = time_text(event_ms)
        self.times_ms = {"arrival": arrival_ms, "event": event_ms or arrival_ms}

        for key, value in self.headers.items():
            self._add(key, value)
            self.fields[f"@header.{key}"] = {value}
        self.fields["@author"] = {author}
        self.fields["@id"] = {self.id}
        if self.patterns:
            self.fields["@stream"] = {self.patterns[0]}
        self.fields["@erased"] = {"false"}
        self.fields["@encrypted"] = {json.dumps(kind == "encrypted")}
        has_json_after_text = kind == "text" and b":" in self.payload
        self.fields["@unparsed"] = {json.dumps(kind in ("part", "cut") or has_json_after_text)}
        self.fields["@undated"] = {json.dumps(event_ms is None)}

    def values(self, field: str) -> set[str]:
        return self.fields.get(field, set())

    def _add(self, field: str, value: str) -> None:
        if not field.startswith("@"):
            self.fields[field].add(value)

    def _payload(self, kind: str, event_ms: int | None) -> str:
        if kind == "envelope":
            value = self._random.choice(VALUES)
            self._add("log.a", value)
            self.texts.add(value)
            quoted_value = json.dumps(value, ensure_ascii=False)
            line = self._random.choice([f"a={quoted_value} n=0", f'{{"a":{quoted_value}}}'])
            header = "" if event_ms is None else f"{time_text(event_ms)} stdout F "
            return f"{{{self._string('log')}:{json.dumps(header + line)}}}"
        members = self._members(prefix="", levels=2)
        if event_ms is not None:
            spelling = self._random.choice([event_ms // 1000, event_ms, str(event_ms * 1000), time_text(event_ms)])
            members.append(f'"time": {json.dumps(spelling)}')
        if kind == "wide":
            members += [f'"wide{number}": 0' for number in range(299)]
            members.append(f'"wide299": {self._value("wide299", levels=0)}')
        start = "said {" if kind == "text" else "{"
        end = "" if kind == "cut" else "}"
        return start + ", ".join(members) + end

    def _members(self, *, prefix: str, levels: int) -> list[str]:
        keys = self._random.choices(KEYS, k=self._random.randint(0, 4))  # a key can repeat
        return [f"{self._string(key)}:{self._value(prefix + key, levels=levels)}" for key in keys]

    def _value(self, field: str, *, levels: int) -> str:
        random = self._random
        shape = random.choice(["object", "array", "null", "one", "one", "one"]) if levels else "one"
        if shape == "object":
            return "{" + ",".join(self._members(prefix=f"{field}.", levels=levels - 1)) + "}"
        if shape == "array":
            return "[" + ",".join(self._value(field, levels=levels - 1) for _ in range(random.randint(0, 4))) + "]"
        if shape == "null":
            return "null"
        value = random.choice(VALUES)
        self._add(field, value)
        self.texts.add(value)
        return value if value in LITERALS and random.random() < 0.7 else self._string(value)

    def _string(self, text: str) -> str:
        """Encode ``text`` as a JSON string, using a randomly chosen escaping style."""
        chance = self._random.random()
        if chance < 0.05:
            return '"' + "".join(f"\\u{ord(character):04x}" for character in text) + '"'
        if chance < 0.3:
            return json.dumps(text).replace("/", r"\/")
        return json.dumps(text, ensure_ascii=False)


class KnownQuery(NamedTuple):
    text: str
    matches: Callable[[KnownRecord], bool]


def random_query(random: Random, *, levels: int) -> KnownQuery:
    """Return a random query whose operators are nested at most ``levels`` deep."""
    operator = random.choice(["", "NOT", "AND", "OR"]) if levels else ""
    if not operator:
        return _random_condition(random)
    left = random_query(random, levels=levels - 1)
    if operator == "NOT":
        return KnownQuery(f"(NOT {left.text})", lambda record: not left.matches(record))
    right = random_query(random, levels=levels - 1)
    combine = all if operator == "AND" else any
    text = f"({left.text} {operator} {right.text})"
    return KnownQuery(text, lambda record: combine([left.matches(record), right.matches(record)]))


def _has_field(record: KnownRecord, field: str) -> bool:
    if field in record.fields:
        return True
    if field.startswith("@"):  # built-in fields must match exactly
        return False
    return any(name.startswith(f"{field}.") for name in record.fields)


def _random_condition(random: Random) -> KnownQuery:
    field = random.choice(FIELDS)
    kind = random.choice(["value", "value", "test", "test", "text", "text", "exists", "time", "built-in"])
    if kind == "text":
        text = random.choice(list(TEXT_TESTS))
        return KnownQuery(f"({text})", lambda record: bool(record.texts & TEXT_TESTS[text]))
    if kind == "exists":
        return KnownQuery(f"{field}:*", lambda record: _has_field(record, field))
    if kind == "time":
        field, clock = random.choice([("@time", "arrival"), ("@event_time", "event")])
        until_ms = random.choice(TIMES_MS)
        return KnownQuery(f"{field}:<{time_text(until_ms)}", lambda record: record.times_ms[clock] < until_ms)
    if kind == "test":
        test = random.choice(list(VALUE_TESTS))
        accepted = VALUE_TESTS[test]
        if field.startswith("@"):
            accepted = accepted - CASE_SENSITIVE.get(test, set())
        return KnownQuery(f"{field}:{test}", lambda record: bool(record.values(field) & accepted))
    value = random.choice(VALUES)
    if kind == "built-in":
        field, value = random.choice([*product(FLAGS, ["true", "false"]), ("@id", "id-3"), ("@author", "anna")])
    return KnownQuery(f"{field}:={quoted(value)}", lambda record: value in record.values(field))


def counts_of(
    records: Iterable[KnownRecord], *, by: Sequence[str], every_ms: int, clock: str
) -> Counter[tuple[int | str | None, ...]]:
    """Return the expected counts, in the format of ``SearchedLog.count``."""
    counts = Counter[tuple[int | str | None, ...]]()
    for record in records:
        bucket_ms = record.times_ms[clock] // every_ms * every_ms if every_ms else 0
        for values in product(*[record.values(field) or [None] for field in by]):
            counts[bucket_ms, *values] += 1
    return counts


def quoted(text: str) -> str:
    """Quote and escape ``text`` for use in a query."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def time_text(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
