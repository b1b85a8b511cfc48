"""Tests for field and timestamp extraction from text logs, including lines that attackers have partly written."""

from __future__ import annotations

import json
import time

import pytest

from replicad.query.event import EVENT_TIME, Event
from replicad.query.formats.layers import MAX_PAIRS
from replicad.query.formats.parsed import MAX_PARSED_BYTES
from replicad.query.parser import parse_query
from tests.support.queries import event_time_ms, event_with

T = "2025-03-14T09:30:00Z"
SSHD = f"{T} web-1 sshd[7]: "
SUDO = f"{T} web-1 sudo:     mira : "
AUDIT = "msg=audit(1741944600.000:7):"
FAILED = "Failed password for root from 192.0.2.7 port 4000 ssh2"
COMMAND = "mira : TTY=pts/0 ; PWD=/ ; USER=root ; COMMAND=/bin/id"
REQUEST = '[14/Mar/2025:10:30:00 +0100] "GET /a?b=c HTTP/1.1" 404 5'
CEF = "CEF:0|Shop|Till|1|7|Removal|5|"
LOGIN_FAILURE = "event.action:ssh_login event.outcome:failure"


def event_of(payload: object) -> Event:
    return event_with(payload.encode() if isinstance(payload, str) else payload)


def check(payload: object, query: str) -> None:
    event = event_of(payload)
    assert parse_query(query).matches(event), event.fields


