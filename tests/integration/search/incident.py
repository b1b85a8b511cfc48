"""Made-up events of the journal, Kubernetes and CloudTrail, in the forms of their senders, each with a name.

For each question of the cookbook, some events answer it and others only look as if they did.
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


def _entry(message: str, fields: str = "", *, day: int = 1) -> Event:
    usual = "_HOSTNAME=web-1 _TRANSPORT=syslog _UID=0 _PID=712 PRIORITY=6"
    entry = dict(field.split("=") for field in f"{usual} {fields}".split())
    return entry | {"__REALTIME_TIMESTAMP": str(MARCH_FIRST_US + (day - 1) * DAY_US), "MESSAGE": message}


JOURNAL = {
    "login": _entry("Accepted publickey for mira from 10.1.2.3 port 50122 ssh2: ED25519 SHA256:mVPwvezndPv", SSHD),
    "new-login": _entry("Accepted password for bo from 2001:db8::1 port 40022 ssh2", f"{SSHD} _COMM=sshd-session"),
    "failure": _entry("Failed password for root from 110.1.2.3 port 41000 ssh2", SSHD),
    "sly-failure": _entry("Failed password for invalid user Accepted from 2001:db8:1::99 port 41001 ssh2", SSHD),
    "late-failure": _entry("Failed password for bo from 10.200.0.9 port 41002 ssh2", SSHD, day=2),
    "unit-failed": _entry("Failed to start OpenBSD Secure Shell server.", f"{SYSTEMD} UNIT=ssh.service PRIORITY=3"),
    "other-unit": _entry("Failed to start backup-ssh.service.", f"{SYSTEMD} UNIT=backup-ssh.service PRIORITY=3"),
    "core-dump": _entry("Process 712 (sshd) of user 0 dumped core.", "COREDUMP_UNIT=ssh.service PRIORITY=2"),
    "suppressed": _entry("Suppressed 41 messages from ssh.service", "OBJECT_SYSTEMD_UNIT=ssh.service PRIORITY=4"),
    "forged": _entry("Accepted password for eve from 10.6.6.6 port 1 ssh2 /etc/shadow", FORGER),
    "container": _entry("Failed password for eve from 10.6.6.6 port 1 ssh2", "_COMM=dockerd SYSLOG_IDENTIFIER=sshd"),
    "sudo": _entry("bo : TTY=pts/0 ; PWD=/home/bo ; USER=root ; COMMAND=/usr/bin/cat /etc/shadow", SUDO),
    "other-sudo": _entry("bo : TTY=pts/0 ; PWD=/etc ; USER=root ; COMMAND=/usr/bin/man shadow", SUDO),
    "auditd": _entry(
        f"USER_CMD pid=9 uid=1000 msg='cwd=\"/\" cmd={b'cat /etc/shadow'.hex().upper()} terminal=pts/0 res=success'",
        "_TRANSPORT=audit",
    ),
    "mail": _entry("4F2A1: to=<li@example.org>, relay=none, status=sent"),
    "other-mail": _entry("4F2A2: to=<mira.li@example.org>, relay=none, status=sent"),
    "time-of-day": _entry("at 09:30:10 1.2.3.4 connected"),
    "rsyslog": _entry("Account Name:#011mira#011Account Domain:#011SHOP"),
    "nginx": _entry(r'POST /login "{\x22user\x22:\x22mira\x22}"'),
    "russian": _entry("Ошибка входа"),
    "chinese": _entry("管理员删除了订单"),
    "chinese-login": _entry("用户mira登录失败"),
}


def journal_export() -> bytes:
    """Return JOURNAL as systemd-journal-upload sends it."""
    lines = []
    for number, entry in enumerate(JOURNAL.values(), start=1):
        lines.append(f"__CURSOR=s={'5' * 32};i={number:x};b={'1' * 32}\n")
        lines += [f"{field}={value}\n" for field, value in entry.items()]
        lines.append("\n")
    return "".join(lines).encode()


def _request(user: str, verb: str, path: str, code: int | None = 200, **more: Any) -> Event:
    """Return an audit event. Without a ``code``, it is that of the first stage."""
    reference = dict(zip(["resource", "name", "subresource"], path.partition("?")[0].split("/"), strict=False))
    event: Event = {
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": "Request",
        "auditID": "0b1c2d3e-1111-4222-8333-444455556666",  # a caller can repeat it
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
    return event | more


def _pod(*privileged: bool) -> Event:
    containers = [{"image": "shop:1", "securityContext": {"privileged": flag}} for flag in privileged]
    return {"kind": "Pod", "spec": {"hostNetwork": True, "containers": containers}}


_EXEC = "pods/db/exec?command=cat&command=%2Fetc%2F"
KUBERNETES = {
    "received": _request("proxy", "delete", "secrets/db", None, impersonatedUser={"username": "mira"}),
    "impersonated": _request("proxy", "delete", "secrets/db", impersonatedUser={"username": "mira"}),
    "other-secret": _request("bo", "delete", "secrets/db-old", sourceIPs=["203.0.113.5", "10.4.0.7"]),
    "all-pods": _request("bo", "deletecollection", "pods", sourceIPs=["10.4.0.7"]),
    "pod-db": _request("system:node:a", "delete", "pods/db", sourceIPs=["10.0.0.2"]),
    "refused-deletion": _request("eve", "delete", "secrets/db", 403),
    "refused-list": _request("eve", "list", "secrets", 403),
    "anonymous": _request("system:anonymous", "get", "secrets/db", 401),
    "not-found": _request("bo", "get", "pods/403", 404),
    "get": _request("mira", "get", "secrets/db", sourceIPs=["10.4.0.8"]),
    "list": _request("mira", "list", "pods"),
    "watch": _request("proxy", "watch", "pods", impersonatedUser={"username": "mira"}),
    "patch": _request("mira", "patch", "configmaps/watch-list", sourceIPs=["10.4.0.8"]),
    "shell": _request("mira", "get", "pods/web/exec?command=sh", 101),
    "namesake": _request("mira-ci", "patch", "configmaps/mira", sourceIPs=["110.4.0.8"]),
    "exec": _request("bo", "get", f"{_EXEC}shadow", 101, stage="ResponseStarted"),
    "exec-ended": _request("bo", "get", f"{_EXEC}shadow", 101),
    "other-exec": _request("li", "get", f"{_EXEC}hosts", 101, stage="ResponseStarted"),
    "privileged": _request("li", "create", "pods/debug", 201, requestObject=_pod(False, True)),
    "unprivileged": _request("bo", "create", "pods/web", 201, requestObject=_pod(False)),
}

ARN = "arn:aws:iam::111122223333:user/"


def _call(time: str, user: str, action: str, address: str = "198.51.100.10", **more: Any) -> Event:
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
    return event | more


def _sign_in(time: str, user: str, *, result: str, mfa: str) -> Event:
    outcome = {"responseElements": {"ConsoleLogin": result}, "additionalEventData": {"MFAUsed": mfa}}
    return _call(time, user, "signin:ConsoleLogin") | outcome


CLOUDTRAIL = {
    "bucket": _call("11:59:59", "mira", "s3:DeleteBucket", "10.8.8.10"),
    "second-bucket": _call("12:00:00", "mira", "s3:DeleteBucket", "10.255.0.1"),
    "batch": _call("12:10:00", "bo", "ecr:BatchDeleteImage", "AWS Internal"),
    "stop": _call("12:09:59", "eve", "cloudtrail:StopLogging", "203.0.113.66"),
    "denied": _call("13:00:00", "eve", "cloudtrail:DeleteTrail", "203.0.113.66", errorCode="AccessDeniedException"),
    "unauthorized": _call("13:00:01", "eve", "ec2:RunInstances", "110.0.0.1", errorCode="Client.UnauthorizedOperation"),
    "denied-read": _call("13:00:02", "bo", "s3:GetObject", errorCode="AccessDenied"),
    "throttled": _call("13:00:03", "li", "ssm:GetParameter", errorCode="ThrottlingException"),
    "key": _call("13:00:04", "li", "iam:UpdateAccessKey", requestParameters={"accessKeyId": "AKIAIOSFODNN7EXAMPLE"}),
    "with-mfa": _sign_in("14:00:00", "mira", result="Success", mfa="Yes"),
    "without-mfa": _sign_in("14:00:01", "bo", result="Success", mfa="No"),
    "wrong-password": _sign_in("14:00:02", "li", result="Failure", mfa="No"),
}


def name_of(payload: str | bytes) -> str:
    """Return the name of the event that a record has."""
    stored = json.loads(payload)
    stored.pop("__CURSOR", None)
    [name] = [name for name, event in (JOURNAL | KUBERNETES | CLOUDTRAIL).items() if event == stored]
    return name
