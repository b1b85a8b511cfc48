"""Tests for aggregating reads into audit records. No count may be lost when a limit is reached."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from replicad.config.file import load_config
from replicad.config.live import LiveConfig
from replicad.config.model import Audit, Config
from replicad.config.principals import SHARED_NAME, Principal
from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.dev import create
from replicad.errors import BadRequest, Forbidden, Unavailable
from replicad.limits.fair_scheduling import FairScheduler
from replicad.log.limits import MAX_INT64
from replicad.log.streams import Streams
from replicad.process.logger import get_logger
from replicad.query.filters import Filter
from replicad.security.roles import hash_of, new_token
from replicad.server.services.audit import reads
from replicad.server.services.audit.events import PAYLOAD_BYTES
from replicad.server.services.audit.queue import READS_BYTES, AuditQueue
from replicad.server.services.audit.read_entries import MAX_EXAMPLES, joined
from replicad.server.services.audit.reads import MAX_ENTRIES, ReadRecorder
from replicad.server.transport.access import Caller
from replicad.server.transport.gate import Gate
from replicad.server.transport.trace import FILTER_BYTES, FROM_METADATA, Trace
from replicad.text.json_text import to_json
from replicad.wire import rpcs

LOG = get_logger("test")
ANNA = Principal("anna", frozenset({Role.READER}), hash=hash_of("test"))
PERIODS = Tuning()


class Context:
    """A call with anna's token, as gRPC presents it."""

    def __init__(self, *metadata: tuple[str, str]) -> None:
        self._metadata = (("authorization", "Bearer test"), *metadata)

    def peer(self) -> str:
        return "ipv6:%5B2001:db8::7%5D:4711"

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return self._metadata

    def auth_context(self) -> dict[str, list[bytes]]:
        return {}


class Host:
    """A node's gate and recorder, with a clock that the test moves."""

    def __init__(self, config: Config, data_dir: Path) -> None:
        self.now_s = 0.0
        self.client_records_end = 100
        self.live = LiveConfig(config)
        self.gate = Gate(self.live, FairScheduler(), tls=None, logger=LOG)
        self.queue = AuditQueue(data_dir, log=LOG, max_events=8)
        self.recorder = ReadRecorder(
            self.live,
            self.gate.traces,
            self.queue,
            client_records_end=lambda: self.client_records_end,
            clock=lambda: self.now_s,
        )

    def trace(self, *metadata: tuple[str, str], by: Principal = ANNA) -> Trace:
        return Trace(self.gate.traces, Caller(by, False, b""), Context(*metadata), method="List", is_read=True)

    def read(self, *offsets: int, by: Principal = ANNA, only_system: bool = False, **match: Any) -> None:
        trace = self.trace(by=by)
        with trace:
            trace.set_filter(Filter(**match))
            trace.returned(len(offsets), [range(offset, offset + 1) for offset in offsets], only_system=only_system)

    def search(self, offsets: range, *, inspected: range = range(0), **match: Any) -> None:
        """Make a call without a match."""
        trace = self.trace()
        with trace:
            trace.set_filter(Filter(**match))
            trace.searches(offsets)
            trace.inspects(inspected)

    def next_round(self, after_s: float = PERIODS.audit_reads_s) -> list[dict[str, Any]]:
        """Run a round, confirm all records, and return them."""
        self.now_s += after_s
        self.recorder.record_due(now_s=self.now_s)
        records = [json.loads(event.payload) for event in self.queue.events]
        self.queue.confirm(len(records))
        return records

    def next_entries(self, after_s: float = PERIODS.audit_reads_s) -> list[dict[str, Any]]:
        return [entry for record in self.next_round(after_s) for entry in record["entries"]]


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> Config:
    layout = create(tmp_path_factory.mktemp("reads"), ports=[1], token="", mark=False)
    plain = load_config(layout.nodes[0].config_file, env={})
    return replace(plain, audit=Audit(("reads",)), tokens_file="tokens.yaml", principals=(ANNA,))


@pytest.fixture
def host(config: Config, tmp_path: Path) -> Host:
    return Host(config, tmp_path)


def test_extract_is_recorded(host: Host) -> None:
    host.read(1, extract="salary=(?P<amount>.*)")
    assert [entry["filter"] for entry in host.next_entries()] == [{"extract": "salary=(?P<amount>.*)"}]