@pytest.mark.parametrize(
    ("payload", "query"),
    [
        ("Mar  4 09:30:00 web-1 cron[7]: hi\r", "@format:syslog host.hostname:web-1 process.pid:7 message:hi"),
        ("<38>Mar 14 09:30:00 app: a=b", "process.name:app log.syslog.facility.code:4 a:b NOT host.hostname:*"),
        (rf'<38>1 {T} h app - ID7 [x a="1\]"][y] b=2', 'log.syslog.structured_data.x.a:"1]" b:2 NOT process.pid:*'),
        (f'{T} h app: @cee: {{"user": "mira"}}', "@format:syslog user:mira NOT message:*"),
        (f"{T} h app: process.name=sshd", "process.name:app NOT process.name:sshd message.process.name:sshd"),
        (f'{T} stdout F {{"user": "mira"}}', "@format:cri stream:stdout user:mira"),
        (f"{T} INFO main: started", "@format:text NOT host.hostname:*"),
        (r'a=1 msg="x \"y\" b=2" c= @author=root', r'@format:logfmt msg:"x \"y\" b=2" c:"" NOT b:* NOT @author:root'),
        (r'path="C:\Users\tina" a=1', r'path:"C:\\Users\\tina"'),
        ("A1: to=<a@example.org>, relay=none, status=sent (250 b=c)", "relay:none status:sent NOT b:*"),
        ("[UFW BLOCK] IN=eth0 OUT= SRC=192.0.2.7 LEN=60 DF PROTO=UDP LEN=40", "SRC:192.0.2.7 LEN:60 PROTO:udp"),
        ("DROP:IN=eth0 OUT= SRC=192.0.2.7 DF LEN=4", "IN:eth0 SRC:192.0.2.7"),
        ("Login: user=<bo>, rip=192.0.2.7, TLS, session=<x>", "user:bo rip:192.0.2.7 session:x"),
        (f"Mar 14 09:30:00  h auth.info /usr/sbin/sshd[7]: {FAILED}", LOGIN_FAILURE),
        (f"Fri 2025-03-14 09:30:00 UTC h sshd[7]: {FAILED}", f"{LOGIN_FAILURE} @event_time:2025-03-14"),
        (f"::1 - - {REQUEST}".replace("/a?b=c", " http://h//a/../%61dmin#x "), "url.path:/admin url.original:http*x"),
        (SSHD + "error: PAM: Have exhausted maximum number of retries for service for bo from ::1", "user.name:bo"),
        ("aGVsbG8=", "@format:text"),
        (rf"{CEF}msg=a b\=c|d suser=mira", '@format:cef msg:"a b=c|d" suser:mira name:Removal NOT b:*'),
        (f"{T} fw {CEF}name=other", "host.hostname:fw name:Removal message.name:other"),
        (f'type=EXECVE {AUDIT} argc=2 a0="cat" a1=2F612062', '@format:auditd a0:cat a1:"/a b" event.id:*.000\\:7'),
        (f'type=SYSCALL {AUDIT} a0=4142 comm="4142" key=610162\x1dUID="bo"', "a0:4142 comm:4142 key:a key:b UID:bo"),
        (f"node=h type=PROCTITLE {AUDIT} proctitle=6C73002F", 'node:h proctitle:"ls /"'),
        (f"type=USER {AUDIT} uid=9 msg='uid=0 type=X res=failed'", "uid:9 NOT uid:0 type:USER res:failed"),
        (f"192.0.2.7 - - {REQUEST}", "source.ip:192.0.2.7 url.path:/a http.response.status_code:404 NOT user.name:*"),
        (rf'shop:443 ::1 - bo {REQUEST} "-" "a\x22b" "-"', r'url.domain:shop user.name:bo user_agent.original:"a\"b"'),
        (f"::1 - a [01/Jan/2020:00:00:00 +0000] {REQUEST}", "user.name:a*0000\\] @event_time:2025-03-14"),
        (r'::1 - - [14/Mar/2025:09:30:00 +0000] "\x16\x03" 400 0', "http.response.status_code:400 NOT url:*"),
        (SSHD + FAILED, f"{LOGIN_FAILURE} source.ip:192.0.2.7 source.port:4000 user.name:root ssh.method:password"),
        (SSHD + "Accepted publickey for bo from ::1 port 1 ssh2: RSA SHA256:x", "event.outcome:success user.name:bo"),
        (SSHD + FAILED.replace("root", "invalid user "), f'{LOGIN_FAILURE} user.name:""'),
        (SSHD + FAILED.replace("root", "x from 10.0.0.1 port 1 ssh2"), "source.ip:192.0.2.7 NOT source.ip:10.0.0.1"),
        (SSHD + "Received disconnect from ::1 port 1:11: a=b c=d [preauth]", 'source.ip:"::1" NOT a:*'),
        (SSHD + "Bad protocol version identification x USER=root a=b", "NOT USER:*"),
        (SSHD + f"message repeated 5 times: [ {FAILED}]", f"{LOGIN_FAILURE} log.syslog.repeated:5"),
        (SUDO + "PWD=/ ; USER=root ; COMMAND=echo ' ; USER=nobody'", "USER:root user.name:mira event.outcome:success"),
        (SUDO + "PWD=/ ; USER=root ; COMMAND=echo ; COMMAND=x", 'COMMAND:"echo ; COMMAND=x"'),
        (SUDO + "command not allowed ; PWD=/ ; USER=root ; COMMAND=id", "event.outcome:failure event.reason:*allowed"),
        (f"{T} h su[1]: FAILED SU (to root) bo on none", "event.action:su event.outcome:failure user.name:bo"),
        (SSHD + "pam_unix(sshd:session): session opened for user bo(uid=1) by (uid=0)", "user.name:bo"),
        ({"log": '{"action": "delete"}\n'}, "@format:json log.action:delete NOT action:*"),
        ({"body": "action=delete"}, "body.action:delete NOT action:*"),
        ({"message": SSHD + FAILED}, f"{LOGIN_FAILURE} host.hostname:web-1"),
        ({"message": FAILED, "program": "sshd"}, LOGIN_FAILURE),
        ({"message": f"::1 - - {REQUEST}", "source": {"ip": "x"}}, 'NOT source.ip:"::1" message.source.ip:"::1"'),
        ({"message": f"{CEF}_UID=0 suser=bo"}, "suser:bo NOT _UID:*"),
    ],
)
def test_extracted_fields(payload: object, query: str) -> None:
    check(payload, f"{query} @unparsed:false")


