"""Test that the cookbook queries in docs/use/search.md return the right results for events sent through the gateway."""

from __future__ import annotations

import gzip
import json
import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import NamedTuple

import pytest

from replicad.client import Client, Record
from replicad.query.event import Event
from replicad.query.parser import parse_query
from tests.integration.search.incident import CLOUDTRAIL, KUBERNETES, journal_export, name_of
from tests.packaging.user import readme_block
from tests.support.commandline import CommandLine
from tests.support.gateway import TOKEN, Gateway, running_gateway
from tests.support.nodes import running_cluster
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S

#: For each question, the names of the events that it lists, or the rows that it prints.
ANSWERS = {
    "What did this address do?": ["eve StopLogging success", "eve DeleteTrail failure"],
    "Who failed most often?": ["eve 4", "bo 3"],
    "When was each user of the internal network first and last seen?": [
        "mira 5 2023-07-10T11:59:59.000Z 2025-03-01T10:00:00.123Z",
        "bo 3 2025-03-01T10:00:00.123Z 2025-03-02T10:00:00.000Z",
        "system:node:a 1 2025-03-01T10:00:00.123Z 2025-03-01T10:00:00.123Z",
    ],
    "Which addresses has mira begun to use this year?": [
        "10.4.0.8 2 2025-03-01T10:00:00.123Z 2025-03-01T10:00:00.123Z",
        "192.0.2.10 2 2025-03-01T10:00:00.123Z 2025-03-01T10:00:00.123Z",
        "10.1.2.3 1 2025-03-01T10:00:00.000Z 2025-03-01T10:00:00.000Z",
    ],
    "What would journalctl -u ssh.service show?": [
        *["login", "new-login", "failure", "sly-failure", "late-failure"],
        *["unit-failed", "core-dump", "suppressed"],
    ],
    "Which sudo and audit entries mention /etc/shadow?": ["sudo", "auditd"],
    "Who deleted the db secret?": ["shop proxy mira"],
    "Who referenced /etc/shadow in kubectl exec?": ["bo db"],
    "Who created a pod with a privileged container?": ["li debug"],
    "Who signed in to the AWS console without a second factor?": ["bo 198.51.100.10"],
    "Which addresses used this access key?": ["203.0.113.66 2", "110.0.0.1 1"],
    "Who stopped or changed the trail?": ["2023-07-10T12:09:59Z StopLogging eve"],
}


def cookbook() -> dict[str, str]:
    """Return the arguments of replicad-cli by their question."""
    [section] = re.findall(r"\n## Cookbook\n(.*?)\n## ", (ROOT / "docs/use/search.md").read_text(), re.DOTALL)
    commands = dict(re.findall(r"^# (.*\?).*\nreplicad-cli (.*)", section, re.MULTILINE))
    assert len(commands) == section.count("\nreplicad-cli ")
    return commands


class Log(NamedTuple):
    """A node with all events. Kubernetes events repeat from ``audit_file_offset``, imported from the audit file."""

    client: Client
    command_line: CommandLine
    audit_file_offset: int

    def answer(self, question: str, *options: str) -> list[str]:
        arguments = [*shlex.split(cookbook()[question]), *options]
        prints_rows = "count" in arguments or "--fields" in arguments
        ran = self.command_line.run(*arguments, "--output", "text" if prints_rows else "json")
        assert ran.code == 0
        # The sshd messages of the container and the forger are unparsed, and some others mention a sought value.
        expected = ("@unparsed:true", "search for MESSAGE:", "the search looked back")
        assert [note for note in ran.err.splitlines() if not any(text in note for text in expected)] == []
        if prints_rows:
            return ran.out.replace("\t", " ").splitlines()
        return [name_of(record["text"]) for record in ran.objects]


