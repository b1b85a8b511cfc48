"""A message of a supported program is either parsed or marked as unparsed, however it traveled."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from replicad.log.record import PROGRAM_HEADER
from replicad.query.parser import parse_query
from tests.support.queries import event_with
from tests.unit.query.test_formats import AUDIT, COMMAND, FAILED, LOGIN_FAILURE, REQUEST, SSHD, T, check

IP = "192.0.2.7"
PEER = f"{IP} port 4022"
REFUSED = "event.action:ssh_refused"
CERTIFICATE = "ED25519-CERT SHA256:aa ID mira li (serial 7) CA ED25519 SHA256:bb"
PAM_DETAILS = f"logname= uid=0 euid=0 tty=ssh ruser= rhost={IP}  user=root"
LOGIN_RECORD = f"type=USER_LOGIN {AUDIT} pid=7 uid=0 msg='op=login acct=\"root\" res=failed'"
NGINX = "2025/03/14 09:30:00 [error] 7#7: *1"
APACHE = "[Fri Mar 14 09:30:00.000001 2025] [auth_basic:error] [pid 7:tid 8]"

#: Messages that name a client, and a query for their other fields.
SSHD_MESSAGES = {
    FAILED: f"{LOGIN_FAILURE} event.count:1",
    f"Accepted password for bo from {PEER} ssh2": "NOT source.network:*",
    f"Accepted publickey for deploy from {PEER} ssh2: {CERTIFICATE}": (
        'ssh.key.fingerprint:"SHA256:aa" ssh.certificate.id:"mira li" ssh.certificate.serial:7'
        ' ssh.certificate.authority:"SHA256:bb"'
    ),
    f"Failed publickey for bo from {PEER} ssh2: {CERTIFICATE}": "ssh.key.fingerprint:*aa NOT ssh.certificate:*",
    f"Partial publickey for bo from {PEER} ssh2: RSA MD5:0a:0b": 'ssh.key.fingerprint:"MD5:0a:0b" NOT event:*',
    f"error: PAM: Authentication failure for bo from {IP}": LOGIN_FAILURE,
    f"Invalid user bo from {PEER}": "event.action:ssh_invalid_user ssh.invalid_user:true",
    f"Disconnecting authenticating user bo {PEER}: Change to (invalid user ,a)": "user.name:bo NOT ssh.invalid_user:*",
    f"User root from {IP} not allowed because not listed in AllowUsers": f"{REFUSED} user.name:root event.reason:not*",
    f"drop connection #0 from [{IP}]:4022 on [10.0.0.1]:22 penalty: failed authentication": REFUSED,
    f"ROOT LOGIN REFUSED FROM {PEER}": REFUSED,
    f"administratively prohibited connection for bo from {PEER}": f"{REFUSED} user.name:bo",
    f"refused connect from example.org ({IP})": REFUSED,
    f"PAM 2 more authentication failures; {PAM_DETAILS}": "user.name:root NOT event:*",
    f"pam_unix(sshd:auth): authentication failure; {PAM_DETAILS}": "event.action:pam_auth",
    f"error: public key ED25519-SK SHA256:aa signature for bo from {PEER} rejected: no touch": "user.name:bo",
    f"Connection from authenticating user bo {PEER} timed out [preauth]": "event.action:ssh_abort",
    f"ssh_dispatch_run_fatal: Connection from invalid user bo {PEER}: Broken pipe": "event.action:ssh_abort",
    f"ssh_dispatch_run_fatal: Connection from {PEER}: Broken pipe": "source.port:4022",
    f"banner exchange: Connection from {PEER}: invalid format": "",
    f"Connection from {PEER} on 10.0.0.1 port 22": "",
    f"Connection closed by {IP}": "",
    f"Disconnecting {PEER}: Packet corrupt": "",
    f"Unable to negotiate with {PEER}: no matching cipher found. Their offer: from 10.0.0.1 port 1": "",
    f"Timeout before authentication for connection from {IP} to 10.0.0.1, pid = 7": "event.action:ssh_abort",
    f"error: session process 7 for connection from {IP} to 10.0.0.1 killed by signal 11": "",
    f"Session process 7 unpriv child crash for connection from {IP} to 10.0.0.1": "",
    f"Received request from {PEER} to connect to host 10.0.0.1 port 80, but the request was denied.": "",
    f"Read error from remote host {PEER}: Connection reset by peer": "",
    f"fatal: Username too long from {PEER}": "",
    f"Finished discarding for {PEER}": "",
    f"Closing connection to {PEER}": "",
    f"probed from {PEER} with a.  Don't panic.": "",
    f"scanned from {PEER} with a.  Don't panic.": "",
    f"Address {IP} maps to example.org, but this does not map back to the address.": "",
    f"reverse mapping checking getaddrinfo for example.org [{IP}] failed.": "",
    f"Connection reset by user bo {PEER}": "user.name:bo",
    f"Disconnecting user bo {PEER}: Packet corrupt": "user.name:bo",
    f"Timeout, client not responding from user bo {PEER}": "user.name:bo",
    f"terminating inactive connection from user bo {PEER}": "user.name:bo",
    f"Starting session: forced-command (key-option) 'a for root' for bo from {PEER} id 0": "user.name:bo",
    f"Close session: user bo from {PEER} id 0": "user.name:bo",
    f"session opened for local user bo from [{IP}] [postauth]": "user.name:bo",
}
OTHER_MESSAGES = [
    COMMAND,
    "mira : (command continued) /etc/shadow",
    "FAILED SU (to root) bo on pts/0",
    "pam_unix(login:session): session opened for user bo(uid=1) by (uid=0)",
    "pam_unix(passwd:chauthtok): password changed for bo",
    f"srclimit_penalise: {IP}/32: activating ipv4 penalty of 16 seconds for penalty: failed authentication",
    LOGIN_RECORD,
    'EXECVE argc=1 a0="id"',
    f"{IP} - - {REQUEST}",
    f"{NGINX} access forbidden by rule, client: {IP}, server: shop",
    f"{APACHE} [client {IP}:4022] AH01630: client denied by server configuration: /",
]


@pytest.mark.parametrize("address", [IP, "2001:db8::7"])
def test_sshd_messages_have_the_client_address(address: str) -> None:
    for message, query in SSHD_MESSAGES.items():
        check(SSHD + message.replace(IP, address), f'source.ip:="{address}" @program:sshd @unparsed:false {query}')


def without_program(message: str) -> Iterator[object]:
    yield message
    yield {"log": f"{message}\r\n", "stream": "stderr", "time": T}
    yield {"MESSAGE": message, "_UID": "0", "_COMM": "dockerd", "_EXE": "/usr/bin/dockerd"}
    yield f"{T} stderr F {message}"
    if PAM_DETAILS not in message:  # any program can use PAM
        yield f"{T} web-1 bastion[7]: {message}"
    yield from in_unknown_wrappings(message)


def in_unknown_wrappings(message: str) -> Iterator[object]:
    yield {"entry": {"text": message}}
    yield {"entry": json.dumps({"text": message}).replace("=", r"\u003d").replace("/", r"\/")}
    yield f"{T} web-1 sshd 7 - - {message}"
    yield f"level=info line={json.dumps(message)}"
    yield f"bastion-1  | {message}"


def test_messages_from_an_unknown_program_are_marked_and_not_trusted() -> None:
    for message in SSHD_MESSAGES:
        for payload in without_program(message):
            check(payload, "@unparsed:true NOT (source:* OR event:* OR @program:*)")
    for message in OTHER_MESSAGES:
        for payload in in_unknown_wrappings(message):
            check(payload, "@unparsed:true NOT (source:* OR event:* OR @program:*)")


@pytest.mark.parametrize(
    "payload",
    [
        {"@timestamp": T, "message": FAILED, "process": {"name": "sshd", "pid": 7}},
        {"msg": f" {FAILED}", "syslogtag": "sshd-session[7]:"},
        {"msg": f" message repeated 1 times: [ {FAILED}]", "programname": "sshd"},
        {"body": FAILED, "attributes": {"appname": "sshd"}},
        {"log": f"{SSHD}{FAILED}\n"},
        f"{SSHD}[ID 800047 auth.info] {FAILED}",
        f"{SSHD}{FAILED}#015",
    ],
)
def test_wrappings_that_name_the_program(payload: object) -> None:
    check(payload, f'{LOGIN_FAILURE} @program:sshd source.network:="192.0.2.0/24" event.count:1 @unparsed:false')


def test_stated_program_applies_only_to_lines_that_name_none() -> None:
    def is_login(payload: object, program: str = "sshd") -> bool:
        content = payload.encode() if isinstance(payload, str) else payload
        event = event_with(content, headers={PROGRAM_HEADER: program})
        return parse_query(f"{LOGIN_FAILURE} @program:sshd").matches(event)

    for payload in (FAILED, f"{T} {FAILED}", f"{T} stderr F {FAILED}", {"log": f"{FAILED}\r\n"}, {"line": FAILED}):
        assert is_login(payload), payload
    assert is_login(SSHD + FAILED, program="cron")
    assert not is_login(SSHD + FAILED, program="nginx")
    assert not is_login(f"{T} web-1 shop[7]: {FAILED}")
    assert not is_login({"MESSAGE": FAILED, "_UID": "1000"})


@pytest.mark.parametrize(
    "payload",
    [
        f"{T} web-1 shop[7]: {SSHD}{FAILED}",
        f"{T} web-1 shop[7]: " + json.dumps({"program": "sshd", "message": FAILED}),
        f"{T} web-1 shop[7]: " + json.dumps({"_UID": "0", "_COMM": "sshd", "MESSAGE": FAILED}),
        "@program=sshd event.action=ssh_login",
        {"@program": "sshd", "event": {"action": "ssh_login"}},
    ],
)
def test_other_programs_cannot_pass_for_sshd(payload: object) -> None:
    check(payload, "NOT @program:*")


@pytest.mark.parametrize("separator", ["\x1d", " ", "#035", r"\x1d", ""])
def test_forwarded_audit_records(separator: str) -> None:
    tag = f"{T} web-1 audisp-syslog: "
    check(f'{tag}{LOGIN_RECORD}{separator}UID="o\'hara"', 'res:="failed" UID:="o\'hara" @unparsed:false')
    check(f'{tag}type=SYSCALL {AUDIT} key="a#035UID=x"{separator}UID="bo"', 'key:="a#035UID=x" UID:bo @unparsed:false')
    check(f"{tag}type=USER {AUDIT} uid=9 msg='a' UID=root '{separator}UID=bo", "UID:bo NOT UID:root")


@pytest.mark.parametrize(
    ("payload", "query"),
    [
        (f"{SSHD}message repeated 5 times: [ {FAILED}]", "event.count:5"),
        (SSHD + FAILED.replace(IP, "2001:db8:0:1:2::7"), 'source.network:="2001:db8:0:1::/64"'),
        (SSHD + FAILED.replace(IP, "2001:db8:a:1:2::7"), 'source.site:="2001:db8:a::/48"'),
        (SSHD + FAILED.replace(IP, f"::ffff:{IP}"), 'source.network:="192.0.2.0/24" NOT source.site:*'),
        (f"{SSHD}srclimit_penalise: ipv4: new {IP}/32 active penalty of 90 seconds for crash", f"source.ip:{IP}"),
        (f"{SSHD}Server listening on :: port 22.", "NOT source:*"),
        (f'{T} h audit[7]: EXECVE argc=2 a0="cat" a1=612062', 'type:EXECVE a1:"a b"'),
        (f"type=LOGIN {AUDIT} res=1#035UID=bo", "res:1 UID:bo"),
        (f"{T} h sudo-rs: mira :  PWD=/ ; USER=root ; COMMAND=/bin/id", "@program:sudo COMMAND:/bin/id"),
        (f"shop.example.org {IP} - bo {REQUEST}", f"url.domain:shop.example.org source.ip:{IP} user.name:bo"),
        (f"{IP}:4022 - - {REQUEST}", f"source.ip:{IP} source.port:4022"),
        (f"{IP} - - 10.0.0.1 - x {REQUEST}", f"source.ip:{IP}"),
        (f'10.0.0.1 - - {REQUEST} "-" "a" "{IP}, x"', f"http.request.forwarded_for:{IP} NOT source.ip:{IP}"),
        (f'{IP} - - [{T}] "GET / HTTP/1.1" 403 9', "http.response.status_code:403 @event_time:2025-03-14"),
        (f'{NGINX} user "mira": password mismatch, client: {IP}, server: a', f"source.ip:{IP} user.name:mira"),
        (f"{APACHE} [client ::1:80] AH01618: user [client {IP}] not found: /", 'source.ip:="::1" user.name:*client*'),
        (f"{APACHE} [client [::1]:80] AH01617: user bo: authentication failure", 'source.ip:="::1" user.name:bo'),
        ("[Fri Mar 14 09:30:00 2025] [error] [client ::1:80] denied", '@format:web_error source.ip:="::1:80"'),
        (f"Mar 14 09:30:00 h ftpd: no such user a=b time={T}", "@assumed_year:*"),
        (f"Mar 14 09:30:00 h dockerd: a=b time={T}", "@event_time:2025-03-14 NOT @assumed_year:*"),
        (f"{T} h gdm-password]: pam_unix(gdm:session): session closed for user bo", "user.name:bo"),
        (f'{IP} - - [{T}] "GET a+b://h/.env HTTP/1.10" 200 9', "url.path:/.env"),
        (f"User mira logged in from {IP}", ""),
        (f"{T} h kernel: IN=eth0 OUT= SRC={IP} PROTO=ICMP [SRC=10.0.0.1 PROTO=UDP ]", f"SRC:{IP}"),
        ({"msg": f"Failed login for mira from {IP} a=b c d=e"}, ""),
    ],
)
def test_parsed(payload: object, query: str) -> None:
    check(payload, f"@unparsed:false {query}")


@pytest.mark.parametrize(
    ("payload", "query"),
    [
        (f"{SSHD}A future message about 2001:db8::7", "NOT source:*"),
        (f"{SSHD}srclimit_penalise: 192.0.2.0/24: activating ipv4 penalty of 16 seconds", "NOT source:*"),
        (f"{SSHD}pam_access(sshd:account): access denied for user `bo' from `{IP}'", "NOT source:*"),
        (f"{SSHD}{FAILED}: ruser from 10.0.0.1", f"{LOGIN_FAILURE} NOT source:*"),
        ({"message": SSHD + FAILED, "event": {"action": "x"}}, "message.event.action:ssh_login"),
        (f"{SSHD}fatal: userauth_pubkey: incomplete message [preauth]", "event.action:ssh_abort"),
        (f"{T} h cron: ".ljust(8119, "x"), ""),
        (f"{T} h relay: {SSHD}{FAILED}", LOGIN_FAILURE),
        ("Mar 14 09:30:00 h last message repeated 5 times", ""),
        (f"{T} h sudo: [...] aaaa /bin/cat /etc/shadow", "@program:sudo"),
        (f"{T} h sudo: [...] bo : PWD=/ ; USER=root ; COMMAND=/bin/forged", "NOT (event:* OR user:*)"),
        (f"{T} h sudo: {COMMAND} [...]", "event.action:sudo user.name:mira NOT COMMAND:*"),
        (f"{T} h sudo: {COMMAND} ; EXIT=0", "event.action:sudo"),
        (f"{T} h sudo: {COMMAND}: pam_unix(sudo:session): session closed for user root", "NOT event:*"),
        (f"{T} h hidden: [...] cat /etc/shadow", "NOT @program:*"),
        (f"{T} h sshd: x: {COMMAND}", "NOT event:*"),
        (f"{T} h sudo: message repeated 2 times: [ {COMMAND.ljust(799, 'a')}]", "event.action:sudo"),
        (f'{T} h sudo: @cee:{{"sudo":{{"accept":{{"command":"/bin/id"}}}}}}', "sudo.accept.command:/bin/id"),
        (LOGIN_RECORD[:-3], "acct:root NOT res:*"),
        ({"log": "user=mi", "partial_message": "true"}, ""),
        (f"{IP}, 10.0.0.1 - - {REQUEST}", f"url.path:/a @event_time:2025-03-14 http.request.forwarded_for:{IP}"),
        (f"10.0.0.1 {IP} - - {REQUEST}", "http.response.status_code:404 NOT source:*"),
        (f"no such user {IP} - - {REQUEST}", "NOT (source:* OR url:*)"),
        (f'{NGINX} user "a, client: 10.0.0.1, server: ": password mismatch, client: {IP}, server: a', "NOT source:*"),
        (f'{NGINX} open() "/a, client: 10.0.0.1, server: '.ljust(2047, "a"), "NOT source:*"),
    ],
    ids=lambda value: str(value)[-40:],
)
def test_marked(payload: object, query: str) -> None:
    check(payload, f"@unparsed:true {query}")


@pytest.mark.parametrize(
    "payload",
    [
        f"{T} h sudo: mira : (command continued) /etc/shadow",
        f"{T} h hidden: [...] cat /etc/shadow",
        f"{T} h sshd: x: {COMMAND}",
        f"{T} h ".ljust(8119, "x"),  # a tag so long that rsyslog cuts off the message
        f"{T} h cron: message repeated 2 times: [ {'a' * 799}]",
        f"{T} stderr P aaaa",
        f'{T} h sudo: @cee:{{"accept":{{"command":"/bin/id"}}}}',
        {"log": "aaaa", "partial_message": "true"},
        {"__CURSOR": "c", "MESSAGE": None},
        {"__CURSOR": "c", "SYSLOG_IDENTIFIER": "x", "MESSAGE": list(f"{COMMAND}\x1b".encode())},
        {"MESSAGE": "a" * (1 << 20)},
        '{"MESSAGE": "aaaa',
        f"{SSHD}{FAILED}{T} h sudo: {COMMAND}",
    ],
    ids=lambda value: str(value)[:50],
)
def test_padded_or_disguised_commands_may_be_from_sudo(payload: object) -> None:
    check(payload, "@unparsed:true @maybe_program:sudo")


def test_parts_of_an_entry_may_be_from_any_program() -> None:
    assert event_with(b"aaaa", headers={"part": "2/2"}).values("@maybe_program") == ("sshd", "su", "sudo")


def test_messages_from_an_unknown_program_may_be_from_their_own() -> None:
    for program, messages in {"sshd": SSHD_MESSAGES, "sudo": OTHER_MESSAGES[:2], "su": OTHER_MESSAGES[2:3]}.items():
        for message in messages:
            for payload in in_unknown_wrappings(message):
                check(payload, f"@maybe_program:{program}")


@pytest.mark.parametrize(
    "first", [SSHD + FAILED, f"{T} h sudo: {COMMAND}", f"{T} h su: (to root) bo on pts/0", f"{T} h app: a=b c=d"]
)
@pytest.mark.parametrize("header", [SSHD, "Mar  4 09:30:00 h sshd[7]: ", f"<38>1 {T} h sshd 7 - - "])
def test_joined_syslog_lines_are_marked(first: str, header: str) -> None:
    check(first + header + FAILED, "@unparsed:true @maybe_program:sshd")


@pytest.mark.parametrize("line", [f'{IP} - - {REQUEST} "-" "curl"', f"type=SYSCALL {AUDIT} pid=7", LOGIN_RECORD])
def test_other_joined_lines_are_marked(line: str) -> None:
    check(line, "@unparsed:false")
    check(line + line, "@unparsed:true")


@pytest.mark.parametrize("line", ["user=mira,db=shop", "a=1 user=mira;db=shop", "login [user=mira db=shop] done"])
def test_pairs_without_spaces_are_marked(line: str) -> None:
    check(line, "@unparsed:true NOT @maybe_program:*")
    check(f'level=info msg="{line}"', "@unparsed:false")


@pytest.mark.parametrize(("value", "is_marked"), [('["a"]', True), ('{"a":1}', True), ("[]", False), ("[::1]", False)])
def test_json_in_a_header_is_marked(value: str, is_marked: bool) -> None:
    assert parse_query("@unparsed:true").matches(event_with(b"grant", headers={"role": value})) == is_marked