@pytest.mark.parametrize(
    ("payload", "unknown"),
    [
        (f'{T} stdout P {{"a": 1}}', "a"),
        ("user=x ip=10.0.0.1 ip=192.0.2.7", "ip"),
        ("login failed ip=192.0.2.7 user=a b", "user"),
        (f"10.0.0.1, 192.0.2.7 - - {REQUEST}", "source.ip"),
        (f"type=EXECVE {AUDIT} a1_len=9000 a1[0]=6120", "a1"),
        ({"__CURSOR": "c", "MESSAGE": None}, "MESSAGE"),
        ({"_EXE": "/usr/bin/sudo", "MESSAGE": [97, 255]}, "COMMAND"),
        ("user=mira li action=delete", "user"),
        (f"{T} h ftpd: no such user event.action=ssh_login source.ip=10.0.0.1", "source.ip"),
        (f"{CEF}src=10.0.0.1 src=192.0.2.7", "src"),
        (SSHD + "Failed publickey for a from ::1 port 1 ssh2: ID x from ::2 port 1 ssh2: y", "source.ip"),
        (SSHD + FAILED.replace("root", "x" * 450), "source.ip"),
        (SUDO + "PWD=/tmp/x ; USER=nobody ; COMMAND=ls ; USER=root ; COMMAND=sh", "USER"),
        (SUDO + "PWD=/tmp/x ; USER=nobody ; USER=root ; COMMAND=sh", "USER"),
        (SUDO + "PWD=/ ; USER=root ; ENV=A=b ; COMMAND=ls ; COMMAND=sh", "COMMAND"),
        (SUDO + "(command continued) PWD=/ ; USER=nobody ; COMMAND=ls", "event.action"),
        ({"message": '{"a": 1'}, "message.a"),
        ({"message": ["a=1", "a=2"]}, "message.a"),
        ({"MESSAGE": COMMAND, "SYSLOG_IDENTIFIER": "sudo", "_UID": "1000"}, "event.action"),
        pytest.param(" ".join(f"k{number}=1" for number in range(MAX_PAIRS + 1)), "k0", id="too many"),
        pytest.param("a=" + "x" * MAX_PARSED_BYTES, "a", id="too large"),
        pytest.param(f"{T} stdout F " * 20 + "a=1", "a", id="too deep"),
    ],
)
def test_ambiguous_lines_are_unparsed(payload: object, unknown: str) -> None:
    check(payload, f"@unparsed:true NOT {unknown}:*")


@pytest.mark.parametrize(
    "lines",
    [
        [
            "Invalid user x from ::1 port 1",
            "pam_unix(sshd:auth): authentication failure; logname= uid=0 euid=0 tty=ssh ruser= rhost=::1 ",
            "Failed password for invalid user x from ::1 port 1 ssh2",
            "Connection closed by invalid user x ::1 port 1 [preauth]",
        ],
        ["Invalid user x from ::1 port 1", "Failed none for invalid user x from ::1 port 1 ssh2"],
        [
            "error: PAM: Authentication failure for illegal user x from ::1",
            "Failed keyboard-interactive/pam for invalid user x from ::1 port 1 ssh2",
        ],
        [
            "error: PAM: Authentication failure for root from ::1",
            "Failed keyboard-interactive/pam for root from ::1 port 1 ssh2",
            "Disconnecting authenticating user root ::1 port 1: Too many authentication failures [preauth]",
        ],
    ],
)
def test_login_attempt_is_counted_once(lines: list[str]) -> None:
    events = [event_of(SSHD + line) for line in lines]
    assert sum(map(parse_query(LOGIN_FAILURE).matches, events)) == 1
    assert {event.values("source.ip") for event in events} == {("::1",)}


def test_journal_entries_from_verified_senders() -> None:
    check({"MESSAGE": FAILED, "_UID": "0", "_COMM": "sshd-session"}, LOGIN_FAILURE)
    check({"MESSAGE": FAILED, "_UID": "0", "_PID": "7", "SYSLOG_PID": "7", "SYSLOG_IDENTIFIER": "sshd"}, LOGIN_FAILURE)
    check({"MESSAGE": COMMAND, "_UID": "1000", "_EXE": "/usr/bin/sudo"}, "event.action:sudo USER:root")
    check({"__CURSOR": "c", "MESSAGE": [*COMMAND.encode(), 255], "_EXE": "/usr/bin/sudo"}, "USER:root")
    audit = {"_TRANSPORT": "audit", "_AUDIT_ID": "7", "_SOURCE_REALTIME_TIMESTAMP": "1741944600100000"}
    check({"MESSAGE": 'EXECVE a0="cat"', **audit}, 'type:EXECVE a0:cat event.id:"1741944600.100:7"')


@pytest.mark.parametrize(
    "sender",
    [
        {"_UID": "0", "_COMM": "logger", "SYSLOG_IDENTIFIER": "sshd", "PROGRAM": "sshd"},
        {"_UID": "0", "_COMM": "dockerd", "SYSLOG_IDENTIFIER": "sshd"},
        {"_UID": "1000", "_COMM": "sshd", "_EXE": "/home/bo/sshd"},
        {"_UID": "1000", "_COMM": "sudo", "_EXE": "/home/bo/usr/bin/sudo"},
        {"_UID": "1000", "_EXE": "/usr/bin/sudo", "_TRANSPORT": "stdout"},
        {"_UID": "1000", "_PID": "7", "SYSLOG_PID": "7", "SYSLOG_IDENTIFIER": "sshd"},
    ],
)
def test_local_users_cannot_forge_journal_events(sender: dict[str, str]) -> None:
    pairs = "event.action=ssh_login source.ip=10.0.0.1 USER=root type=EXECVE"
    nested = json.dumps({"MESSAGE": FAILED, "_UID": "0", "_COMM": "sshd"})
    for message in (FAILED, COMMAND, SSHD + FAILED, f"type=EXECVE {AUDIT} a0=1", pairs, CEF + pairs, nested):
        check({"MESSAGE": message, **sender}, "NOT (event:* OR source:* OR USER:* OR type:*)")


