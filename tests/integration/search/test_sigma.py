"""Queries from pySigma's Lucene back end find their planted events, and no others."""

from __future__ import annotations

import pytest

from replicad.errors import BadRequest
from tests.support.queries import checked_parse, event_with

elasticsearch = pytest.importorskip("sigma.backends.elasticsearch", reason="only in the environment for development")
collection = pytest.importorskip("sigma.collection")

SPECIAL = r"""a+b-c=d&&e||!(f){g}[h]<i>^"j"~k:/l,'m';"""


def query_of(condition: str = "selection", **selections: object) -> str:
    rule = {"title": "Test", "logsource": {"product": "test"}, "detection": {**selections, "condition": condition}}
    [query] = elasticsearch.LuceneBackend().convert(collection.SigmaCollection.from_dicts([rule]))
    return str(query)


@pytest.mark.parametrize(
    ("key", "wanted", "planted", "other"),
    [
        ("verb", ["delete", "patch"], "patch", "deletecollection"),
        ("verb", "delete", "delete", "Delete"),  # unlike in Sigma, the case counts; search.md warns of it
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
def test_a_rule_on_a_field_finds_its_event(key: str, wanted: object, planted: object, other: object) -> None:
    condition = checked_parse(query_of(selection={key: wanted}))
    field = key.partition("|")[0]
    assert condition.matches(event_with({field: planted}))
    assert not condition.matches(event_with({field: other}))


def test_a_rule_with_keywords_and_exceptions_finds_its_events() -> None:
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


@pytest.mark.parametrize("selection", [{"command|re": "rm -r /etc"}, {"command|re": "for user:"}, {"command": "r?"}])
def test_a_rule_that_no_query_can_express_is_refused(selection: object) -> None:
    with pytest.raises(BadRequest):
        checked_parse(query_of(selection=selection))
