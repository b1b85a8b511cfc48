"""Tests for building the status table, including which node supplies each value."""

import json
from io import StringIO
from typing import Any

import pytest

from replicad.admin.maintenance import Maintenance
from replicad.admin.status import Row, StatusResult, failover_text, rows_of, verdict_of
from replicad.cli.options import Session
from replicad.cli.output import Output
from replicad.cli.status import progress_lines, show_json, show_table
from replicad.client import NodeStatus, Status
from replicad.errors import Unavailable
from replicad.gateway.ids import IdKeyFile
from replicad.gateway.status import status_fields
from replicad.progress import Progress
from replicad.wire.problems import quarantined

NAMES = ("n1", "n2", "n3")


def address(name: str) -> str:
    return f"127.0.0.1:5{name[1:]}"


def node_status(name: str, *, role: str = "worker", epoch: int = 1, size: int = 10, lag: int = 0) -> Status:
    """Return the status of one of three nodes. A master reports that n3 is ``lag`` behind."""
    nodes = tuple(
        NodeStatus(
            name=each,
            address=address(each),
            role="master" if role == "master" and each == name else "worker",
            health="self" if each == name else "HEALTHY" if role == "master" else "unknown",
            size=size - lag if each == "n3" else size,
            lag=lag if each == "n3" else 0,
            detail="",
            ready=role == "master",
        )
        for each in NAMES
    )
    return Status(
        cluster="c",
        node=name,
        version="1.2.3",
        role=role,
        state="open" if role == "master" else "following",
        epoch=epoch,
        size=size,
        commit_size=size - 1,
        root=bytes.fromhex("0123456789abcdef" * 4),
        master="n1",
        master_address=address("n1"),
        uptime_ms=1000,
        rss_bytes=60 << 20,
        nodes=nodes,
        commit_quorum=2,
        failover="automatic",
        spare=1 if role == "master" else None,
        detail="",
    )


def whole(**changes: StatusResult) -> dict[str, StatusResult]:
    answers: dict[str, StatusResult] = {
        address("n1"): node_status("n1", role="master", size=1_000_000, lag=3),
        address("n2"): node_status("n2", size=1_000_000),
        address("n3"): node_status("n3", size=999_997),
    }
    return answers | {address(name): answer for name, answer in changes.items()}


def text_of(rows: list[Row], *, json: bool = False) -> str:
    stream = StringIO()
    if json:
        show_json(
            rows,
            verdict_of(rows),
            Maintenance(frozenset(NAMES), "n1", frozenset(NAMES), frozenset()),
            Output(Session(json=True), stream),
        )
    else:
        show_table(rows, Output(Session(), stream))
    return stream.getvalue()


class Terminal(StringIO):
    def isatty(self) -> bool:
        return True


def table_of(rows: list[Row], *, width: int = 140) -> str:
    """Return the output on a terminal without colors."""
    stream = Terminal()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("COLUMNS", str(width))
        patch.setenv("NO_COLOR", "1")
        show_table(rows, Output(Session(), stream))
    return stream.getvalue()


def test_a_pipe_gets_aligned_columns_without_colour() -> None:
    assert text_of(rows_of(whole())) == (
        "NODE  ADDRESS       ROLE    STATE      EPOCH  SIZE     COMMITTED  LAG  ROOT          RSS    HEALTH   NOTE\n"
        "n1    127.0.0.1:51  master  open       1      1000000  999999     0    0123456789ab  60MiB  HEALTHY  -\n"
        "n2    127.0.0.1:52  worker  following  1      1000000  999999     0    0123456789ab  60MiB  HEALTHY  -\n"
        "n3    127.0.0.1:53  worker  following  1      999997   999996     3    0123456789ab  60MiB  HEALTHY  -\n"
    )


