"""Tests for the query parser. A query must either mean what it appears to mean or fail with a suggested fix."""

from __future__ import annotations

import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from replicad.errors import BadRequest
from replicad.query.canonical import canonical_query
from replicad.query.conditions import EVERYTHING, During, HasField, HasId, HasValue
from replicad.query.grammar import GRAMMAR
from replicad.query.parser import MAX_CONDITIONS, MAX_LEVELS, MAX_QUERY_CHARS, parse_query, query_hints
from replicad.query.values import EqualsAddress
from tests.support.queries import NOON_MS, checked_parse

ROOT = Path(__file__).parents[3]

#: A query, and how it is understood.
CANONICAL_FORMS = r"""
a b AND c                               a AND b AND c
NOT a AND b OR c                        ((NOT a) AND b) OR (c)
a NOT(b OR c)                           a AND (NOT (b OR c))
(a)OR(b)                                a OR b
NOT NOT a                               NOT (NOT a)
-f:x -"a b" -(c)                        (NOT f:x) AND (NOT "a b") AND (NOT c)
ORDER NOTE ANDES OR:x "and"             ORDER AND NOTE AND ANDES AND OR:x AND "and"
f:-5 g:-rf h:(-1 OR -)                  f:"-5" AND g:"-rf" AND (h:"-1" OR h:"-")
f:system:node:*                         f:system:node:*
f:(a:b OR 09:30 OR http://x OR c:)      f:"a:b" OR f:"09:30" OR f:"http://x" OR f:"c:"
f:(a* NOT ab)                           f:a* AND (NOT f:ab)
f:(>1 <= 5)                             f:>1 AND f:<=5
f:[1 TO *] g:[* TO *]                   f:>=1 AND g:*
f:"a b*" g:a\ b** h:a\*                 f:"a b\*" AND g:a\ b* AND h:"a\*"
f:"a\"b\\" g:""                         f:"a\"b\\" AND g:""
f:O'Brien g:WS01$ h:*a,b*               f:"O'Brien" AND g:"WS01$" AND h:*a\,b*
f:(/a OR \/) /etc/shadow /etc/ssh/      (f:"/a" OR f:"/") AND "/etc/shadow" AND "/etc/ssh/"
uri:/api/*/secrets*                     uri:/api/*/secrets*
a\ b\:c:x \2fa:x k8s.io/name:x          a\ b\:c:x AND \2fa:x AND k8s.io/name:x
_exists_:(a OR b) \_exists_:c           (a:* OR b:*) AND \_exists_:c
fe80::1 ::1 2001:db8::/32               "fe80::1" AND "::1" AND 2001:db8::/32
ip:::1 ip:2001\:db8\:\:\/32 dc:(::1)    ip:::1 AND ip:2001:db8::/32 AND dc:(::1)
a\::a                                   a\::a
f:a b g:a* c h:*a* d                    f:a AND b AND g:a* AND c AND h:*a* AND d
NOT f:a AND b* NOT g:"a" c              (NOT f:a) AND b* AND (NOT g:a) AND c
NOT (a) f:a b @unparsed:true c*         (NOT a) AND f:a AND b AND @unparsed:true AND c*
0.0.0.0/0 "0.0.0.0/0" "a\*"             0.0.0.0/0 AND "0.0.0.0/0" AND "a\*"
f:2023-07-10 g:"2023-07-10"             f:[2023-07-10 TO 2023-07-10] AND g:"2023-07-10"
f:2023-99-10 g:2023\-07\-10             f:"2023-99-10" AND g:"2023-07-10"
NOT f:True g:"FALSE" h:true             (NOT f:True) AND g:FALSE AND h:true
f:="Ab" g:=A* h:=7 @author:=a           f:=Ab AND g:=A* AND h:7 AND @author:a
/ab+c/ f:/a "(b|c)\/ d/ g:a? b?         /ab+c/ AND f:/a "(b|c)\/ d/ AND g:a? AND b?
ann* *nna* rm*-rf                       ann* AND *nna* AND rm*-rf
@time:2026-12-01                        @time:(>=2026-12-01T00:00:00Z AND <2026-12-02T00:00:00Z)
@time:<=2026-12-01                      @time:<2026-12-02T00:00:00Z
@time:>2026-12-01                       @time:>=2026-12-02T00:00:00Z
@time:>"2026-12-01 13:00+01:00"         @time:>=2026-12-01T12:00:00.001Z
@time:>=2026-12-01T12:00:00.0005Z       @time:>=2026-12-01T12:00:00.001Z
@event_time:>=1796126400000500          @event_time:>=2026-12-01T12:00:00Z
@time:[1900-01-01 TO 9999-12-31]        @time:<253402300800000ms
"""

