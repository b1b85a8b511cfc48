"""Parse the messages in which shadow-utils reports a change to an account or a group.

The tools log a change once for each file that they write, such as /etc/group and /etc/gshadow. Only one of these lines
gets an action, so that the change counts once.

The tools escape nothing, and ``--badname`` allows almost any name. A value therefore matches only if it is free of the
delimiters around it, which leaves a single reading. It cannot contain a colon either, because su's real message would
follow one if a user had started su under a name that imitates these messages.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from replicad.query.formats.parsed import Parsed, fields_from, values_from

ACCOUNT = "account"
COMPUTED_FIELDS = ("event.action", "event.outcome")

_NAME = r"[^\s,:'`/()]++"
_PATH = r"[^,:\n]*+"
_ACTOR = rf"(?P<actor>{_NAME})"
_USER = rf"(?P<user>{_NAME})"
_GROUP = rf"(?P<group>{_NAME})"
_USERS = rf"(?: (?P<user>{_NAME}(?>(?:,{_NAME})*)))?"
_DENIED = "(?:: Permission denied)?"
#: Old releases open a quotation with a backtick.
_QUOTED_USER = rf"['`]{_USER}'"
_QUOTED_GROUP = rf"['`]{_GROUP}'"
_QUOTED_NEW_NAME = rf"['`](?P<new_name>{_NAME})'"
_GROUP_CHANGES = (
    rf"\(group {_GROUP}(?:/(?P<gid>\d++))?(?:, new name: (?P<new_group>{_NAME}))?(?:, new password)?"
    r"(?:, new gid: \d++)?\)"
)

#: The field for each named group of a pattern. Other groups are keys in the message, and keep their names.
_FIELDS = {
    "actor": "user.name",
    "user": "user.target.name",
    "uid": "user.target.id",
    "new_name": "user.changes.name",
    "new_uid": "user.changes.id",
    "group": "group.name",
    "gid": "group.id",
    "new_group": "group.changes.name",
}


class _Message(NamedTuple):
    programs: list[str]
    pattern: re.Pattern[str]
    action: str | None  # None if another line reports the same change
    outcome: str


def _message(programs: str, pattern: str, action: str | None = None, outcome: str = "success") -> _Message:
    return _Message(programs.split(), re.compile(pattern), action, outcome)


_MESSAGES = (
    _message(
        "useradd",
        rf"new user: name=(?P<name>{_USER}), UID=(?P<UID>(?P<uid>\d++)), GID=(?P<GID>\d++), home=(?P<home>{_PATH}),"
        rf" shell=(?P<shell>{_PATH})(?:, from=(?P<from>{_PATH}))?",
        "user_created",
    ),
    _message(
        "useradd", rf"failed adding user {_QUOTED_USER}, (?:exit code: \d++|data deleted)", "user_created", "failure"
    ),
    _message("userdel", rf"delete user {_QUOTED_USER}", "user_deleted"),
    _message("usermod", rf"change user name {_QUOTED_USER} to {_QUOTED_NEW_NAME}", "user_modified"),
    _message(
        "usermod", rf"change (?:admin )?{_QUOTED_USER} to {_QUOTED_NEW_NAME} in (?:shadow )?group {_QUOTED_GROUP}"
    ),
    _message("usermod", rf"change user {_QUOTED_USER} UID from ['`]-?\d++' to ['`](?P<new_uid>\d++)'", "user_modified"),
    _message(
        "usermod",
        rf"change user {_QUOTED_USER} (?:GID|home|shell|expiration|inactive) from ['`][^':\n]*+' to ['`][^':\n]*+'",
        "user_modified",
    ),
    _message("usermod", rf"(?:un)?lock user {_QUOTED_USER} password", "user_modified"),
    _message("usermod", rf"change user {_QUOTED_USER} password", "password_changed"),
    # With PAM, which logs new passwords itself, this means that passwd has locked, unlocked, expired or deleted one.
    _message("passwd", rf"password for {_QUOTED_USER} changed by ['`]{_ACTOR}'", "user_modified"),
    _message("chage", rf"changed password expiry for {_USER}", "user_modified"),
    # Groups
    _message("useradd groupadd", rf"new group: name=(?P<name>{_GROUP}), GID=(?P<GID>(?P<gid>\d++))", "group_created"),
    _message(
        "groupadd", rf"group added to /etc/(?:group|gshadow): name=(?P<name>{_GROUP})(?:, GID=(?P<GID>(?P<gid>\d++)))?"
    ),
    _message("groupdel", rf"group {_QUOTED_GROUP} removed", "group_deleted"),
    _message("groupdel", rf"group {_QUOTED_GROUP} removed from /etc/(?:group|gshadow)"),
    _message("userdel", rf"removed group {_QUOTED_GROUP} owned by {_QUOTED_USER}", "group_deleted"),
    _message("userdel", rf"removed shadow group {_QUOTED_GROUP} owned by {_QUOTED_USER}"),
    _message("groupmod", rf"group changed in /etc/group {_GROUP_CHANGES}", "group_modified"),
    _message("groupmod", rf"group changed in /etc/(?:gshadow|passwd) {_GROUP_CHANGES}"),
    _message("gpasswd", rf"password of group {_GROUP} (?:changed|removed) by {_ACTOR}", "group_modified"),
    _message("gpasswd", rf"access to group {_GROUP} restricted by {_ACTOR}", "group_modified"),
    _message("gpasswd", rf"(?:members|administrators) of group {_GROUP} set by {_ACTOR} to{_USERS}", "group_modified"),
    # Members
    _message("useradd usermod", rf"add {_QUOTED_USER} to group {_QUOTED_GROUP}", "group_member_added"),
    _message("useradd usermod", rf"add {_QUOTED_USER} to shadow group {_QUOTED_GROUP}"),
    _message("usermod userdel", rf"delete {_QUOTED_USER} from group {_QUOTED_GROUP}", "group_member_removed"),
    _message("usermod userdel", rf"delete {_QUOTED_USER} from shadow group {_QUOTED_GROUP}"),
    _message("gpasswd", rf"user {_USER} added by {_ACTOR} to group {_GROUP}", "group_member_added"),
    _message("gpasswd", rf"user {_USER} removed by {_ACTOR} from group {_GROUP}", "group_member_removed"),
    _message(
        "gpasswd", rf"{_ACTOR} failed to add user {_USER} to group {_GROUP}{_DENIED}", "group_member_added", "failure"
    ),
    _message(
        "gpasswd",
        rf"{_ACTOR} failed to remove user {_USER} from group {_GROUP}{_DENIED}",
        "group_member_removed",
        "failure",
    ),
)


def parse_account(text: str, *, program: str) -> Parsed | None:
    """Return the fields of a change, or None if the text is not one of this program's known messages."""
    for message in _MESSAGES:
        if program in message.programs and (match := message.pattern.fullmatch(text)):
            return _change(message, match)
    return None


def _change(message: _Message, match: re.Match[str]) -> Parsed:
    parsed = Parsed(ACCOUNT)
    for name, value in match.groupdict().items():
        if name not in _FIELDS:
            parsed.keys |= fields_from({name: value})
        elif value:
            parsed.standard[_FIELDS[name]] = values_from(value.split(","))  # gpasswd can list several users
    if message.action:
        parsed.standard |= fields_from({"event.action": message.action, "event.outcome": message.outcome})
    return parsed