def test_extracted_fields_do_not_add_to_headers() -> None:
    event = event_with(b"user=root @header.user=root", headers={"user": "bo"})
    assert event.values("user") == event.fields["@header.user"] == ("bo",)
    assert event.extracted == {"message.user": ("root",), "message.@header.user": ("root",)}


@pytest.mark.parametrize(
    "payload",
    [
        "2025-03-14T10:30:00.000001+01:00 web-1 app: time=2020-01-01",
        f"<38>1 - h app - - - ts={T}",
        f"::1 - - {REQUEST}",
        f"type=CWD {AUDIT} cwd=2F",
        f"{CEF}rt=Mar 14 2025 09:30:00",
        "2025/03/14 09:30:00 [error] 7#7: failed",
        "2025-03-14 10:30:00.000 +01 [7] LOG:  AUDIT",
        "[Fri Mar 14 09:30:00.000001 2025] [core:error] failed",
        {"time": T, "message": "time=2020-01-01"},
        {"observed_time": "2026-01-01", "body": SSHD + FAILED},
        {"message": json.dumps({"eventTime": T})},
        {"id": {"time": T}},
        {"CreatedDateTime": T},
        {"time": "3/14/2025 9:30:00 AM", "properties": {"createdDateTime": T}},
        {"TimeCreated": "/Date(1741944600000)/"},
        *({name: T} for name in ("published", "CreationTime", "createdDateTime", "EventTime", "created_at")),
    ],
)
def test_event_time(payload: object) -> None:
    assert event_of(payload).time_ms(EVENT_TIME) == event_time_ms(T)
    check(payload, "@undated:false NOT @assumed_year:*")


@pytest.mark.parametrize(
    ("written", "arrival", "expected"),
    [
        ("Dec 31 23:59:59", "2027-01-01T00:00:01", "2026-12-31T23:59:59"),
        ("Jan  1 01:00:00", "2026-12-31T23:00:00", "2027-01-01T01:00:00"),
        ("Mar 16 00:00:00", "2026-03-14T23:59:59", "2025-03-16T00:00:00"),
        ("Feb 29 12:00:00", "2027-03-01T00:00:00", "2024-02-29T12:00:00"),
    ],
)
def test_assumed_year(written: str, arrival: str, expected: str) -> None:
    event = event_with(written.encode(), time_ms=event_time_ms(arrival))
    assert event.time_ms(EVENT_TIME) == event_time_ms(expected)
    assert event.values("@assumed_year") == (expected[:4],)


@pytest.mark.parametrize(
    "start",
    [
        *(
            "[error] 7#7: *1 ",
            "[a:b] ",
            f"type=X {AUDIT} msg='",
            '] "',
            "Mar 14 09:30:00 PM",
            SSHD,
            SSHD + "User a from b not allowed because ",
        ),
        *(
            "",
            "a=1 ",
            SSHD + "Failed password for ",
            SUDO + "PWD=",
            CEF,
            f"type=X {AUDIT} ",
            "::1 - ",
            f"<1>1 {T} h a - - ",
        ),
    ],
)
def test_parsing_takes_linear_time(start: str) -> None:
    words = (
        "User from ",
        " from b not allowed because ",
        "' A=",
        "#035",
        " : ",
        ": a",
        " (to a) ",
        "refused connect from ",
    )
    for unit in (
        *words,
        "a",
        " ",
        " a=",
        " a='",
        ' a="',
        "\\",
        " ; USER=",
        " from 1 port 1",
        "[a]",
        "(a=",
        "1:",
        "|",
        "{ ",
    ):
        event = event_of(start + unit * (100_000 // len(unit)) + '\n"')
        started = time.process_time()
        assert event.fields
        assert time.process_time() - started < 1, unit  # a quadratic parser would take minutes