TABLE = """\
cluster c: master n1, 3 of 3 nodes reachable, commit quorum 2
NODE  ADDRESS       ROLE    STATE      EPOCH  SIZE     COMMITTED  LAG  ROOT          RSS    HEALTH
n1    127.0.0.1:51  master  open       1      1000000  999999     0    0123456789ab  60MiB  HEALTHY
n2    127.0.0.1:52  worker  following  1      1000000  999999     0    0123456789ab  60MiB  HEALTHY
n3    127.0.0.1:53  worker  following  1      999997   999996     3    0123456789ab  60MiB  HEALTHY
"""


def test_a_terminal_gets_a_table() -> None:
    assert table_of(rows_of(whole())) == TABLE


def test_json_has_the_whole_root_and_numbers_as_numbers() -> None:
    lines = [json.loads(line) for line in text_of(rows_of(whole()), json=True).splitlines()]
    assert [line["node"] for line in lines] == list(NAMES)
    assert lines[2] == {
        "restrained": [],
        "problems": [],
        "indexed": None,
        "progress": [],
        **{"begin": 0, "keep_ms": 0, "expired_size": 0, "overdue": 0, "retention_waits": ""},
        **{"erasures": 0, "erasures_digest": "", "erasures_finished": 0},
        "consumers": None,
        "cluster": "c",
        "node": "n3",
        "address": "127.0.0.1:53",
        "reachable": True,
        "error": "",
        "role": "worker",
        "state": "following",
        "epoch": 1,
        "size": 999_997,
        "commit_size": 999_996,
        "lag": 3,
        "root": "0123456789abcdef" * 4,
        "rss_bytes": 60 << 20,
        "health": "HEALTHY",
        "voter": True,
        "version": "1.2.3",
        "uptime_ms": 1000,
        "master": "n1",
        "commit_quorum": 2,
        "certificate_expires_ms": None,
        "quarantined": 0,
        "scrubbed_ms": None,
        "timestamp_ms": None,
        "timestamp_authority": "",
        "timestamp_error": "",
        "detail": "",
        "note": "",
        "failover": "automatic",
        "spare": None,
        "changes": 0,
        "heard_ms": None,
        "log_id": None,
        "origin": None,
        "priority": 1,
        "partial": False,
        "links_down": [],
        "successor": "",
        "condition": "ok",
        "in_sync": True,
        "can_restart": True,
        "can_remove": True,
        "verdict": {
            "condition": "ok",
            "reason": "",
            "summary": "All is well: n1 is the master, and all 3 nodes are healthy",
            "remedy": "",
        },
    }


def test_a_non_voter_is_marked() -> None:
    master = node_status("n1", role="master")
    nodes = tuple(node._replace(voter=node.name != "n3") for node in master.nodes)
    rows = rows_of(whole(n1=master._replace(nodes=nodes)))
    assert [row.note for row in rows] == ["", "", "not a voter"]
    assert "n3: not a voter\n" in table_of(rows)
    assert [json.loads(line)["voter"] for line in text_of(rows, json=True).splitlines()] == [True, True, False]


def test_an_unreachable_node_is_shown_with_the_reason() -> None:
    rows = rows_of(whole(n3=Unavailable("127.0.0.1:53: Connection refused")))
    assert "n3    127.0.0.1:53  worker  unreachable  -      -" in text_of(rows)
    table = table_of(rows)
    assert "2 of 3 nodes reachable" in table
    assert "n3: 127.0.0.1:53: Connection refused\n" in table
    last = json.loads(text_of(rows, json=True).splitlines()[-1])
    assert (last["reachable"], last["size"], last["lag"], last["error"]) == (
        False,
        None,
        3,
        "127.0.0.1:53: Connection refused",
    )


def test_health_and_lag_are_unknown_without_a_master() -> None:
    rows = rows_of(whole(n1=Unavailable("gone")))
    assert [row.health for row in rows] == ["unknown"] * 3
    assert [row.lag for row in rows] == [None] * 3


