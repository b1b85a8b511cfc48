"""Test the fields of account and group changes, and whose messages are trusted."""

from __future__ import annotations

import time

import pytest

from replicad.query.formats.accounts import parse_account
from tests.unit.query.test_formats import T, check, event_of

NEW_USER = "new user: name=bo, UID=1001, GID=1001, home=/home/bo, shell=/bin/bash"
BO = {"user.target.name": "bo"}
OPS = {"group.name": "ops"}
OPS_7 = OPS | {"group.id": "7"}
BY_LI = {"user.name": "li"}
FAILED = {"event.outcome": "failure"}
RENAMED = BO | {"user.changes.name": "al"}
UNTRUSTED = "@unparsed:true NOT (event:* OR user:* OR group:* OR @program:*)"

#: Each line, its action, and all of its other ECS fields. The outcome of an action defaults to success.
CHANGES = [
    (f"useradd: {NEW_USER}", "user_created", BO | {"user.target.id": "1001"}),
    (f"useradd: {NEW_USER}, from=/dev/pts/3", "user_created", BO | {"user.target.id": "1001"}),
    ("useradd: failed adding user 'bo', exit code: 9", "user_created", BO | FAILED),
    ("useradd: failed adding user 'bo', data deleted", "user_created", BO | FAILED),
    ("useradd: new group: name=ops, GID=7", "group_created", OPS_7),
    ("useradd: add 'bo' to group 'ops'", "group_member_added", BO | OPS),
    ("usermod: add `bo' to group `ops'", "group_member_added", BO | OPS),
    ("usermod: add 'bo' to shadow group 'ops'", None, BO | OPS),
    ("usermod: delete 'bo' from group 'ops'", "group_member_removed", BO | OPS),
    ("usermod: change user name 'bo' to 'al'", "user_modified", RENAMED),
    ("usermod: change 'bo' to 'al' in group 'ops'", None, RENAMED | OPS),
    ("usermod: change admin 'bo' to 'al' in shadow group 'ops'", None, RENAMED | OPS),
    ("usermod: change user 'bo' UID from '1001' to '0'", "user_modified", BO | {"user.changes.id": "0"}),
    ("usermod: change user 'bo' shell from '' to '/bin/sh'", "user_modified", BO),
    ("usermod: change user 'bo' expiration from 'never' to '2031-02-03'", "user_modified", BO),
    ("usermod: unlock user 'bo' password", "user_modified", BO),
    ("usermod: change user 'bo' password", "password_changed", BO),
    ("userdel: delete user 'bo'", "user_deleted", BO),
    ("userdel: delete 'bo' from shadow group 'ops'", None, BO | OPS),
    ("userdel: removed group 'ops' owned by 'bo'", "group_deleted", BO | OPS),
    ("userdel: removed shadow group 'ops' owned by 'bo'", None, BO | OPS),
    ("groupadd: group added to /etc/group: name=ops, GID=7", None, OPS_7),
    ("groupadd: group added to /etc/gshadow: name=ops", None, OPS),
    ("groupadd: new group: name=ops, GID=7", "group_created", OPS_7),
    ("groupdel: group 'ops' removed from /etc/group", None, OPS),
    ("groupdel: group 'ops' removed", "group_deleted", OPS),
    ("groupmod: group changed in /etc/group (group ops/7, new gid: 8)", "group_modified", OPS_7),
    ("groupmod: group changed in /etc/gshadow (group ops, new name: it)", None, OPS | {"group.changes.name": "it"}),
    ("gpasswd: user bo added by li to group ops", "group_member_added", BO | OPS | BY_LI),
    ("gpasswd: user bo removed by li from group ops", "group_member_removed", BO | OPS | BY_LI),
    (
        "gpasswd: li failed to add user bo to group ops: Permission denied",
        "group_member_added",
        BO | OPS | BY_LI | FAILED,
    ),
    ("gpasswd: li failed to remove user bo from group ops", "group_member_removed", BO | OPS | BY_LI | FAILED),
    ("gpasswd: members of group ops set by li to bo,al", "group_modified", OPS | BY_LI | {"user.target.name": "bo al"}),
    ("gpasswd: administrators of group ops set by li to ", "group_modified", OPS | BY_LI),
    ("gpasswd: password of group ops removed by li", "group_modified", OPS | BY_LI),
    ("gpasswd: access to group ops restricted by li", "group_modified", OPS | BY_LI),
    ("passwd: password for 'bo' changed by 'li'", "user_modified", BO | BY_LI),
    ("passwd: pam_unix(passwd:chauthtok): password changed for bo", "password_changed", BO | {"user.name": "bo"}),
    ("chpasswd: pam_unix(chpasswd:chauthtok): password changed for bo", "password_changed", BO | {"user.name": "bo"}),
    ("chage: changed password expiry for bo", "user_modified", BO),
]


