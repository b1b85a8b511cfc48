"""The twelve queries, in each system's query language and as Python predicates that define the expected results.

The predicates share no code with replicad. They only need to be correct for the generated events.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from ipaddress import IPv4Network
from typing import Any, Literal

from benchmarks.mixed_events import Event

LIMIT = 100  # records per listing
FIRST_RUNS = 5  # the number of variants of each query that run only once
QUIET_STREAM = "tenant.quiet"
HOUR_MS = 3_600_000
#: Slashes and hyphens are replaced because PostgreSQL would parse "Terraform/1.9" as one file name.
SQL_WORDS = "to_tsvector('simple', translate(event::text, '/-', '  '))"

#: Record counts, keyed by event number (listings), event time and number (timelines), Unix time in ms (histograms) or
#: field value. The key is "" for an ungrouped count and for records that lack the field. Zero counts are omitted.
Answer = dict[str, int]


@dataclass(frozen=True, slots=True)
class Query:
    text: str  # in replicad's query language
    matches: Callable[[Event, str], object]  # receives the event and its JSON text in lower case
    opensearch: dict[str, Any] = field(default_factory=dict)
    sql: str = ""
    kind: Literal["list", "newest", "timeline", "count", "histogram"] = "count"
    stream: str | None = None
    by: str | None = None
    top: int | None = None

    def arguments(self) -> list[str]:
        """Return the equivalent arguments of replicad-cli."""
        if self.kind == "list":
            return ["list", self.text, f"--limit={LIMIT}"]
        options = ["--every=1h", "--clock=event"] if self.kind == "histogram" else []
        options += [f"--{name}={value}" for name, value in (("by", self.by), ("top", self.top)) if value]
        return ["count", self.text, *options]

    def key_of(self, number: int, event: Event) -> str:
        """Return the key under which a matching event is counted in the answer."""
        if self.kind in ("list", "newest"):
            return str(number)
        if self.kind == "timeline":
            return f"{event['eventTime']} {number:010}"
        if self.kind == "histogram":
            time_ms = int(datetime.fromisoformat(event["eventTime"]).timestamp()) * 1000
            return str(time_ms - time_ms % HOUR_MS)
        return str(_value_at(event, self.by)) if self.by else ""

    def answer_from(self, counts: Counter[str]) -> Answer:
        """Apply the query's limit to the counts for all matching events, which must have been added in log order."""
        if self.kind == "list":
            return dict(list(counts.items())[:LIMIT])
        if self.kind == "newest":
            return dict(list(counts.items())[-LIMIT:])
        if self.kind == "timeline":
            return dict(sorted(counts.items())[-LIMIT:])
        return dict(sorted(counts.items(), key=lambda row: (-row[1], row[0]))[: self.top])


def queries(rare_id: str) -> dict[str, Query]:
    """Return the queries by name. ``rare_id`` is a UUID that occurs in exactly one event."""
    return {
        "rare-id": replace(_phrase(rare_id), kind="list"),
        "field-value": replace(_equal("eventName", "GetSecretValue"), kind="list"),
        "not": _without_error("ec2"),
        "field-cidr": _from_network("10.0.0.0/8"),
        "top-ten": replace(_equal("readOnly", False), by="eventName", top=10),
        "histogram": replace(_equal("eventSource", "ec2.amazonaws.com"), kind="histogram"),
        "rare-field": _everything_by("requestParameters.policyArn"),
        "long-field": _in_user_agent("Terraform"),
        "phrase": _phrase("Failed password"),
        "common-word": _word("terraform"),
        "substring": _substring("ecretval"),
        "text-cidr": _mentions_network("10.8."),
    }


def first_queries(rare_ids: Sequence[str]) -> dict[str, list[Query]]:
    """Return FIRST_RUNS variants of each query. No value occurs twice, so that nothing can be remembered."""
    services = ("kms", "ssm", "iam", "s3", "sts")
    rare_calls = ("DescribeTrailId", "CreateFunctionId", "DeleteTableId", "DescribeQueueId", "ListImageId")
    common_calls = ("DescribeBucketId", "GetRoleId", "ListProfileId", "GetInstanceId", "DescribeVolumeId")
    networks = ("10.0.0.0/13", "10.8.0.0/13", "10.0.0.0/14", "10.4.0.0/14", "10.12.0.0/14")
    fields = ("errorCode", "objectRef.namespace", "objectRef.resource", "Event.System.Computer", "SYSLOG_IDENTIFIER")
    phrases = ("Accepted password", "Connection closed", "session opened", "systemctl restart", "Example Corporation")
    by_host = [_equal("tlsDetails.clientProvidedHostHeader", f"{name}.eu-west-1.amazonaws.com") for name in services]
    return {
        "rare-id": [replace(_phrase(rare_id), kind="list") for rare_id in rare_ids],
        "field-value": [replace(_equal("eventName", name), kind="list") for name in rare_calls],
        "not": list(map(_without_error, services)),
        "field-cidr": list(map(_from_network, networks)),
        "top-ten": [replace(query, by="eventName", top=10) for query in by_host],
        "histogram": [replace(_equal("eventName", name), kind="histogram") for name in common_calls],
        "rare-field": list(map(_everything_by, fields)),
        "long-field": list(map(_in_user_agent, ("bucket", "role", "profile", "instance", "volume"))),
        "phrase": list(map(_phrase, phrases)),
        "common-word": list(map(_word, ("shopctl", "sshd", "throttling", "sysmon", "kubernetes"))),
        "substring": list(map(_substring, ("hrottlin", "ccessdeni", "ystemct", "erviceaccou", "orporatio"))),
        "text-cidr": list(map(_mentions_network, ("10.1.", "10.2.", "10.4.", "10.5.", "10.7."))),
    }


