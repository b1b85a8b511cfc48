"""Named sample events in the native formats of the systemd journal, Kubernetes and CloudTrail.

For each question in the search cookbook, the set contains both true matches and near misses.
"""

from __future__ import annotations

import json
from typing import Any

Event = dict[str, Any]

MARCH_FIRST_US = 1_740_823_200 * 10**6  # 2025-03-01T10:00:00Z
DAY_US = 86_400 * 10**6
SSHD = "_COMM=sshd SYSLOG_IDENTIFIER=sshd _SYSTEMD_UNIT=ssh.service"
SYSTEMD = "_PID=1 _COMM=systemd _SYSTEMD_UNIT=init.scope"
SUDO = "_UID=1000 _COMM=sudo _EXE=/usr/bin/sudo"
FORGER = "_UID=1000 _COMM=sshd UNIT=ssh.service OBJECT_SYSTEMD_UNIT=ssh.service COREDUMP_UNIT=ssh.service"


def _journal_entry(message: str, fields: str = "", *, day: int = 1) -> Event:
    defaults = "_HOSTNAME=web-1 _TRANSPORT=syslog _UID=0 _PID=712 PRIORITY=6"
    entry = dict(field.split("=") for field in f"{defaults} {fields}".split())
    return entry | {"__REALTIME_TIMESTAMP": str(MARCH_FIRST_US + (day - 1) * DAY_US), "MESSAGE": message}


JOURNAL = {
    "login": _journal_entry(
        "Accepted publickey for mira from 10.1.2.3 port 50122 ssh2: ED25519 SHA256:mVPwvezndPv", SSHD
    ),
    "new-login": _journal_entry(
        "Accepted password for bo from 2001:db8::1 port 40022 ssh2", f"{SSHD} _COMM=sshd-session"
    ),
    "failure": _journal_entry("Failed password for root from 110.1.2.3 port 41000 ssh2", SSHD),
    "sly-failure": _journal_entry(
        "Failed password for invalid user Accepted from 2001:db8:1::99 port 41001 ssh2", SSHD
    ),
    "late-failure": _journal_entry("Failed password for bo from 10.200.0.9 port 41002 ssh2", SSHD, day=2),
    "unit-failed": _journal_entry(
        "Failed to start OpenBSD Secure Shell server.", f"{SYSTEMD} UNIT=ssh.service PRIORITY=3"
    ),
    "other-unit": _journal_entry(
        "Failed to start backup-ssh.service.", f"{SYSTEMD} UNIT=backup-ssh.service PRIORITY=3"
    ),
    "core-dump": _journal_entry("Process 712 (sshd) of user 0 dumped core.", "COREDUMP_UNIT=ssh.service PRIORITY=2"),
    "suppressed": _journal_entry(
        "Suppressed 41 messages from ssh.service", "OBJECT_SYSTEMD_UNIT=ssh.service PRIORITY=4"
    ),
    "forged": _journal_entry("Accepted password for eve from 10.6.6.6 port 1 ssh2 /etc/shadow", FORGER),
    "container": _journal_entry(
        "Failed password for eve from 10.6.6.6 port 1 ssh2", "_COMM=dockerd SYSLOG_IDENTIFIER=sshd"
    ),
    "sudo": _journal_entry("bo : TTY=pts/0 ; PWD=/home/bo ; USER=root ; COMMAND=/usr/bin/cat /etc/shadow", SUDO),
    "other-sudo": _journal_entry("bo : TTY=pts/0 ; PWD=/etc ; USER=root ; COMMAND=/usr/bin/man shadow", SUDO),
    "auditd": _journal_entry(
        f"USER_CMD pid=9 uid=1000 msg='cwd=\"/\" cmd={b'cat /etc/shadow'.hex().upper()} terminal=pts/0 res=success'",
        "_TRANSPORT=audit",
    ),
    "mail": _journal_entry("4F2A1: to=<li@example.org>, relay=none, status=sent"),
    "other-mail": _journal_entry("4F2A2: to=<mira.li@example.org>, relay=none, status=sent"),
    "time-of-day": _journal_entry("at 09:30:10 1.2.3.4 connected"),
    "rsyslog": _journal_entry("Account Name:#011mira#011Account Domain:#011SHOP"),
    "nginx": _journal_entry(r'POST /login "{\x22user\x22:\x22mira\x22}"'),
    "russian": _journal_entry("Ошибка входа"),
    "chinese": _journal_entry("管理员删除了订单"),
    "chinese-login": _journal_entry("用户mira登录失败"),
}


