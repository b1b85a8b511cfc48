"""Synthetic CloudTrail, Kubernetes, journal and Windows events that cost about as much to index as real ones.

That cost depends on the event size (about 1.3 KB), random IDs, escape sequences, long values and a long tail of rare
fields. Each batch is seeded with its number, so an event is identical in every run, whatever the size of the log.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Iterator
from functools import cache, lru_cache
from itertools import chain, count
from random import Random
from typing import Any

Event = dict[str, Any]

BATCH_EVENTS = 500
_BATCH_S = 50  # ten events per second
_START_S = 1_780_012_800
_NOUNS = (
    *("bucket", "role", "profile", "instance", "volume", "subnet", "route", "gateway", "secret", "parameter"),
    *("key", "trail", "function", "table", "queue", "snapshot", "image", "address", "group", "rule"),
    *("tag", "session", "cluster", "network", "target", "owner", "zone", "state", "limit", "filter"),
)
_SUFFIXES = ("Id", "Name", "Arn", "Type", "Set", "Status", "Count", "Config", "Mode", "Version")
_PEOPLE = ("anna", "bo", "chen", "dara", "emil", "farid", "greta", "hugo", "ines", "jonas")
_PLUGINS = [f"plugin-{noun}/1.{minor}.0 (+https://example.org/{noun})" for minor, noun in enumerate(_NOUNS)]
_ENCODER = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, check_circular=False)


def mixed_events() -> Iterator[Event]:
    """Return an endless sequence of events."""
    return chain.from_iterable(map(event_batch, count()))


def event_batch(batch: int) -> Iterator[Event]:
    """Yield BATCH_EVENTS events, grouped by source as log shippers would send them. CloudTrail comes first."""
    rng = Random(batch)
    for source, percent in ((_cloudtrail, 50), (_kubernetes, 20), (_journal, 20), (_windows, 10)):
        size = BATCH_EVENTS * percent // 100
        for number in range(batch * size, (batch + 1) * size):
            yield source(rng, number, _START_S + _BATCH_S * (number + rng.random()) / size)


def json_text(event: Event) -> str:
    return _ENCODER.encode(event)


def _hex(rng: Random, digits: int) -> str:
    return rng.randbytes(digits // 2).hex()


def _uuid(rng: Random) -> str:
    digits = _hex(rng, 32)
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


@lru_cache(maxsize=4096)
def _stable_uuid(*name: object) -> str:
    return _uuid(Random(repr(name)))


def _zipf(rng: Random, limit: int) -> int:
    """Return a number below ``limit``, favoring small numbers according to Zipf's law."""
    return int((limit + 1) ** rng.random()) - 1


def _address(number: int) -> str:
    network = f"10.{number % 16}.{number * 7 % 256}" if number % 3 else "198.51.100"
    return f"{network}.{number % 250 + 1}"


def _timestamp(at_s: float, *, precise: bool = False) -> str:
    fraction = f".{int(at_s % 1 * 1e6):06}" if precise else ""
    return time.strftime(f"%Y-%m-%dT%H:%M:%S{fraction}Z", time.gmtime(at_s))


@cache
def _schema(name: str, leaves: int) -> dict[str, Any]:
    """Return the structure of an API object. Each leaf names a type of value."""
    rng = Random(name)
    members: dict[str, Any] = {}
    while leaves > 0:
        key = _NOUNS[_zipf(rng, len(_NOUNS))] + _SUFFIXES[_zipf(rng, len(_SUFFIXES))]
        size = rng.randint(2, leaves - 1) if leaves > 3 and rng.random() < 0.3 else 1
        if size > 1:
            inner = _schema(name + key, size)
            members[key] = [inner] if rng.random() < 0.3 else inner
        else:
            members[key] = rng.choice(["word", "word", "word", "id", "name", "number", "flag"])
        leaves -= size
    return members


def _fill(rng: Random, schema: Any, era: int) -> Any:
    """Generate values for a schema. Resource IDs recur within an era and are then replaced."""
    if isinstance(schema, dict):
        return {key: _fill(rng, inner, era) for key, inner in schema.items()}
    if isinstance(schema, list):
        return [_fill(rng, schema[0], era) for _ in range(1 + _zipf(rng, 2))]
    if schema == "number":
        return _zipf(rng, 100)
    if schema == "flag":
        return rng.random() < 0.1
    noun = _NOUNS[_zipf(rng, 8)]
    if schema == "id":
        return f"{noun}-{_stable_uuid(era, _zipf(rng, 40))[-12:]}"
    return noun if schema == "word" else f"example-shop/production/{noun}-{_zipf(rng, 9)}"