def test_calls_that_differ_in_ids_and_times_share_an_entry_with_the_widest_bounds(host: Host) -> None:
    host.read(7, 5, query="a", headers={"k": "v"}, id="one", since_ms=2000, until_ms=4000)
    host.now_s = 3
    host.read(4, 5, query="a", headers={"k": "v"}, id="two", since_ms=1000, until_ms=3000)
    [record] = host.next_round()
    at = "1970-01-01T00:00:0{}.000Z".format
    assert (record["by"], record["token"], record["since"]) == ("anna", "9f86d081", at(0))
    assert record["entries"] == [
        {
            "method": "List",
            "from": "2001:db8::7",
            "filter": {"query": "a", "headers": ["k=v"], "since": at(1), "until": at(4)},
            "ids": ["one", "two"],
            "first": at(0),
            "last": at(3),
            "calls": 2,
            "records": 4,
            "offsets": [[4, 5], [7, 7]],
        }
    ]


def test_each_token_of_a_name_has_its_own_record(host: Host) -> None:
    host.read()
    host.read(by=replace(ANNA, hash=hash_of("second"), streams=Streams.of(["billing"])))
    assert [record.get("streams") for record in host.next_round()] == [None, ["billing"]]


def test_records_do_not_leak_shared_token_hash(host: Host) -> None:
    host.read(by=replace(ANNA, name=SHARED_NAME))
    [record] = host.next_round()
    assert "token" not in record


def test_known_entry_waits_ten_minutes_unless_it_is_rejected_for_the_first_time(host: Host) -> None:
    host.read(1)
    assert host.next_entries()
    host.read(2)
    assert not host.next_entries(599)
    assert [entry["offsets"] for entry in host.next_entries(1)] == [[[2, 2]]]
    for wait_s in (10, 600):
        host.trace().ended(Forbidden("no"))
        assert [entry["refused"] for entry in host.next_entries(wait_s)] == [1]


def test_reads_of_nothing_or_of_system_records_wait_for_the_next_record(host: Host) -> None:
    host.read(1)
    assert host.next_entries()
    host.read()
    host.read(2, only_system=True)
    assert not host.next_entries(86_400)
    host.read(query="new")
    assert [entry["calls"] for entry in host.next_entries()] == [1, 2]


async def test_a_reload_that_ends_the_audit_keeps_the_counts_so_far(host: Host, config: Config) -> None:
    host.read()
    host.next_round()
    host.read()
    host.live.replace(replace(config, audit=Audit()))
    tail = host.trace()
    tail.count()
    assert [entry["calls"] for entry in host.next_entries()] == [1]

    host.live.replace(config)
    tail.returned(1, [range(1)], only_system=False)
    tail.ended(Unavailable("damaged"))
    [entry] = host.next_entries(600)
    assert (entry["calls"], entry["records"], entry["failed"]) == (1, 1, 1)


def test_metadata_gives_only_a_claim(host: Host) -> None:
    for claim in ("192.0.2.1", "x" * 65):
        host.trace((FROM_METADATA, "192.0.2.2"), (rpcs.CLIENT_METADATA, claim)).ended(None)
    origins = [(entry["from"], entry["for"]) for entry in host.next_entries()]
    assert origins == [("2001:db8::7", "192.0.2.1"), ("2001:db8::7", "invalid")]


async def test_rejection_on_the_metrics_port_is_counted(host: Host) -> None:
    with pytest.raises(Forbidden):
        await host.gate.authenticate(Context(), (Role.MONITOR,), method="metrics")
    [entry] = host.next_entries()
    assert (entry["method"], entry["calls"], entry["refused"]) == ("metrics", 1, 1)


def test_a_new_method_counts_as_a_read() -> None:
    assert replace(rpcs.STATUS, path="/replicad.v1.Log/Export").is_read


@pytest.mark.parametrize("padding", ["", '"' * 2000, "\N{GRINNING FACE}" * 300], ids=["none", "quotes", "emoji"])
def test_flood_produces_one_record_covering_all_requests_and_offsets(host: Host, padding: str) -> None:
    offsets = [MAX_INT64 - 1 - number**2 for number in range(MAX_ENTRIES + 50)]
    for number, offset in enumerate(offsets):
        host.read(offset, query=f"{number}{padding}", id=f"{number}{padding}")
    [record] = host.next_round()
    assert len(to_json(record)) <= PAYLOAD_BYTES
    *entries, other = record["entries"]
    assert all(len(to_json(entry["filter"])) <= FILTER_BYTES for entry in entries)
    assert (other["method"], other["from"]) == ("other", ["2001:db8::7"])
    assert len(entries) + other["calls"] == len(offsets)
    ranges = [range(first, last + 1) for entry in record["entries"] for first, last in entry["offsets"]]
    assert all(any(offset in covered for covered in ranges) for offset in offsets)