def journal_export() -> bytes:
    """Return JOURNAL as systemd-journal-upload sends it."""
    lines = []
    for number, entry in enumerate(JOURNAL.values(), start=1):
        lines.append(f"__CURSOR=s={'5' * 32};i={number:x};b={'1' * 32}\n")
        lines += [f"{field}={value}\n" for field, value in entry.items()]
        lines.append("\n")
    return "".join(lines).encode()


def _kubernetes_event(user: str, verb: str, path: str, code: int | None = 200, **overrides: Any) -> Event:
    """Return a Kubernetes audit event. If ``code`` is None, the event is in the RequestReceived stage."""
    segments = path.partition("?")[0].split("/")
    reference = dict(zip(["resource", "name", "subresource"], segments, strict=False))
    event: Event = {
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": "Request",
        "auditID": "0b1c2d3e-1111-4222-8333-444455556666",  # not unique, because callers can choose it
        "stage": "ResponseComplete" if code else "RequestReceived",
        "requestURI": f"/api/v1/namespaces/shop/{path}",
        "verb": verb,
        "user": {"username": user, "groups": ["system:authenticated"]},
        "sourceIPs": ["192.0.2.10"],
        "userAgent": "kubectl/v1.34.1 (linux/amd64) kubernetes/93248f9",
        "objectRef": {**reference, "namespace": "shop", "apiVersion": "v1"},
        "requestReceivedTimestamp": "2025-03-01T10:00:00.101010Z",
        "stageTimestamp": "2025-03-01T10:00:00.123456Z",
    }
    if code:
        event["responseStatus"] = {"metadata": {}, "code": code}
    return event | overrides


def _pod(*privileged: bool) -> Event:
    containers = [{"image": "shop:1", "securityContext": {"privileged": flag}} for flag in privileged]
    return {"kind": "Pod", "spec": {"hostNetwork": True, "containers": containers}}


_EXEC = "pods/db/exec?command=cat&command=%2Fetc%2F"
KUBERNETES = {
    "received": _kubernetes_event("proxy", "delete", "secrets/db", None, impersonatedUser={"username": "mira"}),
    "impersonated": _kubernetes_event("proxy", "delete", "secrets/db", impersonatedUser={"username": "mira"}),
    "other-secret": _kubernetes_event("bo", "delete", "secrets/db-old", sourceIPs=["203.0.113.5", "10.4.0.7"]),
    "all-pods": _kubernetes_event("bo", "deletecollection", "pods", sourceIPs=["10.4.0.7"]),
    "pod-db": _kubernetes_event("system:node:a", "delete", "pods/db", sourceIPs=["10.0.0.2"]),
    "refused-deletion": _kubernetes_event("eve", "delete", "secrets/db", 403),
    "refused-list": _kubernetes_event("eve", "list", "secrets", 403),
    "anonymous": _kubernetes_event("system:anonymous", "get", "secrets/db", 401),
    "not-found": _kubernetes_event("bo", "get", "pods/403", 404),
    "get": _kubernetes_event("mira", "get", "secrets/db", sourceIPs=["10.4.0.8"]),
    "list": _kubernetes_event("mira", "list", "pods"),
    "watch": _kubernetes_event("proxy", "watch", "pods", impersonatedUser={"username": "mira"}),
    "patch": _kubernetes_event("mira", "patch", "configmaps/watch-list", sourceIPs=["10.4.0.8"]),
    "shell": _kubernetes_event("mira", "get", "pods/web/exec?command=sh", 101),
    "namesake": _kubernetes_event("mira-ci", "patch", "configmaps/mira", sourceIPs=["110.4.0.8"]),
    "exec": _kubernetes_event("bo", "get", f"{_EXEC}shadow", 101, stage="ResponseStarted"),
    "exec-ended": _kubernetes_event("bo", "get", f"{_EXEC}shadow", 101),
    "other-exec": _kubernetes_event("li", "get", f"{_EXEC}hosts", 101, stage="ResponseStarted"),
    "privileged": _kubernetes_event("li", "create", "pods/debug", 201, requestObject=_pod(False, True)),
    "unprivileged": _kubernetes_event("bo", "create", "pods/web", 201, requestObject=_pod(False)),
}

