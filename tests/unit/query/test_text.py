"""Tests for text search, using realistic search terms and the payloads that they must and must not match."""

# ruff: noqa: RUF001 - letters that look like others are the subject

from __future__ import annotations

import json
import re
import unicodedata
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from replicad.client.streams import filter_of
from replicad.errors import BadRequest
from replicad.query.addresses import parse_address, parse_network
from replicad.query.compiler import condition_of
from replicad.query.filters import Filter
from replicad.query.text import Payload, Term, pattern_test
from tests.support.queries import event_with
from tests.support.texts import checked_accepts

Case = tuple[str, list[str], list[str]]


def in_json(text: str, levels: int = 1) -> str:
    for _ in range(levels):
        text = json.dumps({"log": text})
    return text


def auditd(text: str) -> str:
    return text.encode().hex().upper()


ESCAPES: list[Case] = [
    ("/etc/shadow", [f'type=USER_CMD cwd="/" cmd={auditd("cat /etc/shadow")} res=success'], []),
    ("/etc/shadow", [f"{key}={auditd('/etc/shadow')}" for key in ("name", "a2", "a12", "a1[0]")], []),
    ("/etc/shadow", ["exec?command=cat&command=%2Fetc%2Fshadow", "%252fetc%252fshadow", r'"\/etc\/shadow"'], []),
    ("*rm -rf*", ["proctitle=" + auditd("rm\0-rf\0/"), "rm%20-rf"], [f"sha1sum={auditd('rm -rf')}"]),
    ("abc", ["cmd=61626320"], ["name=616263", "a0=61626320e4b0"]),
    ("mira", ["Name:#011mira#011Domain:#011SHOP", r'"{\x22user\x22:\x22mira\x22}"', r"a\040mira"], ["#911mira"]),
    ("mira", [r"denied\nmira", in_json("denied\nmira", 2), in_json("INFO\tmira", 3)], []),
    ("mira", ["\x1b[1mm\x1b[0mira", "#033[31mmira", r"\033[2Kmira", "mi\u200bra", "mi\xadra", "a\u200bmira"], []),
    (
        "mira",
        ['{"MESSAGE":[27,91,109,109,105,114,97]}', '{"_CMDLINE": [7, 109, 105, 114, 97]}'],
        ['{"sizes":[109,105,114,97]}'],
    ),
    ("Jürgen", [r"- J\xC3\xBCrgen", r"J\303\274rgen", "J%C3%BCrgen", "J&#252;rgen", r"J\U000000fcrgen"], ["Jurgen"]),
    ("mira@example.org", ["?email=mira%40example.org", r'"\u003cmira@example.org\u003e"'], []),
    ("tom & jerry", ["Tom &amp; Jerry"], []),
    (r"SHOP\tina", [in_json(r"SHOP\tina"), r"user SHOP\tina", r"SHOP\x5Ctina", "SHOP%5Ctina"], []),
    ("ina", [], [in_json(r"SHOP\tina"), r"SHOP\x5Ctina"]),
    ("%2Fetc", ["a=%2Fetc"], ["/etc"]),
]
SCRIPTS: list[Case] = [
    ("ошибка", ["Ошибка входа", "ОШИБКА"], ["ошибками"]),
    ("σφάλματος", ["ΣΦΑΛΜΑΤΟΣ"], []),
    ("straße", ["STRASSE", "STRAẞE"], []),
    ("giriş yapıldı", ["GİRİŞ YAPILDI", "GİRİŞ YAPILDI".lower()], []),
    ("删除", ["管理员删除了订单"], ["除删"]),
    ("mira", ["用户mira登录失败", "ＭＩＲＡ", "Mira™", "mira가", "ผู้ใช้miraเข้า"], ["miraé"]),
    ("ログイン", ["ユーザーがログインしました", "ﾛｸﾞｲﾝ"], ["ロクイン"]),
    ("사용자", ["사용자가 삭제했습니다", unicodedata.normalize("NFD", "사용자를")], ["사용잔"]),
    ("ระบบ", ["เข้าสู่ระบบไม่สำเร็จ"], ["ระบบ้"]),
]
VALUES: list[Case] = [
    ("bravo", ["alpha.bravo.charlie"], []),
    (
        "0b1c2d3e-1111-4222-8333-444455556666",
        ["id=0B1C2D3E-1111-4222-8333-444455556666"],
        ["0b1c2d3e-1111-4222-8333-000000000000"],
    ),
    ("GigabitEthernet1/0/6", ["GigabitEthernet1/0/6 up"], ["GigabitEthernet3/0/42 up", "GigabitEthernet1/0/60 up"]),
    ('"user":"mira"', ['{"user":"mira"}', '{"user": "mira"}'], ['{"user":"mira-admin"}', '{"a":"asked user mira"}']),
    ("amount=-500", ["amount=-500", '{"amount": -500}'], ["amount=500", "amount=500 rest=-500"]),
    ("-500", ["a -500"], ["500", "500 -5000"]),
    ("../../etc", ["GET /../../etc/passwd", "..%2F..%2Fetc"], ["/etc", "../etc"]),
    ("ADMIN$", [r"\\host\admin$"], ["admin", "admin sysadmin$"]),
    (" .ssh\u200b", ["/root/.ssh/id"], ["ssh", "ssh .sshd"]),
    ("' OR '1", ["?id=1%27+OR+%271", "'\n  or '1", "' or '1"], ["a or '1"]),
    ("|  + sh", ["a |  + sh"], ["a | sh"]),
    (".ss*", [".ssh"], ["ssh"]),
    ("/etc/ssh/", ["/etc/ssh/a"], ["etc/ssh/", "/etc/ssh"]),
    ("€5", ["€5"], ["$5"]),
    ("web-7", ["web 7"], []),
]
ADDRESSES: list[Case] = [
    ("li@example.org", ["to=<li@example.org>", "Ask LI@Example.org.", "'li@example.org'", "给li@example.org发"], []),
    ("li@example.org", [], [f"{name}li@example.org" for name in ("mira.", "a_", "a+", "a-", "é", "é.", "o'")]),
    ("<li@example.org>", ["li@example.org"], ["li@example.org.example.net", "li@example.org-a.net", "li.example.org"]),
    ("*@example.org", ["mira.li@example.org", "li%40example.org"], ["li@example.org.example.net", "www.example.org"]),
    ("10.1.2.3", ["10.1.2.3:22", "::ffff:10.1.2.3", "IP 10.1.2.3.22 >", "from 10.1.2.3.", "outside:10.1.2.3/443"], []),
    ("10.1.2.3", ["unknown[10.1.2.3]", "a#01110.1.2.3", "来自10.1.2.3的", "１０．１．２．３"], []),
    ("10.1.2.3", [], ["09:30:10 1.2.3.4", "oid 1.3.6.10.1.2.3.9", "10.1.2.3.4.5", "10.1.2.30", "v10.1.2.3"]),
    ("::ffff:10.1.2.3", ["10.1.2.3"], []),
    ("10.0.0.0/8", ["Failed for root from 10.255.0.9 port 22", '{"ip":"10.0.0.0"}'], ["110.1.2.3 10", "10.1.2.256"]),
    ("198.51.100.0/24", ["from 198.51.100.7"], ["198.51.101.7"]),
    ("172.16.0.0/12", ["1.1.1.1 172.31.255.255 200.1.1.1"], ["172.15.255.255 172.32.0.0"]),
    ("0.0.0.0/0", ["1.2.3.4"], ["::1", "1.2.3"]),
    ("2001:db8::1", ["from 2001:db8::1", "[2001:DB8:0::1]:22", "2001:0db8:0:0:0:0:0:0001", "IPv6:2001:db8::1"], []),
    ("2001:db8::1", [f"2001:db8::1{end}" for end in (".", ".22", ": denied", "%eth0", ":54321", ":error")], []),
    ("2001:db8::1", ["2001%3Adb8%3A%3A1"], ["2001:db8:1::99", "2001:db8::1:5", "a:2001:db8::1", "2001:db8::1x"]),
    ("::1", ["addr:::1", "/0:0:0:0:0:0:0:1:8080"], ["fe80::1"]),
    ("64:ff9b::c000:207", ["64:ff9b::192.0.2.7"], []),
    ("::/0", ["fe80::"], ["09:30:10", "00:1a:2b:3c:4d:5e", "MD5" + ":12" * 16, "std::bad", "::ffff:1.2.3.4"]),
]
PATTERNS: list[Case] = [
    ("Delete*", ['{"eventName":"DeleteBucket"}', "delete"], ["undelete"]),
    ("failed pass*", ["Failed: password"], ["failedx password"]),
    ("*ШИБ*", ["ошибка"], []),
    ("rm*-rf", ["RM  -rf"], ["-rf rm"]),
    ("ab*ba", ["abba"], ["aba"]),
    ("/etc/*", ["cat /etc/passwd", "%2Fetc%2Fhosts"], ["/etcd/a", "and so on, etc."]),
    ("*../*", ["GET /%2e%2e/"], ["./"]),
    ("10.1.2.*", ["10.1.2.77"], ["10.1.22.7", "110.1.2.7", "9.10.1.2"]),
    ("10.*.*.*", ["10.1.2.3"], ["10.5 s. Done."]),
    ("10.1*", ["10.12.2.3", "version 10.1"], ["110.1.2.3", "9.10.1.2", "09:30:10.123"]),
]


