"""Hypothesis strategies for scenes: records to add to both logs, and searches to run afterward.

All streams and searches share a small set of words, fields and keys, so most searches would also match other tenants'
records.
"""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

from hypothesis import strategies as st

from replicad.v1 import log_pb2 as pb

OWN_STREAMS = ("billing", "tenant.a", "tenant.a.b")
#: ID prefixes of records that must stay hidden. Those on the second line belong to no stream; "billing%3A" results from
#: a source key that contains a colon.
OTHER_PREFIXES = (
    *("hr:", "tenant:", "tenantx.a:", "tenant-a:", "billing2:", "billing.x:", "x.tenant.a:", "hr:billing:"),
    *("", "Billing:", "billing", "billing%3A", "tenant.*:"),
)


class Scope(NamedTuple):
    """The streams that a stream-limited token can access."""

    patterns: tuple[str, ...]
    stream: str  # one stream that matches the patterns
    id_start: str  # regex for visible IDs, so that the test does not rely on the code under test

    def includes(self, record_id: str) -> bool:
        return re.match(self.id_start, record_id) is not None


SCOPES = (
    Scope(("billing",), "billing", r"billing:"),
    Scope(("billing", "tenant.*"), "tenant.a", r"(billing|tenant\.[a-z._]+):"),
    Scope(("tenant.*",), "tenant.a.b", r"tenant\.[a-z._]+:"),
)


class Run(NamedTuple):
    """Consecutive records that differ only in their IDs."""

    prefix: str
    payload: str
    headers: dict[str, str]
    author: str = "anna"
    records: int = 1
    has_key: bool = False  # use the ID format of source events with the key "order"

    @property
    def is_own(self) -> bool:
        return self.prefix in [f"{stream}:" for stream in OWN_STREAMS]

    def id_at(self, offset: int) -> str:
        return f"{self.prefix}order~{offset:024d}" if self.has_key else f"{self.prefix}record-{offset}"


class Search(NamedTuple):
    """A filter and the request options to use with it."""

    filter: dict[str, Any]  # fields of the Filter message
    by: tuple[str, ...] = ()
    limit: int = 1000
    newest_first: bool = False
    scan: bool = False
    is_linearizable: bool = False  # workers forward such requests to the master


class Scene(NamedTuple):
    scope: Scope
    runs: list[Run]
    searches: list[Search]
    is_blank: bool = False  # in the second log, hidden records have zeroed payloads and belong to no stream


_OWN_PAYLOADS = (
    json.dumps({"verb": "refund", "code": 403, "user": {"name": "mira"}, "time": "2020-03-01T10:00:00Z"}),
    json.dumps({"verb": "paid", "code": 200, "ip": "10.1.2.3", "time": "2020-07-01T10:00:00Z"}),
    "paid by mira",
    "",
)
# These payloads could influence search hints: they have extra fields, values of a different type or case, or no event
# time.
_OTHER_PAYLOADS = (
    json.dumps({"verb": "refund", "salary": 9000, "user": {"grade": "boss"}}),
    json.dumps({"verb": "Fired", "boss": {"name": "mira"}, "ip": "192.0.2.7", "time": "2020-05-01T10:00:00Z"}),
    json.dumps({"verb": [7, "10.1.2.3"], "log": json.dumps({"salary": 1})}),
    'Mar 14 09:30:00 h app: message repeated 2 times: [ {"verb": "refund", "code": "x", "user": [{"name": 1}, {}]}]',
    '{"verb": "secret refund',
    "secret " * 60,
    *_OWN_PAYLOADS,
)
_OWN_HEADERS: tuple[dict[str, str], ...] = ({}, {"kind": "sale"})
_OTHER_HEADERS = ({"kind": "secret", "level": "high"}, *_OWN_HEADERS)
_CONDITIONS = (
    *("refund", "secret", "sec*", "*ecre*", '"secret refund"', "10.0.0.0/8", "192.0.2.7", "*"),
    *("verb:refund", "verb:fired", "verb:>5", "verb:10.0.0.0/8", "code:>=400", "level:high", "@header.kind:*"),
    *("salary:*", "salery:9000", "user:mira", "boss:mira", "name:mira", "log.salary:1"),
    *("/secre.+/", "verb:/^F/", "(user.name:mira AND user.grade:*)", "@format:syslog"),
    *("@author:anna", "@author:boss", "@undated:true", "@unparsed:true", "@encrypted:true", "@system:true"),
    *("@stream:h*", "@stream:tenant*", "@stream:*", "@id:hr*", "@event_time:<2020-06-01"),
)
FORBIDDEN_QUERIES = ("@stream:hr", 'paid OR @id:"hr:order"')
_IDS = ("billing:order", "tenant.a:order", "hr:order", "order", "replicad:epoch:1")
_GROUPS = ("verb", "salary", "kind", "user", "@stream", "@author", "@undated")
YEAR_2021 = {"seconds": 1_609_459_200}


