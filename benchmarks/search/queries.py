"""The twelve queries, in each system's query language and as Python predicates that define the expected results.

The predicates share no code with replicad. They only need to be correct for the generated events.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from benchmarks.mixed_events import Event

LIMIT = 100  # records per listing
QUIET_STREAM = "tenant.quiet"
HOUR_MS = 3_600_000
#: Slashes and hyphens are replaced because PostgreSQL would parse "Terraform/1.9" as one file name.
SQL_WORDS = "to_tsvector('simple', translate(event::text, '/-', '  '))"

#: Record counts, keyed by event number (listings), event time and number (timelines), Unix time in ms (histograms) or
#: field value. The key is "" for an ungrouped count and for records that lack the field. Zero counts are omitted.
Answer = dict[str, int]

_TERRAFORM = re.compile(r"\bterraform\b")
_NETWORK = r"[^0-9.]10\.8\.[0-9]+\.[0-9]+"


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
        if not self.by:
            return ""
        *parents, name = self.by.split(".")
        for parent in parents:
            event = event.get(parent, {})
        return str(event.get(name, ""))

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
    ec2 = "ec2.amazonaws.com"
    return {
        "rare-id": Query(
            f'"{rare_id}"',
            lambda _, text: rare_id in text,
            {"match_phrase": {"words": rare_id}},
            _sql_phrase(rare_id.replace("-", " ")),
            kind="list",
        ),
        "field-value": Query(
            "eventName:GetSecretValue",
            lambda event, _: event.get("eventName") == "GetSecretValue",
            {"term": {"eventName": "GetSecretValue"}},
            """event @> '{"eventName": "GetSecretValue"}'""",
            kind="list",
        ),
        "not": Query(
            f"eventSource:{ec2} AND NOT errorCode:*",
            lambda event, _: event.get("eventSource") == ec2 and "errorCode" not in event,
            {"bool": {"filter": {"term": {"eventSource": ec2}}, "must_not": {"exists": {"field": "errorCode"}}}},
            f"""event @> '{{"eventSource": "{ec2}"}}' AND NOT event ? 'errorCode'""",
        ),
        "field-cidr": Query(
            "sourceIPAddress:10.0.0.0/8",
            lambda event, _: event.get("sourceIPAddress", "").startswith("10."),
            {"term": {"sourceIPAddress": "10.0.0.0/8"}},
            "(event ->> 'sourceIPAddress')::inet << '10.0.0.0/8'",
        ),
        "top-ten": Query(
            "readOnly:false",
            lambda event, _: event.get("readOnly") is False,
            {"term": {"readOnly": "false"}},
            """event @> '{"readOnly": false}'""",
            by="eventName",
            top=10,
        ),
        "histogram": Query(
            f"eventSource:{ec2}",
            lambda event, _: event.get("eventSource") == ec2,
            {"term": {"eventSource": ec2}},
            f"""event @> '{{"eventSource": "{ec2}"}}'""",
            kind="histogram",
        ),
        "rare-field": Query("*", lambda *_: True, {"match_all": {}}, "true", by="requestParameters.policyArn"),
        "long-field": Query(
            "userAgent:*Terraform*",
            lambda event, _: "Terraform" in event.get("userAgent", ""),
            {"wildcard": {"userAgent": "*Terraform*"}},
            "event ->> 'userAgent' LIKE '%Terraform%'",
        ),
        "phrase": Query(
            '"Failed password"',
            lambda _, text: "failed password" in text,
            {"match_phrase": {"words": "Failed password"}},
            _sql_phrase("Failed password"),
        ),
        "common-word": Query(
            "terraform",
            lambda _, text: "terraform" in text and _TERRAFORM.search(text),
            {"match": {"words": "terraform"}},
            _sql_phrase("terraform"),
        ),
        "substring": Query(
            "*ecretval*",
            lambda _, text: "ecretval" in text,
            {"wildcard": {"words": "*ecretval*"}},
            "event::text ILIKE '%ecretval%'",
        ),
        "text-cidr": Query(
            "10.8.0.0/16",
            lambda _, text: "10.8." in text and re.search(_NETWORK, text),
            {"prefix": {"words": "10.8."}},
            f"event::text ~ '{_NETWORK}'",
        ),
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


def _sql_phrase(words: str) -> str:
    return f"{SQL_WORDS} @@ phraseto_tsquery('simple', '{words}')"