@pytest.mark.parametrize(("text", "found", "not_found"), ESCAPES + SCRIPTS + VALUES + ADDRESSES + PATTERNS)
def test_a_text_finds_what_a_person_reads(text: str, found: list[str], not_found: list[str]) -> None:
    test = pattern_test(text.split("*"))
    found = found + [in_json(payload) for payload in found]  # as in an entry of the journal
    assert [payload for payload in [*found, *not_found, ""] if checked_accepts(test, payload.encode())] == found
    assert pattern_test(test.pieces) == test


@pytest.mark.parametrize(
    ("payload", "found", "not_found"),
    [
        (b"Order/4711 from 192.0.2.7", ["order 4711", "192.0.2.7", "FROM"], ["471", "4711 order", "192.0.2.70", "0.7"]),
        ("“anna”\u00a0müller—x".encode(), ["anna", "Müller", "MÜLLER", "anna müller x"], ["ann", "ller"]),
        (b"caf\xe9 root\xff\xfelogin", ["root login", "caf"], ["café"]),
        (json.dumps({"m": "failed\nroot é \U00020000"}).encode(), ["failed root", "é", "\U00020000"], ["root m"]),
        (json.dumps({"m": json.dumps("failed\nroot")}).encode(), ["root"], ["oot"]),
        (b"\x1b[31mERROR\x1b[0m disk", ["error disk"], ["rror"]),
        (json.dumps("\x1b[1;31mERROR").encode(), ["error"], ["rror"]),
        ("काम U\u0308ber ✔\ufe0fok “\u0301a =\u0338b".encode(), ["काम", "Über", "ok a b"], ["कीमा", "क", "ber"]),
        (rb"C:\new\user_name", ["C:\\new", "user", "name"], ["username"]),
        ("删除".encode() * 20, ["删除" * 20], ["删除" * 21]),
    ],
)
def test_a_text_is_found_as_whole_words(payload: bytes, found: list[str], not_found: list[str]) -> None:
    event = event_with(payload)
    assert [text for text in found + not_found if condition_of(Filter.of(text=text)).matches(event)] == found
    assert not condition_of(Filter.of(text=found[0])).matches(event_with(payload, encrypted=True))