#: A query with § before its fault, and parts of the message.
REFUSALS = r"""
user §not found                 NOT   "not"
f:(a §Or b)                     OR   "Or"
rm §-rf                         NOT rf   "-rf"
§-5                             "-5"
§-fe80::1                       NOT fe80::1
f:(a* §-b:c)                    NOT b:c
f:(§-b)                         NOT b
§--since:1h                     "--since:1h"
a §--since 1h                   outside   "--since"
§--since=1h                     outside
f:*a §b*                        f:*a\ b*   AND b*
f:a §b*                         f:a\ b*
f:*a §b                         f:*a\ b
f:a §b * c AND d                f:a\ b\ *\ c for
NOT f:a §b                      f:"a b"   AND b
-f:a* §b                        f:a*\ b
NOT (c OR (f:a §b))             f:"a b"
"Delete§*"                      write Delete*   "Delete\*"
"for §* from"                   for\ *\ from   "for \* from"
§+a                             omit   "+a"
§!f:a                           NOT
f:§!a                           NOT
f:§NOT a                        NOT field:value
a b §OR c                       (a b) OR c   a (b OR c)
a §OR b NOT c                   (a OR b) c   a OR (b c)
f:a OR §b                       f:(a OR b)   ... OR (b)
NOT f:"a" OR §"b"               f:("a" OR "b")
f:(a §b)                        f:(a OR b)   f:"a b"
f:(a OR §g:"b")                 close
f:a§,b                          f:(a OR b)   "a,b"
f:(a§, b)                       f:(a OR b)
f:"a"§,"b"                      (a OR b)
§09:30:10                       "09:30:10"   \09:
§10.1.2.3:22                    "10.1.2.3:22"
aa§:bb:cc:dd:ee:ff              "aa:bb:cc:dd:ee:ff"
https§://example.org            "https://example.org"
std§::vector                    "std::vector"
error§: denied                  field:value   "error:"
user §: mira                    field:value
C:§\Windows                     "C:\\Windows"
f:"a§\nb"                       twice
f:CORP§\123                     twice
a§=b                            a:b   "a=b"
a§=="b c"                       a:"b c"
a§!=b                           NOT a:b
a§>=5                           a:>=5
a §> 5                          field:>5
a §= b                          field:value
a §&& b                         AND
a §| stats count                count
§{app="x"}                      field:value
f §IN (a b)                     (a OR b)   "IN"
f:a§;                           omit
f:§/tmp/                        "/tmp/"   /(tmp)/
src:§/etc OR dst:/              \/etc OR dst:/   regular expression
(a:§/etc) (b:x/)                for a path
f:(§/a OR /)                    for a path
f:§/a.*/i                       /(?i)a.*/
f:§/a(?=b)/                     RE2
f:§/a\\/b/                      \/ for a slash
f:/a+/ OR §/b+/                 f:(/a+/ OR /b+/)
@time:§/a+/                     range
f §=a                           field:value
f:=§(a OR b)                    single value
f:§.*admin                      regular expressions
failed§.*root                   failed*root
§^a                             regular expressions
f§?:a                           wildcards
a§~2                            pattern
"a b"§~2                        AND
f:§'a b'                        double quotes
§“a b”                          double quotes
"user"§:"mira"                  user.name:"value"
f:"a b"§*                       \ before each space
open§(x)                        quotes
a§[0].b:x                       a.b:value
f:§null                         NOT f:*   "null"
user.§*:mira                    without a field
_exists_:a§*                    wildcard
_exists_:§""                    empty
f:§{1 TO 5}                     [1 TO 5]
f:1§..5                         f:[1 TO 5]
f:[1 §to 5]                     [1 TO 5]
[error§]                        quotes
f:[§5 TO 1]                     [1 TO 5]
f:[§2026-12-02 TO 2026-12-01]   [2026-12-01 TO 2026-12-02]
f:[1 TO §2026-12-01]            both numbers
f:>§500ms                       without a unit
f:>§nan                         numbers
f:>§1e999999999                 exponent
f:[§10.0.0.1 TO 10.0.0.9]       network
@timestamp:>§now-1h             --since 1h
@time:>§2026                    2026-12-01
@time:§2026-02-30               2026-12-01
@time:§2026-12-01T12:00:00Z     @time:>=2026-12-01T12:00:00Z
@time:§*                        range
@event_time:§*                  @undated:false
@unparsed:§yes                  @unparsed:true
@encrypted:§*                   @encrypted:true
@system:§>0                     @system:true
ip:§10.1.2.3/8                  10.0.0.0/8   "10.1.2.3/8"
§2001:db8::1/32                 2001:db8::/32
ip:§10.0.0.0/33                 invalid IP network
ip:§10.0.0.0/255.0.0.0          10.0.0.0/8
ü §"..."                        no word
a §"b                           not closed
a §(b (c)                       not closed
a§)                             unmatched
(§)                             a condition
a AND§                          a condition
§OR a                           a OR b
f:>§                            a number
a§\                             \\
"""