@pytest.mark.parametrize("clients", [MAX_EXAMPLES, MAX_EXAMPLES + 1])
def test_a_flood_hides_no_client_of_a_gateway_without_a_mark(host: Host, clients: int) -> None:
    addresses = [f"192.0.2.{number}" for number in range(clients)]
    for number, address in enumerate(addresses[:1] * 60 + addresses):
        trace = host.trace((rpcs.CLIENT_METADATA, address))
        with trace:
            trace.set_filter(Filter(query=f"{number:0900}"))
    *_, other = host.next_entries()
    assert other["for"] == addresses[:MAX_EXAMPLES]
    assert other.get("more_addresses", False) == (clients > MAX_EXAMPLES)


@pytest.mark.parametrize("padding", [" " * 1100, "\u3000" * 4090], ids=["spaces", "wide spaces"])
def test_padded_filters_are_recorded_in_full_with_one_record_per_round(host: Host, padding: str) -> None:
    queries = [f"a{padding}{number}" for number in range(12)]
    for query in queries:
        host.read(query=query)
    recorded = []
    while records := host.next_round():
        [record] = records
        recorded += [entry["filter"]["query"] for entry in record["entries"]]
    assert recorded == queries


def test_the_largest_accepted_filter_fits_and_a_larger_one_is_rejected(host: Host) -> None:
    wide = replace(ANNA, name="a" * 64, certificate="c" * 253, streams=Streams.of([f"{n:064}" for n in range(32)]))
    author = "x" * (FILTER_BYTES - 300)
    for number in range(200):
        host.read(MAX_INT64 - 1 - 2 * number, by=wide, author=author, id=f"{number:0254}", since_ms=1, until_ms=2)
    assert [entry["filter"]["author"] for entry in host.next_entries()] == [author]
    with pytest.raises(BadRequest, match="too large to be recorded in the read audit"):
        host.read(author="x" * FILTER_BYTES)
    [entry] = host.next_entries()
    assert (entry["failed"], list(entry["filter"])) == (1, ["cut"])


def test_each_id_of_a_search_without_a_match_is_recorded(host: Host) -> None:
    ids = [*"abcdefghijk", "x" * 1000]
    for record_id in ids:
        host.search(range(9), id=record_id)
    recorded = to_json(host.next_entries())
    assert all(to_json(record_id) in recorded for record_id in ids)


@pytest.mark.parametrize(
    "change",
    [
        {"offsets": range(60, 61)},
        {"offsets": range(1)},
        {"inspected": range(100)},
        {"id": "other"},
        {"since_ms": 1},
        {"until_ms": 10**9},
    ],
    ids=str,
)
def test_repeated_search_over_wider_range_is_recorded_without_a_match(host: Host, change: dict[str, Any]) -> None:
    search: dict[str, Any] = {"offsets": range(50, 60), "since_ms": 5, "until_ms": 9}
    host.search(**search)
    assert host.next_entries()
    host.search(**search | change)
    assert host.next_entries(600)
    host.search(**search | change)
    assert not host.next_entries(600)


def test_polling_and_open_tails_are_recorded_only_for_new_client_records(host: Host) -> None:
    tail = host.trace()
    for size, has_client_record in enumerate([True, False, True, False, False], start=100):
        if has_client_record:
            host.client_records_end = size
        host.search(range(size), inspected=range(size), query="a:1", until_ms=int(host.now_s * 1000))
        tail.searches(range(size - 1, size))
        tail.count()
        last_offsets = [entry["searched"][1] for entry in host.next_entries(600)]
        assert last_offsets == ([size - 1] * 2 if has_client_record else [])


@pytest.mark.parametrize("error", [None, Unavailable("damaged")])
def test_a_call_without_a_match_has_all_offsets_that_it_has_searched(host: Host, error: Exception | None) -> None:
    tail = host.trace()
    for offsets in range(3, 5), range(5, 9), range(20, 20):
        tail.searches(offsets)
        tail.count()
    tail.ended(error)
    [entry] = host.next_entries()
    assert (entry["calls"], entry["searched"]) == (1, [3, 8])


def test_the_nearest_ranges_are_joined() -> None:
    ranges = [range(90, 91), range(10), range(2, 3), range(10, 12), range(50, 51), range(53, 54)]
    assert joined(ranges, 4) == [range(12), range(50, 51), range(53, 54), range(90, 91)]
    assert joined(ranges, 3) == [range(12), range(50, 54), range(90, 91)]


def test_without_room_counting_goes_on_and_the_longest_wait_ends_first(host: Host) -> None:
    rounds = []
    for query in ("first", "second"):
        for name in "abc":
            host.read(by=replace(ANNA, name=name), query=query)
        rounds.append([(record["by"], len(record["entries"])) for record in host.next_round()])
    assert rounds == [[("a", 1), ("b", 1)], [("c", 2), ("a", 1)]]


def test_read_records_take_at_most_a_mebibyte_of_the_queue(tmp_path: Path) -> None:
    queue = AuditQueue(tmp_path, log=LOG)
    while queue.has_room_for_read:
        queue.add_read({"by": "x" * 30_000})
    assert READS_BYTES - PAYLOAD_BYTES < sum(len(event.payload) for event in queue.events) <= READS_BYTES