@pytest.mark.parametrize(
    ("state", "detail", "why", "remedy"),
    [
        ("read-only", "1 MiB is free", "the master n1 is read-only: 1 MiB is free", "free disk space on n1"),
        ("opening", "asks 2 voters", "the master n1 is opening: asks 2 voters", "start n3"),
    ],
)
def test_master_that_rejects_posts_is_unhealthy_with_a_reason(state: str, detail: str, why: str, remedy: str) -> None:
    obstacle = "disk_full" if state == "read-only" else "not_open"
    master = node_status("n1", role="master")._replace(state=state, detail=detail, obstacle=obstacle)
    rows = rows_of(whole(n1=master, n3=Unavailable("gone")))
    assert [row.health for row in rows] == ["UNHEALTHY", "HEALTHY", "HEALTHY"]
    assert "no master is accepting posts, 2 of 3 nodes reachable" in table_of(rows)
    verdict = verdict_of(rows)
    assert (verdict.accepts_posts, verdict.message) == (False, f"the cluster is not accepting posts: {why}")
    assert verdict.remedy.startswith(remedy)


def test_the_no_master_error_names_the_failed_master_and_the_remedy() -> None:
    verdict = verdict_of(rows_of(whole(n1=Unavailable("gone"))))
    assert (verdict.accepts_posts, verdict.message) == (
        False,
        "the cluster may not be accepting posts: the master n1 is not responding",
    )
    assert verdict.remedy.startswith("other nodes can see n1: check the address")


def test_without_a_master_the_error_has_the_reason_of_a_worker() -> None:
    waiting = node_status("n2")._replace(master="", failover="manual", detail="because")
    verdict = verdict_of(rows_of(whole(n1=Unavailable("gone"), n2=waiting, n3=waiting._replace(node="n3"))))
    assert verdict.message.endswith("there is no master; n2: because")
    assert verdict.remedy == "start n1; if the master is lost, promote another node: replicad-cli promote NODE"


def seeing(status: Status, name: str, **changes: Any) -> Status:
    return status._replace(
        nodes=tuple(each._replace(**changes) if each.name == name else each for each in status.nodes)
    )


N1, N2, N3 = node_status("n1", role="master"), node_status("n2"), node_status("n3")
WITHOUT_N3 = seeing(N1, "n3", ready=False)._replace(spare=0)
FAILOVER: dict[str, dict[str, StatusResult]] = {
    "automatic, one more node may fail": {"n2": seeing(N2, "n2", priority=0)},
    "NONE, n3 is unreachable: posts stop if one more node fails": {"n1": WITHOUT_N3, "n3": Unavailable("gone")},
    "NONE, n3 is recovering: posts stop if one more node fails": {
        "n1": WITHOUT_N3,
        "n3": seeing(N3, "n3", partial=True),
    },
    "NONE, no node can take over: n2 has priority 0; n3 has no connection to n2": {
        "n2": seeing(N2, "n2", priority=0),
        "n3": seeing(N3, "n2", link_down=True),
    },
    "NONE, no master is accepting posts": {"n1": Unavailable("gone")},
    "manual, 2 voters: posts stop if one fails, and no node can take over; add a third voter": {
        "n1": seeing(N1, "n3", voter=False)
    },
    "manual: if the master fails, run `replicad-cli promote NODE`": {
        each.node: each._replace(failover="manual") for each in (N1, N2, N3)
    },
}


@pytest.mark.parametrize("text", FAILOVER)
def test_the_last_line_warns_before_a_failure_stops_posts(text: str) -> None:
    assert failover_text(rows_of(whole(**FAILOVER[text]))) == text


def test_link_that_is_down_is_named_if_both_nodes_respond() -> None:
    n2 = seeing(N2, "n3", link_down=True)
    assert rows_of(whole(n2=n2))[1].note == "no connection to n3"
    assert rows_of(whole(n2=n2, n3=Unavailable("gone")))[1].note == ""


def test_quarantined_records_are_shown_with_the_command_that_lists_them() -> None:
    rows = rows_of(whole(n2=node_status("n2")._replace(quarantined=50, problems=(quarantined(50, node="n2"),))))
    assert "n2: 50 records in quarantine; on n2's host, run: replicad-cli quarantine list\n" in table_of(rows)
    assert [json.loads(line)["quarantined"] for line in text_of(rows, json=True).splitlines()] == [0, 50, 0]