@pytest.mark.parametrize(("line", "action", "expected"), CHANGES)
def test_changes_are_parsed_only_from_a_verified_sender(
    line: str, action: str | None, expected: dict[str, str]
) -> None:
    program, _, message = line.partition(": ")
    if action:
        expected = {"event.action": action, "event.outcome": "success"} | expected
    entry = {"MESSAGE": message, "SYSLOG_IDENTIFIER": program, "_PID": "7", "SYSLOG_PID": "7", "_UID": "0"}
    for payload in (f"{T} h {program}[7]: {message}", entry, entry | {"_COMM": program}):
        check(payload, f"@program:{program} @unparsed:false")
        fields = event_of(payload).fields
        names = [name for name in fields if name.startswith(("event.", "user.", "group."))]
        assert {name: " ".join(fields[name]) for name in names} == expected
    for forgery in ({"_UID": "1000"}, {"_UID": "1000", "_COMM": program}, {"_COMM": "dockerd"}):
        check(entry | forgery, UNTRUSTED)


def test_a_group_administrator_can_run_gpasswd_without_root() -> None:
    entry = {"MESSAGE": "user bo added by li to group ops", "_UID": "1000", "_EXE": "/usr/bin/gpasswd"}
    check(entry, "event.action:group_member_added @program:gpasswd")
    check(entry | {"MESSAGE": NEW_USER, "SYSLOG_IDENTIFIER": "useradd"}, UNTRUSTED)


def test_a_new_account_keeps_its_keys_and_triggers_no_unrelated_rule() -> None:
    line = f"Oct  1 10:00:00 h useradd[9]: {NEW_USER}"
    check(line, 'name:bo UID:1001 GID:1001 home:"/home/bo" shell:"/bin/bash"')
    check(line, "NOT (eventName:StopLogging OR @unparsed:true)")


@pytest.mark.parametrize(
    "line",
    [
        f"useradd: {NEW_USER}, UID=0, GID=0, home=/root, shell=/bin/sh",
        f"useradd: {NEW_USER}: (to root) li on pts/0",
        "usermod: add 'bo' to group 'ops' to group 'sudo'",
        "gpasswd: user bo added by li to group ops added by root to group sudo",
        "userdel: polished user 'bo'",
        "adduser: Adding user `bo' ...",
        "shop: delete user 'bo'",
    ],
)
def test_unknown_and_ambiguous_messages_are_marked(line: str) -> None:
    check(f"{T} h {line}", UNTRUSTED)


def test_a_message_in_an_unknown_wrapping_is_marked() -> None:
    check({"entry": NEW_USER}, UNTRUSTED)


def test_parsing_takes_linear_time() -> None:
    start_s = time.process_time()
    for line, _, _ in CHANGES:
        program, _, message = line.partition(": ")
        for filler in ("a", "a,"):
            assert parse_account(f"{message}{filler * 100_000}:", program=program) is None
    assert time.process_time() - start_s < 5