async def test_a_stop_saves_all_counts_and_leaves_room_for_other_events(host: Host, tmp_path: Path) -> None:
    for number in range(20):
        host.read(by=replace(ANNA, name=f"reader-{number}"))
    host.recorder.record_all(now_s=0)
    await host.queue.save()
    restarted = AuditQueue(tmp_path, log=LOG, max_events=8)
    assert (len(restarted.events), restarted.room, restarted.has_room_for_read) == (20, 6, False)


def subject(name: object, **fields: Any) -> Principal:
    return Principal(f"portal#{name}", frozenset({Role.READER}), streams=Streams.of(["tenant"]), **fields)


@pytest.fixture
def roomy_host(host: Host, tmp_path: Path) -> Host:
    """A host whose queue has the default size."""
    host.queue = AuditQueue(tmp_path, log=LOG)
    host.recorder._queue = host.queue
    return host


async def test_a_subject_is_recorded_like_a_token_and_forgotten_when_it_leaves(host: Host) -> None:
    for expires_at in (1e9, 2e9):
        host.read(7, by=subject("acme", display="a@acme.example", expires_at=expires_at), query="paid")
    [record] = host.next_round()
    assert (record["by"], record["display"], record["streams"]) == ("portal#acme", "a@acme.example", ["tenant"])
    assert [(entry["filter"], entry["calls"]) for entry in record["entries"]] == [({"query": "paid"}, 2)]
    host.read(by=subject("acme", display="a@acme.example"), query="paid")
    assert host.next_round() == []
    assert host.next_round(2 * PERIODS.audit_known_reads_s) == []
    host.live.replace(host.live.config)
    assert [entry["calls"] for entry in host.next_entries()] == [1]
    assert not host.recorder._issuers["portal"].accounts


def test_overflow_keeps_subjects_and_offsets_within_the_budget(roomy_host: Host) -> None:
    for number in range(1200):
        roomy_host.read(number, by=subject(number), query="paid")
    roomy_host.read(0)
    offsets = {}
    records = roomy_host.next_round()
    assert records[0]["by"] == "anna"
    assert len(records) == 1 + reads.ROUND_RECORDS + reads.ROUND_BYTES // PAYLOAD_BYTES
    while more := roomy_host.next_round():
        records += more
    for record in records[1:]:
        for entry in record["entries"]:
            assert ("filter" in entry) != record.get("overflow", False)
            offsets[entry.get("by", record["by"])] = entry["offsets"]
    assert offsets == {f"portal#{number}": [[number, number]] for number in range(1200)}


def test_one_subject_cannot_displace_the_filters_of_another(host: Host) -> None:
    for number in range(200):
        host.read(number, by=subject("greedy"), query=f"{number} {'a' * 20_000}")
    host.read(1, by=subject("other"), query="paid")
    assert host.recorder._issuers["portal"]._memory_bytes < 2 * reads.SUBJECT_MEMORY_BYTES
    greedy, other = host.next_round()
    assert sum(entry["calls"] for entry in greedy["entries"]) == 200
    assert other["entries"][0]["filter"] == {"query": "paid"}


def test_minted_subjects_exhaust_no_memory_and_lose_no_count(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "MAX_SUBJECTS", 300)
    monkeypatch.setattr(reads, "ISSUER_MEMORY_BYTES", 100_000)
    for number in range(400):
        host.read(number, by=subject(f"{number}{'😀' * 250}", display="😀" * 255), query="a" * 4000)
    issuer = host.recorder._issuers["portal"]
    assert len(issuer.accounts) == 301
    assert issuer._memory_bytes < 500_000
    host.recorder.record_all(now_s=0)
    records = [json.loads(event.payload) for event in host.queue.events]
    assert sum(entry["calls"] for record in records for entry in record["entries"]) == 400


def test_a_subject_gains_no_budget_by_changing_its_display(roomy_host: Host) -> None:
    for number in range(1000):
        roomy_host.read(number, by=subject("greedy", display=str(number)))
    roomy_host.read(1, by=subject("other"), query="paid")
    *greedy, other = roomy_host.next_round()
    assert [record["by"] for record in greedy] == ["portal#greedy"] * (reads.MAX_DISPLAYS + 1)
    assert other["entries"][0]["filter"] == {"query": "paid"}


def test_a_token_among_the_search_terms_is_not_recorded(host: Host) -> None:
    token = new_token()
    host.read(1, query=f'"{token}" OR sudo', texts=(token,))
    assert [entry["filter"] for entry in host.next_entries()] == [{"query": '"[token]" OR sudo', "text": ["[token]"]}]