@lru_cache(maxsize=1)
def _burst(number: int) -> tuple[int, int, str]:
    """Return the most frequent API call, the user and the user agent for a burst of requests from one tool."""
    rng = Random(number)
    who = _zipf(rng, 4)
    agent = f"shopctl/2.{who} run/{_stable_uuid(number // 7)}"
    if rng.random() < 0.65:
        agent = " ".join(["Terraform/1.9", *_PLUGINS[: rng.choice((3, 5, 5))], agent])
    return _zipf(rng, 260), who, agent


def _cloudtrail(rng: Random, number: int, at_s: float) -> Event:
    call, who, agent = _burst(number // 6)
    if rng.random() < 0.4:
        call = _zipf(rng, 260)
    era = number // 3000
    verb = ("Describe", "Get", "List", "Get", "Describe", "Create", "Delete")[call % 7]
    service = ("ec2", "kms", "ssm", "iam", "s3", "ec2", "sts", "secretsmanager")[call % 8]
    account = "111122223333"
    identity: Event = {
        "type": "IAMUser",
        "principalId": f"EXAMPLEPRINCIPAL{who:05}",
        "arn": f"arn:aws:iam::{account}:user/{_PEOPLE[who]}",
        "accountId": account,
        "accessKeyId": f"EXAMPLEKEY{era:05}{who:05}",
        "userName": _PEOPLE[who],
    }
    if who == 1:
        identity["sessionContext"] = {
            "sessionIssuer": {},
            "attributes": {"creationDate": _timestamp(at_s // 3600 * 3600), "mfaAuthenticated": "false"},
        }
    event: Event = {
        "eventVersion": "1.08",
        "userIdentity": identity,
        "eventTime": _timestamp(at_s // 10 * 10),
        "eventSource": f"{service}.amazonaws.com",
        "eventName": "GetSecretValue" if call == 15 else verb + _NOUNS[call % 30].title() + _SUFFIXES[call // 30],
        "awsRegion": "eu-west-1",
        "sourceIPAddress": _address(era * 4 + who),
        "userAgent": agent,
    }
    failed = call % 9 == 4 or rng.random() < 0.01
    if failed:
        event |= {
            "errorCode": rng.choice(("AccessDenied", "Throttling")),
            "errorMessage": f"{identity['arn']} may not call {event['eventName']}",
        }
    request = _fill(rng, _schema(f"request{call}", 1 + call % 5), era)
    if call % 25 == 12:
        request["policyDocument"] = json.dumps(_fill(rng, _schema("policy", 6), era), indent=1)
    if call == 90:
        request["policyArn"] = f"arn:aws:iam::{account}:policy/{rng.choice(_NOUNS)}"
    writes = verb in ("Create", "Delete")
    event |= {
        "requestParameters": request,
        "responseElements": _fill(rng, _schema(f"response{call}", 2 + call % 17), era)
        if writes and not failed
        else None,
        "requestID": _uuid(rng),
        "eventID": _uuid(rng),
        "readOnly": not writes,
    }
    if service == "s3":
        event["additionalEventData"] = {
            "bytesTransferredOut": rng.randrange(900),
            "trace": base64.b64encode(rng.randbytes(56)).decode(),
        }
    if service in ("s3", "kms"):
        event["resources"] = [
            {
                "accountId": account,
                "type": service,
                "ARN": f"arn:aws:{service}:eu-west-1:{account}:{_stable_uuid(era, call)}",
            }
        ]
    event |= {
        "eventType": "AwsApiCall",
        "managementEvent": True,
        "recipientAccountId": account,
        "eventCategory": "Management",
    }
    if who != 1:
        event["tlsDetails"] = {
            "tlsVersion": "TLSv1.3",
            "cipherSuite": "TLS_AES_128_GCM_SHA256",
            "clientProvidedHostHeader": f"{service}.eu-west-1.amazonaws.com",
        }
    return event


def _kubernetes(rng: Random, number: int, at_s: float) -> Event:
    kind = _zipf(rng, 15)
    who = _zipf(rng, 12)
    era = number // 2000
    resource = _NOUNS[kind] + "s"
    namespace = f"team-{_zipf(rng, 6)}"
    name = f"{_NOUNS[_zipf(rng, 9)]}-{_zipf(rng, 4)}"
    writes = rng.random() < 0.45  # writes are logged with their objects
    verb = rng.choice(("create", "update", "patch") if writes else ("get", "get", "list", "watch"))
    role = f"{_NOUNS[who]}-controller"
    query = f"?labelSelector=app%3D{name}&limit=500" if verb == "watch" else ""
    event: Event = {
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": "RequestResponse" if writes else "Metadata",
        "auditID": _uuid(rng),
        "stage": "ResponseComplete",
        "requestURI": f"/api/v1/namespaces/{namespace}/{resource}/{name}{query}",
        "verb": verb,
        "user": {
            "username": f"system:serviceaccount:kube-system:{role}",
            "uid": _stable_uuid(role, era),
            "groups": ["system:serviceaccounts", "system:authenticated"],
        },
        "sourceIPs": [_address(who)],
        "userAgent": f"{role}/v1.34.0 (linux/amd64) kubernetes/0a1b2c3/system:serviceaccount:kube-system:{role}",
        "objectRef": {"resource": resource, "namespace": namespace, "name": name, "apiVersion": "v1"},
        "responseStatus": {"metadata": {}, "code": rng.choice((403, 404)) if rng.random() < 0.1 else 200},
    }
    if writes:
        spec = _fill(Random(_zipf(rng, 3)), _schema(resource, 6 + kind * 7 % 24), era)
        metadata: Event = {"name": name, "namespace": namespace, "labels": {"app": name}}
        event["requestObject"] = {"kind": resource.title(), "apiVersion": "v1", "metadata": metadata, "spec": spec}
        managed = {
            "manager": role,
            "operation": "Update",
            "time": _timestamp(at_s),
            "fieldsType": "FieldsV1",
            "fieldsV1": {f"f:{key}": {".": {}, "f:name": {}} for key in spec},
        }
        stored = metadata | {
            "uid": _uuid(rng),
            "resourceVersion": str(number),
            "creationTimestamp": _timestamp(at_s),
            "managedFields": [managed],
        }
        event["responseObject"] = event["requestObject"] | {"metadata": stored}
    reason = f'RBAC: allowed by ClusterRoleBinding "{role}" of ClusterRole "{role}"' if who > 1 else ""
    return event | {
        "requestReceivedTimestamp": _timestamp(at_s, precise=True),
        "stageTimestamp": _timestamp(at_s + rng.random() / 50, precise=True),
        "annotations": {"authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": reason},
    }


def _journal_entry(rng: Random, number: int, at_s: float, *, program: str, message: str) -> Event:
    host = number // 40 % 12
    boot, machine, sequence, invocation = (_stable_uuid(host, part).replace("-", "") for part in (1, 2, 3, program))
    now = int(at_s * 1e6) + rng.randrange(10**5)
    uptime = now - (_START_S - 9999) * 10**6
    pid = str(1000 + number // 9)
    return {
        "MESSAGE": message,
        "PRIORITY": rng.choice("66666543"),
        "SYSLOG_FACILITY": "4",
        "SYSLOG_IDENTIFIER": program,
        "SYSLOG_PID": pid,
        "SYSLOG_TIMESTAMP": time.strftime("%b %d %H:%M:%S ", time.gmtime(at_s)),
        "_BOOT_ID": boot,
        "_CAP_EFFECTIVE": "1ffffffffff",
        "_CMDLINE": f"/usr/sbin/{program} -D",
        "_COMM": program,
        "_EXE": f"/usr/sbin/{program}",
        "_GID": "0",
        "_HOSTNAME": f"web-{host}",
        "_MACHINE_ID": machine,
        "_PID": pid,
        "_RUNTIME_SCOPE": "system",
        **({"_SELINUX_CONTEXT": "unconfined\n"} if host % 2 else {}),  # hosts with AppArmor
        "_SOURCE_REALTIME_TIMESTAMP": str(now - rng.randrange(90)),
        "_SYSTEMD_CGROUP": f"/system.slice/{program}.service",
        "_SYSTEMD_INVOCATION_ID": invocation,
        "_SYSTEMD_SLICE": "system.slice",
        "_SYSTEMD_UNIT": f"{program}.service",
        "_TRANSPORT": "syslog",
        "_UID": "0",
        "__CURSOR": f"s={sequence};i={number:x};b={boot};m={uptime:x};t={now:x};x={_hex(rng, 16)}",
        "__MONOTONIC_TIMESTAMP": str(uptime),
        "__REALTIME_TIMESTAMP": str(now),
    }


def _journal(rng: Random, number: int, at_s: float) -> Event:
    user = rng.choice(_PEOPLE)
    source = _address(_zipf(rng, 500))
    outcome = rng.choice(("Failed", "Accepted"))
    program, message = rng.choice(
        (
            ("sshd", f"{outcome} password for {user} from {source} port {rng.randrange(30000, 60000)} ssh2"),
            ("sshd", f"Connection closed by {source} [preauth]"),
            (
                "sudo",
                f"{user} : PWD=/home/{user} ; USER=root ; COMMAND=/usr/bin/systemctl restart {rng.choice(_NOUNS)}",
            ),
            ("cron", f"session opened for user {user} by (uid=0)"),
            ("shop", f'request {_uuid(rng)} from {source}: "GET /v2/{rng.choice(_NOUNS)}" took {rng.random():.6f} s'),
        )
    )
    return _journal_entry(rng, number, at_s, program=program, message=message)


def _windows(rng: Random, number: int, at_s: float) -> Event:
    program = _NOUNS[_zipf(rng, 30)] + rng.choice(_SUFFIXES)
    user = _PEOPLE[_zipf(rng, 3)]
    image = f"C:\\Windows\\System32\\{program}.exe"
    hashes = Random(program)
    system = {
        "Provider": {"#attributes": {"Name": "Microsoft-Windows-Sysmon", "Guid": _stable_uuid("provider").upper()}},
        "EventID": 1,
        "Version": 5,
        "Level": 4,
        "Task": 1,
        "Opcode": 0,
        "Keywords": "0x8000000000000000",
        "TimeCreated": {"#attributes": {"SystemTime": _timestamp(at_s, precise=True)}},
        "EventRecordID": number,
        "Execution": {"#attributes": {"ProcessID": 3000, "ThreadID": 4000 + _zipf(rng, 9)}},
        "Channel": "Microsoft-Windows-Sysmon/Operational",
        "Computer": f"desk-{_zipf(rng, 9)}.example.org",
        "Security": {"#attributes": {"UserID": "S-1-5-18"}},
    }
    data: Event = {
        "RuleName": "-",
        "UtcTime": _timestamp(at_s - rng.random(), precise=True),
        "ProcessGuid": _uuid(rng).upper(),
        "ProcessId": rng.randrange(20000),
        "Image": image,
        "User": f"SHOP\\{user}",
    }
    path = f"C:\\Users\\{user}\\AppData\\Local\\Temp\\{rng.choice(_NOUNS)}\\{rng.choice(_NOUNS)}.dat"
    if rng.random() < 0.7:
        data |= {
            "FileVersion": "10.0.20000.1 (build 1000)",
            "Description": f"Tool for {program}",
            "Product": "Example® Desktop® Operating System",
            "Company": "Example Corporation",
            "OriginalFileName": f"{program}.exe",
            "CommandLine": f'"{image}" /{rng.choice(_NOUNS)} "{path}"',
            "CurrentDirectory": f"C:\\Users\\{user}\\",
            "LogonGuid": _stable_uuid(user, number // 50).upper(),
            "LogonId": hex(number // 50),
            "TerminalSessionId": 1,
            "IntegrityLevel": "High",
            "Hashes": f"MD5={_hex(hashes, 32)},SHA256={_hex(hashes, 64)},IMPHASH={_hex(hashes, 32)}".upper(),
            "ParentProcessGuid": _uuid(rng).upper(),
            "ParentProcessId": rng.randrange(20000),
            "ParentImage": "C:\\Windows\\System32\\cmd.exe",
            "ParentCommandLine": f'"cmd.exe" /c {program} "{path}"',
            "ParentUser": f"SHOP\\{user}",
        }
    else:
        data["TargetFilename"] = path
    return {"Event": {"System": system, "EventData": data}}