ARN = "arn:aws:iam::111122223333:user/"


def _aws_event(time: str, user: str, action: str, address: str = "198.51.100.10", **overrides: Any) -> Event:
    service, name = action.split(":")
    key = "AKIAIOSFODNN7EXAMPLE" if user == "eve" else "AKIAI44QH8DHBEXAMPLE"
    event = {
        "eventVersion": "1.08",
        "userIdentity": {"type": "IAMUser", "arn": ARN + user, "accessKeyId": key, "userName": user},
        "eventTime": f"2023-07-10T{time}Z",
        "eventSource": f"{service}.amazonaws.com",
        "eventName": name,
        "awsRegion": "us-east-1",
        "sourceIPAddress": address,
        "userAgent": "aws-cli/2.13.0 Python/3.11.4 Windows/10.0.19.1",
        "requestParameters": None,
        "responseElements": None,
        "eventID": f"0b1c2d3e-1111-4222-8333-444455{time.replace(':', '')}",
    }
    return event | overrides


def _sign_in(time: str, user: str, *, result: str, mfa: str) -> Event:
    outcome = {"responseElements": {"ConsoleLogin": result}, "additionalEventData": {"MFAUsed": mfa}}
    return _aws_event(time, user, "signin:ConsoleLogin") | outcome


CLOUDTRAIL = {
    "bucket": _aws_event("11:59:59", "mira", "s3:DeleteBucket", "10.8.8.10"),
    "second-bucket": _aws_event("12:00:00", "mira", "s3:DeleteBucket", "10.255.0.1"),
    "batch": _aws_event("12:10:00", "bo", "ecr:BatchDeleteImage", "AWS Internal"),
    "stop": _aws_event("12:09:59", "eve", "cloudtrail:StopLogging", "203.0.113.66"),
    "denied": _aws_event(
        "13:00:00", "eve", "cloudtrail:DeleteTrail", "203.0.113.66", errorCode="AccessDeniedException"
    ),
    "unauthorized": _aws_event(
        "13:00:01", "eve", "ec2:RunInstances", "110.0.0.1", errorCode="Client.UnauthorizedOperation"
    ),
    "denied-read": _aws_event("13:00:02", "bo", "s3:GetObject", errorCode="AccessDenied"),
    "throttled": _aws_event("13:00:03", "li", "ssm:GetParameter", errorCode="ThrottlingException"),
    "key": _aws_event(
        "13:00:04", "li", "iam:UpdateAccessKey", requestParameters={"accessKeyId": "AKIAIOSFODNN7EXAMPLE"}
    ),
    "with-mfa": _sign_in("14:00:00", "mira", result="Success", mfa="Yes"),
    "without-mfa": _sign_in("14:00:01", "bo", result="Success", mfa="No"),
    "wrong-password": _sign_in("14:00:02", "li", result="Failure", mfa="No"),
}


def name_of(payload: str | bytes) -> str:
    """Return the name of the sample event stored in ``payload``."""
    stored = json.loads(payload)
    stored.pop("__CURSOR", None)
    [name] = [name for name, event in (JOURNAL | KUBERNETES | CLOUDTRAIL).items() if event == stored]
    return name
