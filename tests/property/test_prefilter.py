"""Search for false negatives in the prefilter. A node's scan shares it, so comparing with one cannot find them."""

from __future__ import annotations

import json

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from replicad.query.escapes import DISGUISE, LITERAL_RUN, readings_of
from replicad.query.regexes import compile_bytes_regex
from replicad.query.words import fold
from tests.support.texts import check_prefilter

PIECES = [
    *("an", "na", "i", "A", "61", "6E", "u00", "x", "1", "4", "0", "9", "7", *',.@- /;:="[]\\%#&\n', ".."),
    *("\\\\", "\\n", "\\t", "\\u0061", "\\U00000061", "\\141", "\\x6e", "%61", "%25", "#141", "#011"),
    *("&amp;", "&#97;", "&quot;", "&lt;", "&nbsp;", "\x1b[1m", *"\u200b\xad\xdf\xe9\u212a\uff41\u0301\u0307\xae删"),
    *(" cmd=", " acct=", " grp=", " a1=", " a1[0]=", "cmd", "\\=", "616E6E61"),
    *('"MESSAGE":[', "MESSAGE&quot;:[", "MESSAGE", "97,110,7"),
]
LINES = [
    "{}",
    "Failed password for invalid user {} from 192.0.2.7 port 22 ssh2",
    "<38>Mar 14 09:30:00 web sshd[7]: Failed password for {} from 2001:db8:0:0:1::1 port 22 ssh2",
    "Mar 14 09:30:00 web sshd[7]: Connection closed by invalid user {} 192.0.2.7 port 22 [preauth]",
    "Mar 14 09:30:00 web sudo: anna : TTY=pts/0 ; PWD=/ ; USER=root ; COMMAND={}",
    "Mar 14 09:30:00 web su: FAILED SU (to root) {} on pts/0",
    "Mar 14 09:30:00 web useradd[7]: new user: name={0}, UID=7, GID=7, home=/home/{0}, shell=/bin/sh, from=none",
    "Mar 14 09:30:00 web usermod[7]: add '{}' to shadow group 'adm'",
    "Mar 14 09:30:00 web groupmod[7]: group changed in /etc/group (group ops/7, new name: {})",
    "Mar 14 09:30:00 web gpasswd[7]: members of group ops set by root to bo,{}",
    "Mar 14 09:30:00 web passwd[7]: pam_unix(passwd:chauthtok): password changed for {}",
    "user {} added by root to group ops",
    "pam_unix(su:session): session opened for user {}",
    "session opened for user {}",
    '<34>1 2025-03-14T09:30:00Z web app 1 ID [a b="{}"] k=v',
    '192.0.2.7 - anna [14/Mar/2025:10:30:00 +0100] "GET /{} HTTP/1.1" 200 1 "-" "curl"',
    'h2 2025-03-14T09:30:00Z app/a/1 ::1:22 - -1 -1 -1 403 - 1 2 "GET http://a:80/{0} HTTP/2.0" "{0}" - - - "{0}"',
    "5e" * 32 + ' a [14/Mar/2025:09:30:00 +0000] ::1 anna 7 REST.GET.OBJECT {0} "GET /{0}" 200 - 1 1 1 1 "-" "{0}" -',
    '2025/03/14 09:30:00 [error] 7#7: *1 user "{}": password mismatch, client: 192.0.2.7, server: web',
    "type=EXECVE msg=audit(1741944600.123:7): a0={}",
    "type=USER_CMD msg=audit(1741944600.123:7): pid=1{}",
    "CEF:0|a|b|1|2|c|3|message={}",
    'level=info user="{}" a=b',
    '{{"a":"{}"}}',
    '{{"log.level":"{}"}}',
    '{{"__CURSOR":"s","MESSAGE":[{}]}}',
]
ENVELOPES = [
    {},
    {"event.action": "taken"},
    {"__CURSOR": "s", "SYSLOG_IDENTIFIER": "sshd", "_COMM": "sshd", "_UID": "0"},
    {"_TRANSPORT": "audit", "_AUDIT_ID": "7", "_SOURCE_REALTIME_TIMESTAMP": "1741944600123000"},
]
HEADERS = [{}, {"program": "sshd"}, {"program": "gpasswd"}, {"program": "login(pam_unix)"}]


@st.composite
def payloads(draw: st.DrawFn) -> bytes:
    line = draw(st.sampled_from(LINES)).format("".join(draw(st.lists(st.sampled_from(PIECES), max_size=6))))
    for envelope in draw(st.lists(st.sampled_from(ENVELOPES), max_size=2)):
        messages: list[dict[str, object]] = [{"MESSAGE": line}, {"log": line}]
        messages += [{"properties": {"log": line}}, {"properties.log": line}]
        line = json.dumps({**envelope, **draw(st.sampled_from(messages))}, ensure_ascii=False)
    return line.encode()


@settings(max_examples=10 * settings().max_examples)
@given(payloads(), st.sampled_from(HEADERS))
@example(b"MESSAGE&quot;:[97,110,7", {})
@example("ali\N{COMBINING DOT ABOVE}ce".encode(), {})
def test_prefilter_passes_a_record_for_its_words_and_values(payload: bytes, headers: dict[str, str]) -> None:
    check_prefilter(payload, headers)


@pytest.mark.parametrize("line", LINES)
@pytest.mark.parametrize("envelope", ENVELOPES)
def test_parsers_declare_their_computed_fields(line: str, envelope: dict[str, str]) -> None:
    for headers in HEADERS:
        check_prefilter(line.format("anna").encode(), headers)
        check_prefilter(json.dumps({**envelope, "MESSAGE": line.format("anna")}).encode(), headers)


def test_only_disguises_can_create_or_join_ascii_runs() -> None:
    """Try each code point after the letter that composes with the most marks, and after the one that absorbs a mark."""
    is_disguise = compile_bytes_regex(DISGUISE).search
    for code in (*range(0x80, 0xD800), *range(0xE000, 0x10000)):
        character = chr(code).encode()
        if not is_disguise(character):
            for reading in readings_of(b"a%bb i%bk" % (character, character)):
                assert set(LITERAL_RUN.findall(fold(reading))) <= {b"a", b"b", b"i", b"k"}, hex(code)
    assert all(is_disguise(bytes([first])) for first in range(0xF0, 0xF5))  # all code points in the other planes