@pytest.mark.parametrize(
    ("query", "found", "not_found"),
    [
        ("Delete*", [b'{"eventName":"DeleteBucket"}'], [b"undelete"]),
        ("10.0.0.0/8", [b'{"ip":"10.1.2.3"}', b"from 10.9.9.9 port 22"], [b"11.0.0.10"]),
        ("*@example.org", [b"li@example.org"], [b"li@example.org.example.net"]),
        ('"0.0.0.0/0"', [b"to 0.0.0.0/0", rb"0.0.0.0\/0"], [b"1.2.3.4", b"0.0.0.0:0", b"10.0.0.0/0"]),
        ('"10.1.2.3/22"', [b"outside:10.1.2.3/22"], [b"10.1.2.3"]),
        (r'"select \* from"', [b"SELECT * FROM a"], [b"select from", b"select a from"]),
        ("t:2023-07-10", [b'{"t":"2023-07-10"}', b'{"t":"2023-07-10T23:59:59Z"}'], [b'{"t":"2023-07-11"}']),
        ("mira OR bo", [b"login mira", b"login bo"], [b"login li"]),
        ("NOT healthz", [b"GET /admin"], [b"GET /healthz"]),
        ('user.name:"mira"', [b'{"user":{"name":"mira"}}', b'{"user":{"id":7,"name":"mira"}}'], [b'{"name":"mira"}']),
    ],
)
def test_a_query_has_the_syntax_of_other_tools(query: str, found: list[bytes], not_found: list[bytes]) -> None:
    condition = condition_of(Filter.of(query=query))
    assert [payload for payload in found + not_found if condition.matches(event_with(payload))] == found