def rows(table: str) -> list[list[str]]:
    return [re.split(" {3,}", line) for line in table.strip().splitlines()]


def refusal_of(query: str) -> BadRequest:
    with pytest.raises(BadRequest) as refusal:
        checked_parse(query)
    return refusal.value


@pytest.mark.parametrize(("query", "canonical"), rows(CANONICAL_FORMS))
def test_a_query_is_understood(query: str, canonical: str) -> None:
    assert canonical_query(checked_parse(query)) == canonical


@pytest.mark.parametrize(
    "row",
    [*rows(REFUSALS), ["§ \n", "write *"], ["f:a§\u200b", r"\u200b"], ["§\u2013f:a", "NOT"]],
    ids=lambda row: row[0],
)
def test_rejection_has_the_position_and_the_remedy(row: list[str]) -> None:
    marked, *remedies = row
    error = refusal_of(marked.replace("§", ""))
    assert error.offset == marked.index("§"), error
    for remedy in remedies:
        assert remedy in error.message


def test_quoted_pattern_or_network_gets_hint() -> None:
    pattern, network = (hint.text for hint in query_hints('NOT f:"a \x1b*" ip:(a OR "10.0.0.0/8")'))
    assert pattern.isprintable()
    assert r"write f:a\ " in pattern
    assert r'ip:10.0.0.0/8 for the network, or ip:"10.0.0.0\/8"' in network
    assert not query_hints(r'f:"*" f:"a\*" f:a* ip:"10.0.0.0\/8" ip:10.0.0.0/8 ip:"10.1.2.3"')


def test_conditions_have_the_forms_that_the_index_finds_fastest() -> None:
    assert parse_query("*") == EVERYTHING
    assert parse_query("@id:x") == HasId("x")
    assert parse_query("f:*") == HasField("f")
    assert parse_query("ip:10.1.2.3") == HasValue("ip", EqualsAddress("10.1.2.3"))
    assert parse_query("@time:2026-12-01T12:00:00.000Z") == During("@time", NOON_MS, NOON_MS + 1)


def test_the_size_of_a_query_is_limited() -> None:
    longest = "f:".ljust(MAX_QUERY_CHARS, "x")
    widest = "f:x " * MAX_CONDITIONS
    deepest = "NOT (" * MAX_LEVELS + "a" + ")" * MAX_LEVELS
    for query in (longest, widest, deepest):
        parse_query(query)
    assert refusal_of(longest + "x").offset == len(longest)
    assert "conditions" in refusal_of(widest + "x").message
    for query in (f"({deepest})", "(" * 2000 + "a" + ")" * 2000, "NOT " * 1000 + "a"):
        assert "levels" in refusal_of(query).message


def test_an_error_keeps_its_remedy_after_a_long_text() -> None:
    word = "\U00020000" * 1000
    assert refusal_of(f"{word}:{word} OR {word}").message.endswith("in the payload")


def test_threads_share_the_parser_and_its_results() -> None:
    queries = [" AND ".join([f"f:{number}"] * 100) for number in range(8)]
    with ThreadPoolExecutor(4) as threads:
        trees = list(threads.map(parse_query, queries))
    assert list(map(canonical_query, trees)) == queries
    assert parse_query(queries[0]) is trees[0]


def test_lark_is_not_loaded_before_the_length_is_checked() -> None:
    code = "import sys; sys.modules['lark'] = None; from replicad.query.parser import *; parse_query('a' * 5000)"
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert "more than 4096 characters" in ran.stderr


def test_documented_grammar_and_errors_match_parser() -> None:
    page = (ROOT / "docs/reference/search.md").read_text()
    assert f"```text{GRAMMAR}```" in page
    section = page.partition("\n### Rejected queries\n")[2].partition("\n#")[0]
    table = re.findall(r"^\| (`.+?) \|(.+)\|$", section, re.MULTILINE)
    assert len(table) > 10
    for refused, accepted in table:
        for query in re.findall("`(.+?)`", refused):
            refusal_of(query)
        for query in re.findall("`(.+?)`", accepted):
            checked_parse(query)
    assert refusal_of("verb:get,list").message in section


@pytest.mark.parametrize(("field", "value"), [("f", "a" * 100), ("f" * 100, "a"), ("f", "a\u00a0b")])
def test_quoted_value_hint_suggests_complete_queries(field: str, value: str) -> None:
    query = f'{field}:"{value}*"'
    [hint] = query_hints(query)
    prefix = hint.values["prefix"]
    assert parse_query(prefix + hint.values["escaped"]) == parse_query(query)
    assert hint.values["unquoted"].replace("\\", "") == f"{value}*"