def send(gateway: Gateway, path: str, body: bytes) -> None:
    with closing(HTTPConnection("127.0.0.1", gateway.port, timeout=PATIENCE_S)) as connection:
        connection.request("POST", path, body, {"Authorization": f"Bearer {TOKEN}"})
        answer = json.load(connection.getresponse())
    assert answer == {"records": answer.get("records"), "duplicates": 0}


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Log]:
    directory = tmp_path_factory.mktemp("cookbook")
    event_list = json.dumps({"kind": "EventList", "items": list(KUBERNETES.values())})
    audit_file = "".join(json.dumps(event, separators=(",", ":")) + "\n" for event in KUBERNETES.values())
    trail = gzip.compress(json.dumps({"Records": list(CLOUDTRAIL.values())}).encode())
    with (
        running_cluster(directory / "dev", nodes=1) as cluster,  # a shared one has the events of other tests
        Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        with running_gateway(directory, cluster.client_env()) as gateway:
            send(gateway, "/upload", journal_export())
            send(gateway, "/v1/kubernetes", event_list.encode())
            send(gateway, "/v1/batch?file=trail.json.gz&each=/Records&id=/eventID&header=event:/eventName", trail)
            audit_file_offset = client.status().commit_size
            send(gateway, readme_block("id=/auditID", page="docs/use/sources.md").strip(), audit_file.encode())
        yield Log(client, CommandLine.of(cluster), audit_file_offset)


def test_every_question_has_an_expected_result() -> None:
    assert list(cookbook()) == list(ANSWERS)


def test_the_query_for_a_unit_is_the_one_that_is_compared_with_journalctl() -> None:
    arguments = cookbook()["What would journalctl -u ssh.service show?"]
    assert readme_block("COREDUMP_UNIT", page="docs/use/sources.md") == f"replicad-cli {arguments}\n"


@pytest.mark.parametrize("question", ANSWERS)
def test_cookbook_returns_expected_result(log: Log, question: str) -> None:
    assert log.answer(question, f"--before={log.audit_file_offset}") == ANSWERS[question]


def test_an_impersonated_user_is_also_found_in_the_audit_file(log: Log) -> None:
    question = "Who deleted the db secret?"
    assert log.answer(question, f"--from={log.audit_file_offset}") == ANSWERS[question]


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("Delete* eventSource:*", "bucket second-bucket denied"),
        ("10.0.0.0/8 MESSAGE:*", "login late-failure forged container"),
        ("li@example.org", "mail"),
        ("@unparsed:true", "forged container"),
        ("10.1.2.3", "login"),
        ("2001:db8::1", "new-login"),
        ("/etc/shadow", "forged sudo auditd exec exec-ended"),
        ("mira MESSAGE:*", "login other-mail rsyslog nginx chinese-login"),
        ("ошибка", "russian"),
        ("删除", "chinese"),
    ],
)
def test_a_text_is_found_in_each_spelling_and_no_similar_one(log: Log, query: str, names: str) -> None:
    records = log.client.list(query=query, before_offset=log.audit_file_offset)
    assert [name_of(record.payload) for record in records] == names.split()


def test_days_without_events_have_rows(log: Log) -> None:
    period = ("--every=1d", "--clock=event", "--since=2025-02-28", "--until=2025-03-04", "--output=csv")
    lines = log.command_line.run("count", "MESSAGE:Failed", *period).out.splitlines()[1:]
    assert [line.partition(",")[2] for line in lines] == ["0", "5", "1", "0"]


def test_erase_lists_what_matches_only_by_a_derived_field(log: Log) -> None:
    summary = log.command_line.run(
        "erase", "source.ip:(10.1.2.3 OR 203.0.113.66)", "--dry-run", "--output=json"
    ).objects[-1]
    assert (summary["records"], summary["caveats"]["derived"]) == (3, 2)


def test_imported_events_have_arrived_in_the_last_hour_but_have_not_happened_in_it(log: Log) -> None:
    assert log.client.count("eventSource:*", since="1h").total == len(CLOUDTRAIL)
    assert log.client.count("*", since="1h", clock="event").total == 0
    ran = log.command_line.run("list", "--since=2023-07-10T12:00:00Z", "--until=2023-07-10T12:10:00Z")
    assert ran.out == ""
    assert "use the 'event' clock" in ran.err


def test_each_payload_in_the_table_of_fields_matches_its_query() -> None:
    page = (ROOT / "docs/reference/search.md").read_text()
    rows = re.findall(r"^\| `(\{.*\})` \| `([^`]*)`:", page, re.MULTILINE)
    assert rows
    for payload, query in rows:
        record = Record(0, 1, 1, "id", "shop", {}, payload.encode(), True, False)
        assert parse_query(query).matches(Event(record)), query