def history_queries(rare_id: str) -> dict[str, Query]:
    """Return further queries, which only replicad runs. They show how typical investigations scale with the log."""
    return {
        "quiet-stream": Query("*", lambda *_: True, kind="newest", stream=QUIET_STREAM),
        "rare-value": Query(f"eventID:{rare_id}", lambda event, _: event.get("eventID") == rare_id, kind="newest"),
        "by-user": Query("*", lambda *_: True, by="userIdentity.userName"),
        "timeline": Query(
            "userIdentity.userName:chen",
            lambda event, _: event.get("userIdentity", {}).get("userName") == "chen",
            kind="timeline",
        ),
    }


def _value_at(event: Event, path: str) -> object:
    *parents, name = path.split(".")
    for parent in parents:
        event = event.get(parent, {})
    return event.get(name, "")


def _equal(path: str, value: str | bool) -> Query:
    text = value if isinstance(value, str) else json.dumps(value)
    contained: object = value
    for name in reversed(path.split(".")):
        contained = {name: contained}
    return Query(
        f"{path}:{text}",
        lambda event, _: _value_at(event, path) == value,
        {"term": {path.replace(".", "/"): text}},
        f"event @> '{json.dumps(contained)}'",
    )


def _without_error(service: str) -> Query:
    source = _equal("eventSource", f"{service}.amazonaws.com")
    return Query(
        f"{source.text} AND NOT errorCode:*",
        lambda event, text: source.matches(event, text) and "errorCode" not in event,
        {"bool": {"filter": source.opensearch, "must_not": {"exists": {"field": "errorCode"}}}},
        f"{source.sql} AND NOT event ? 'errorCode'",
    )


def _from_network(cidr: str) -> Query:
    starts = tuple(str(subnet).removesuffix("0.0/16") for subnet in IPv4Network(cidr).subnets(new_prefix=16))
    return Query(
        f"sourceIPAddress:{cidr}",
        lambda event, _: event.get("sourceIPAddress", "").startswith(starts),
        {"term": {"sourceIPAddress": cidr}},
        f"(event ->> 'sourceIPAddress')::inet << '{cidr}'",
    )


def _everything_by(path: str) -> Query:
    return Query("*", lambda *_: True, {"match_all": {}}, "true", by=path)


def _in_user_agent(fragment: str) -> Query:
    return Query(
        f"userAgent:*{fragment}*",
        lambda event, _: fragment in event.get("userAgent", ""),
        {"wildcard": {"userAgent": f"*{fragment}*"}},
        f"event ->> 'userAgent' LIKE '%{fragment}%'",
    )


def _phrase(words: str) -> Query:
    lowered = words.lower()
    sql = f"{SQL_WORDS} @@ phraseto_tsquery('simple', '{words.replace('-', ' ')}')"
    return Query(f'"{words}"', lambda _, text: lowered in text, {"match_phrase": {"words": words}}, sql)


def _word(word: str) -> Query:
    whole = re.compile(rf"\b{word}\b")
    return Query(
        word, lambda _, text: word in text and whole.search(text), {"match": {"words": word}}, _phrase(word).sql
    )


def _substring(fragment: str) -> Query:
    return Query(
        f"*{fragment}*",
        lambda _, text: fragment in text,
        {"wildcard": {"words": f"*{fragment}*"}},
        f"event::text ILIKE '%{fragment}%'",
    )


def _mentions_network(start: str) -> Query:
    """``start`` consists of two octets and their dots."""
    address = re.compile(rf"[^0-9.]{re.escape(start)}[0-9]+\.[0-9]+")
    return Query(
        f"{start}0.0/16",
        lambda _, text: start in text and address.search(text),
        {"prefix": {"words": start}},
        f"event::text ~ '{address.pattern}'",
    )