def test_the_tables_of_the_documentation_are_true() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/search.md").read_text()
    section = page.partition("\n## Words\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(.+?)` \|(.+)\|(.+)\|$", section, re.MULTILINE)
    assert len(rows) > 10
    for query, *cells in rows:
        found, not_found = (re.findall("`(.+?)`", cell) for cell in cells)
        condition = condition_of(Filter.of(query=query))
        assert [text for text in found + not_found if condition.matches(event_with(text.encode()))] == found


def test_network_as_the_text_of_a_filter_is_rejected() -> None:
    with pytest.raises(BadRequest, match=r'query ::/0 to match .* query "::/0"'):
        condition_of(Filter.of(text="::/0"))


def test_query_with_a_minus_before_a_word_is_rejected() -> None:
    with pytest.raises(BadRequest, match="NOT"):
        condition_of(Filter.of(query="-healthz"))


@pytest.mark.parametrize("text", ["", "*", '"()"', "a " * 33, "a" * 1025, ["a"] * 17])
def test_text_without_words_or_with_too_many_is_rejected(text: str | list[str]) -> None:
    with pytest.raises(BadRequest, match=r"text.*; (specify|use|include) "):
        filter_of({"text": text}, default_stream="")


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("--", "include letters or digits"),
        ("**", "add some text"),
        ("10.1.2.3/22", 'write 10.1.0.0/22 to match the subnet, or "10.1.2.3/22"'),
        ('"user":{"name":"mira"', 'use the query user.name:"mira"'),
    ],
)
def test_text_that_cannot_be_matched_correctly_is_rejected(text: str, remedy: str) -> None:
    with pytest.raises(ValueError, match=remedy):
        pattern_test(text.split("*"))


@pytest.mark.parametrize(
    ("text", "terms"),
    [
        ("Failed pass*", [Term(b"failed"), Term(b"pass", is_prefix=True)]),
        ("*sr/local/bi*", [Term(b"local"), Term(b"bi", is_prefix=True)]),
        ("192.168.16.0/20", [Term(b"192"), Term(b"168")]),
        ("2001:db8:abcd::1", [Term(b"2001"), Term(b"abcd")]),
        ("*@example.org", [Term(b"example"), Term(b"org")]),
    ],
)
def test_the_index_gets_terms_to_look_up(text: str, terms: list[Term]) -> None:
    assert pattern_test(text.split("*")).terms() == terms


def test_a_payload_is_decoded_once_for_all_tests() -> None:
    payload = Payload(b"a%20b 10.1.2.3")
    assert pattern_test(["a"]).accepts(payload)
    payload.content = b""
    assert all(pattern_test(text.split("*")).accepts(payload) for text in ("b", "*a b*", "10.0.0.0/8"))


def test_the_last_of_many_addresses_is_found() -> None:
    payload = Payload(b" ".join(b"10.0.%d.%d" % divmod(number, 256) for number in range(9000)))
    assert pattern_test(["10.0.35.39"]).accepts(payload)
    assert not pattern_test(["10.0.35.40/29"]).accepts(payload)


def test_addresses_and_networks_have_one_form() -> None:
    assert parse_address("::ffff:a01:203") == parse_address("10.1.2.3") == ip_address("10.1.2.3")
    assert parse_address("FE80::1%eth0") == ip_address("fe80::1")
    assert parse_network("::ffff:10.0.0.0/104") == parse_network("10.1.2.3/8") == ip_network("10.0.0.0/8")
    for text in ("", "10.1.2", "10.1.2.3 ", "10.1.2.3\0", "\ud800:", "10.0.0.0/33", "a/8"):
        assert (parse_address(text), parse_network(text)) == (None, None)