def _runs(prefixes: tuple[str, ...], payloads: tuple[str, ...], headers: Any, most: int) -> st.SearchStrategy[Run]:
    return st.builds(
        Run,
        prefix=st.sampled_from(prefixes),
        payload=st.sampled_from(payloads),
        headers=st.sampled_from(headers),
        author=st.sampled_from(["anna", "boss"]),
        records=st.sampled_from([1, 2, 3, most]),
        has_key=st.booleans(),
    )


_own_runs = _runs(tuple(f"{stream}:" for stream in OWN_STREAMS), _OWN_PAYLOADS, _OWN_HEADERS, most=10)
_other_runs = _runs(OTHER_PREFIXES, _OTHER_PAYLOADS, _OTHER_HEADERS, most=70)  # more than a block
_queries = st.recursive(
    st.sampled_from(_CONDITIONS),
    lambda parts: st.builds(str.format, st.sampled_from(["NOT ({})", "({}) OR ({})", "({}) ({})"]), parts, parts),
    max_leaves=3,
)
_more_fields: st.SearchStrategy[dict[str, Any]] = st.sampled_from(
    [
        {},
        {"include_system": True},
        {"clock": pb.CLOCK_EVENT, "until": YEAR_2021},
        {"text": ["secret"]},
        {"author": "boss"},
        *({"query": query} for query in FORBIDDEN_QUERIES),
        {"headers": {"kind": "secret"}},
        *({"streams": [stream]} for stream in ("billing", "tenant.a.*", "tenant", "billing.*")),
    ]
)
_searches = st.builds(
    Search,
    filter=st.one_of(
        st.builds(lambda query, more: {"query": query, **more}, _queries, _more_fields),
        st.fixed_dictionaries({"query": _queries}),
        st.fixed_dictionaries({"id": st.sampled_from(_IDS)}),
        _more_fields,
    ),
    by=st.lists(st.sampled_from(_GROUPS), max_size=2, unique=True).map(tuple),
    limit=st.sampled_from([1000, 7]),
    newest_first=st.booleans(),
    scan=st.booleans(),
    is_linearizable=st.booleans(),
)
scenes = st.builds(
    Scene,
    scope=st.sampled_from(SCOPES),
    runs=st.lists(_other_runs | _own_runs, min_size=8, max_size=20),
    searches=st.lists(_searches, min_size=3, max_size=5),
    is_blank=st.booleans(),
)


def _runs_of_each_kind() -> list[Run]:
    runs = []
    for index, prefix in enumerate(OTHER_PREFIXES):
        stream = OWN_STREAMS[index % len(OWN_STREAMS)]
        runs += [Run(prefix, payload, _OTHER_HEADERS[0], has_key=True) for payload in _OTHER_PAYLOADS]
        runs.append(Run(f"{stream}:", _OWN_PAYLOADS[index % len(_OWN_PAYLOADS)], _OWN_HEADERS[1], has_key=index > 8))
    return [
        *runs,
        Run("hr:", "secret", {}, author="boss", records=200),
        Run("billing%3A", "", {}, records=40, has_key=True),
    ]


#: Covers every kind of record, so that a short run does not depend on random choices.
FULL_SCENE = Scene(
    SCOPES[1],
    _runs_of_each_kind(),
    [
        Search({"include_system": True}, by=("@stream", "@author"), limit=7),
        Search({"text": ["secret"]}, newest_first=True),
        Search({"query": "verb:refund", "clock": pb.CLOCK_EVENT, "until": YEAR_2021}, by=("salary",)),
        Search({"query": "salery:9000 OR user:mira OR verb:>5 OR verb:fired"}, is_linearizable=True),
        Search({"id": "billing:order"}),
    ],
)
#: The same records, with a search for each condition.
EACH_CONDITION = FULL_SCENE._replace(searches=[Search({"query": query}, by=("verb",)) for query in _CONDITIONS])