def test_of_two_masters_the_one_with_the_higher_epoch_is_used() -> None:
    rows = rows_of(whole(n2=node_status("n2", role="master", epoch=2, size=20, lag=7)))
    assert [row.lag for row in rows] == [0, 0, 7]


def test_unknown_address_is_shown_if_it_does_not_respond() -> None:
    rows = rows_of({"old-host:1": Unavailable("no such host"), **whole()})
    assert [row.name for row in rows] == [*NAMES, "?"]
    assert "old-host:1" in text_of(rows)


def test_response_from_an_unconfigured_address_counts() -> None:
    answers = {"localhost:51" if key == address("n1") else key: answer for key, answer in whole().items()}
    assert [row.status is not None for row in rows_of(answers)] == [True] * 3


def test_a_narrow_terminal_drops_columns_and_keeps_numbers_intact() -> None:
    for width in (50, 60, 80, 90):
        table = table_of(rows_of(whole()), width=width)
        assert "1000000" in table
        assert max(map(len, table.splitlines()[1:5])) <= width
        assert "(a wider terminal also shows RSS" in table


def test_markup_and_control_codes_from_a_node_are_not_interpreted() -> None:
    rows = rows_of(whole(n3=Unavailable("[bold]x[/bold] \x1b[31m")))
    for text in (table_of(rows), text_of(rows)):
        assert "[bold]x[/bold] \\x1b[31m" in text


@pytest.mark.parametrize("state", ["opening", "deposed", "waiting", "read-only"])
def test_a_node_that_cannot_do_its_job_reports_why(state: str) -> None:
    troubled = node_status("n2")._replace(state=state, detail="because")
    rows = rows_of(whole(n2=troubled))
    assert rows[1].note == "because"
    assert "n2: because" in table_of(rows)


def with_nodes(status: Status, **changes: Any) -> Status:
    """Return the status with these changes to its entries for n2 and n3."""
    return status._replace(nodes=(status.nodes[0], *(node._replace(**changes) for node in status.nodes[1:])))


@pytest.mark.parametrize(
    ("answers", "conditions", "summary"),
    [
        (whole(), "ok: ok ok ok", "All is well: n1 is the master, and all 3 nodes are healthy"),
        (
            whole(n1=with_nodes(node_status("n1", role="master")._replace(commit_quorum=1), voter=False)),
            "warning: ok ok ok",
            "The nodes or voters configured on n2, n3 differ from those on the master n1",
        ),
        (whole(n3=Unavailable("gone")), "warning: ok ok critical", "n3 is unreachable: the cluster still accepts"),
        (whole(n9=Unavailable("gone")), "warning: ok ok ok critical", "127.0.0.1:59 is unreachable"),
        (
            whole(n2=node_status("n2")._replace(problems=(quarantined(1, node="n2"),))),
            "warning: ok warning ok",
            "n2 needs attention",
        ),
        (
            whole(n1=with_nodes(node_status("n1", role="master"), health="UNHEALTHY")._replace(obstacle="no_majority")),
            "critical: ok critical critical",
            "The master has no majority: n1 cannot commit posts",
        ),
        (
            whole(n1=with_nodes(node_status("n1", role="master"), health="SUSPECTED")._replace(obstacle="no_majority")),
            "critical: ok warning warning",
            "The master has no majority",
        ),
        (
            whole(n1=with_nodes(node_status("n1", role="master"), ready=False)._replace(spare=0)),
            "warning: ok ok ok",
            "Failover is unavailable",
        ),
        (
            whole(
                n1=node_status("n1", role="master")._replace(obstacle="disk_full", refusal="the master's disk is full")
            ),
            "critical: warning ok ok",
            "The cluster is not accepting posts: n1 rejects them: the master's disk is full",
        ),
        (
            whole(n1=Unavailable("gone")),
            "critical: critical warning warning",
            "The cluster may not be accepting posts: the master n1 is not responding",
        ),
    ],
)
def test_the_gateway_summarizes_the_same_status(
    answers: dict[str, StatusResult], conditions: str, summary: str
) -> None:
    fields: Any = status_fields(answers, IdKeyFile(""))
    assert f"{fields['condition']}: {' '.join(node['condition'] for node in fields['nodes'])}" == conditions
    assert fields["summary"].startswith(summary)
    rows = rows_of(answers)
    assert (fields["accepts_posts"], fields["failover"]) == (not conditions.startswith("critical"), failover_text(rows))
    for node, line in zip(fields["nodes"], text_of(rows, json=True).splitlines(), strict=True):
        printed = json.loads(line)
        assert printed["verdict"] == {name: fields[name] for name in ("condition", "reason", "summary", "remedy")}
        same = node.keys() - {"name", "state", "voter"}
        assert {name: node[name] for name in same} == {name: printed[name] for name in same}


