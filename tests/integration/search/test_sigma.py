"""Test that Sigma rules match exactly the intended events, through `rules convert` and pySigma's Lucene backend."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from replicad.errors import BadRequest, ExitCode
from replicad.rules.file import load_rules
from tests.support.commandline import CommandLine
from tests.support.queries import checked_parse, event_with

elasticsearch = pytest.importorskip("sigma.backends.elasticsearch", reason="only in the environment for development")
collection = pytest.importorskip("sigma.collection")

SPECIAL = r"""a+b-c=d&&e||!(f){g}[h]<i>^"j"~k:/l,'m';"""


def converted_query(condition: str = "selection", **selections: object) -> str:
    from replicad.rules.conversion import _definition  # noqa: PLC0415

    rule = {"title": "Test", "logsource": {"product": "test"}, "detection": {**selections, "condition": condition}}
    return _definition(collection.SigmaCollection.from_dicts([rule]).rules[0], "")["query"]


def lucene_query(condition: str = "selection", **selections: object) -> str:
    rule = {"title": "Test", "logsource": {"product": "test"}, "detection": {**selections, "condition": condition}}
    [query] = elasticsearch.LuceneBackend().convert(collection.SigmaCollection.from_dicts([rule]))
    return str(query)


@pytest.mark.parametrize("query_of", [converted_query, lucene_query])
@pytest.mark.parametrize(
    ("key", "wanted", "planted", "other"),
    [
        ("verb", ["delete", "patch"], "patch", "deletecollection"),
        ("verb", "delete all", "DELETE All", "delete"),
        ("command|re", 'rm -r "/etc', 'sudo rm -r "/etc"', 'RM -r "/etc"'),
        ("command|re|i", r"^rm\s", "RM x", "a rm x"),
        ("command", "r?", "RM", "rmdir"),
        ("command", r"r\?", "r?", "rm"),
        ("text", SPECIAL, SPECIAL, "a"),
        ("text", f"two {SPECIAL}", f"two {SPECIAL}", "two"),
        ("text", "", "", None),
        ("resource", r"\*", "*", "secrets"),
        ("user name|startswith", "system:", "system:admin", "a system:"),
        ("command|contains", "rm -rf /", "sudo rm -rf /srv", "rm -r /"),
        ("command|contains|all", ["curl ", "| sh"], "curl x | sh", "curl x"),
        ("command|contains", "a,b", "a,b,c", "a"),
        ("command|windash|contains", " -enc", "pwsh /enc", "pwsh enc"),
        ("command|base64offset|contains", "/bin/sh", "echo L2Jpbi9zaA==", "/bin/sh"),
        ("image|endswith", r"\cmd.exe", r"C:\Windows\cmd.exe", r"C:\xcmd.exe"),
        ("image", r"C:\Program Files\a.exe", r"C:\Program Files\a.exe", "C:Program Filesa.exe"),
        ("path", "/etc/", "/etc/", "etc"),
        ("ip|cidr", ["10.0.0.0/8", "2001:db8::/32"], "10.1.2.3", "110.1.2.3"),
        ("ip|cidr", ["::1/128", "2001:db8::/32"], "2001:DB8::1", "2001:db9::1"),
        ("code|gte", 400, 400, 50),
        ("code", [-1, 403], -1, 1),
        ("privileged", True, True, False),
        ("error", None, None, "denied"),
        ("error|exists", True, {"code": 1}, None),
    ],
)
def test_a_rule_on_a_field_finds_its_event(
    query_of: Any, key: str, wanted: object, planted: object, other: object
) -> None:
    condition = checked_parse(query_of(selection={key: wanted}))
    field = key.partition("|")[0]
    assert condition.matches(event_with({field: planted}))
    assert not condition.matches(event_with({field: other}))


@pytest.mark.parametrize(
    ("key", "wanted", "planted", "other"),
    [
        ("user|re", "^admin$", "admin", "evil-admin2"),
        ("path|re", r"(^|\/)\.[^.\/]/\d*\*?$", "a/.b/1*", "notes.txt"),
        ("path|re", r"a\\/", "a\\/", "a/"),
        ("flag|re", "-D", "x -D", "-d"),
        ("user|cased", "Ann*", "Anna", "anna"),
        ("ip", "10.0.0.0/8", "10.0.0.0/8", "10.1.1.1"),
        ("day", "2027-01-01", "2027-01-01", "2027-01-01T10:00:00Z"),
        ("word", ["OR", "not"], "NOT", "and"),
        ("path", "/a?/*.b?", "/ax/y.bz", "/a/y.bz"),
    ],
)
def test_converted_value_means_no_more_than_in_sigma(key: str, wanted: object, planted: object, other: object) -> None:
    test_a_rule_on_a_field_finds_its_event(converted_query, key, wanted, planted, other)


@pytest.mark.parametrize("query_of", [converted_query, lucene_query])
def test_a_rule_with_keywords_and_exceptions_finds_its_events(query_of: Any) -> None:
    query = query_of(
        "keywords and not 1 of filter_*",
        keywords=["history -c", "rm *bash_history"],
        filter_backup={"user.name": "backup", "host": "db"},
        filter_test={"host|startswith": "test-"},
    )
    planted = [b"HISTORY -c", {"command": "rm -f ~/.bash_history", "user": {"name": "backup"}, "host": "web"}]
    others = [
        b"history",
        {"command": "history -c", "user": {"name": "backup"}, "host": "db"},
        {"command": "history -c", "host": "test-1"},
    ]
    condition = checked_parse(query)
    assert [payload for payload in planted + others if condition.matches(event_with(payload))] == planted


@pytest.mark.parametrize("selection", [{"command|re": r"a\/b"}, {"command|re": "for user:"}, {"command|re": "a(?!b)"}])
def test_rule_that_no_query_can_express_is_rejected(selection: object) -> None:
    with pytest.raises(BadRequest):
        checked_parse(lucene_query(selection=selection))


def test_convert_names_what_it_cannot_translate_and_prints_the_rest(tmp_path: Path) -> None:
    rule = "{title: Trail stopped, author: A, level: high, logsource: {product: aws}, detection: {s: %s, condition: s}}"
    files = {
        "a.yml": rule % "{eventName: StopLogging}",
        "b.yaml": rule % "{message|contains: stopped}",
        "whole-message.yml": rule % "{message: stopped}",
        "field-reference.yml": rule % "{a|fieldref: b}",
        "too-long.yml": rule % f"{{a: {[f'value{number}' for number in range(500)]}}}",
        "no-rule.yml": "[1]",
        "no-yaml.yml": "{",
    }
    for name, content in files.items():
        (tmp_path / name).write_text(content)
    result = CommandLine({}).run("rules", "convert", "--stream=aws", str(tmp_path))
    assert result.code == ExitCode.CONFIG
    assert [name for name in files if name not in result.err] == ["a.yml", "b.yaml"]
    (tmp_path / "rules").write_text(result.out)
    first, second = load_rules(tmp_path / "rules").rules
    assert (first.name, second.name) == ("trail-stopped", "trail-stopped-2")
    assert (first.query, first.stream, first.severity) == ("eventName:StopLogging", ("aws",), "critical")