EMPTY = {each: node_status(each, epoch=0, size=0)._replace(master="") for each in NAMES}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, "ok "),
        ({"n1": Unavailable("gone")}, "critical no_master"),
        (EMPTY, "critical new_cluster"),
        (EMPTY | {"n3": EMPTY["n3"]._replace(size=1)}, "critical no_master"),
        (EMPTY | {"n3": EMPTY["n3"]._replace(epoch=1)}, "critical no_master"),
        (EMPTY | {"n3": Unavailable("gone")}, "critical no_master"),
        ({"n1": N1._replace(obstacle="write_concern")}, "critical write_concern"),
        ({"n1": N1._replace(obstacle="of_a_later_release")}, "critical of_a_later_release"),
        ({"n1": with_nodes(N1, health="UNHEALTHY")._replace(obstacle="")}, "warning node_needs_attention"),
        ({"n3": Unavailable("gone")}, "warning node_unreachable"),
        ({"n1": with_nodes(N1, ready=False)._replace(spare=0)}, "warning no_failover"),
        ({"n3": N3._replace(version="1.2.4")}, "warning mixed_versions"),
        ({"n3": N3._replace(version="0.8.0")}, "warning unsupported_version"),
        ({"n1": N1._replace(obstacle="not_open")}, "critical not_open"),
        ({"n1": N1._replace(obstacle="disk_full")}, "critical disk_full"),
        ({"n1": N1._replace(obstacle="min_nodes")}, "critical min_nodes"),
        ({"n1": N1._replace(obstacle="no_majority")}, "critical no_majority"),
    ],
)
def test_each_problem_has_a_machine_readable_reason_and_a_remedy(
    changes: dict[str, StatusResult], expected: str
) -> None:
    verdict = verdict_of(rows_of(whole(**changes)))
    assert f"{verdict.condition} {verdict.reason}" == expected
    assert bool(verdict.remedy) == bool(verdict.reason)


def test_a_gateway_without_the_id_key_of_the_nodes_does_not_say_that_all_is_well() -> None:
    master = node_status("n1", role="master")._replace(id_key_fingerprint="sha256:1234")
    assert status_fields(whole(n1=master), IdKeyFile(""))["reason"] == "id_key_differs"


def test_progress_appears_in_text_and_json() -> None:
    progress = Progress("catch_up", 1000, 4000, remaining_ms=7_800_000)
    rows = rows_of(whole(n3=node_status("n3")._replace(progress=(progress,))))
    assert list(progress_lines(rows)) == ["catch-up on n3: 1,000 of 4,000 records (25%), about 2h 10m left"]
    assert json.loads(text_of(rows, json=True).splitlines()[2])["progress"] == [progress._asdict()]


def test_index_of_a_05_node_is_shown_without_an_estimate() -> None:
    rows = rows_of(whole(n2=node_status("n2", size=1_000_001)._replace(indexed=600_000, begin=500_000)))
    assert list(progress_lines(rows)) == [
        "search index on n2: 100,000 of 500,000 records (20%); searches are slower but still complete"
    ]
