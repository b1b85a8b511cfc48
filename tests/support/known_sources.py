"""Invented events of the services for which query/formats/common.py derives fields."""

from __future__ import annotations

from typing import Any

IP = "192.0.2.7"
TRAIL = {"eventSource": "s3.amazonaws.com", "eventName": "ListBuckets", "sourceIPAddress": IP}

_ROLE = "arn:aws:sts::111122223333:assumed-role"
_SIGN_IN = {"createdDateTime": "2025-03-14T09:30:00Z", "userPrincipalName": "mira", "ipAddress": IP}
_AUDIT = {
    "activityDateTime": "2025-03-14T09:30:00Z",
    "activityDisplayName": "Add-user",
    "initiatedBy": {"user": {"userPrincipalName": "mira", "ipAddress": IP}},
    "result": "success",
}
_CLOUD = {
    "methodName": "SetIamPolicy",
    "authenticationInfo": {"principalEmail": "ci@example.iam.gserviceaccount.com"},
    "requestMetadata": {"callerIp": "private"},
}
_OKTA = {"published": "2025-03-14T09:30:00Z", "eventType": "user.session.start", "client": {"ipAddress": IP}}
_MICROSOFT = {"CreationTime": "2025-03-14T09:30:00", "UserId": "mira", "ResultStatus": "Succeeded"}
_KUBERNETES = {"auditID": "1", "verb": "get", "user": {"username": "mira"}, "sourceIPs": ["10.9.9.9", IP]}

#: Each event with its user, address, action and outcome.
SAMPLES: list[tuple[Any, str]] = [
    ({**TRAIL, "userIdentity": {"type": "IAMUser", "userName": "mira"}}, f"mira {IP} ListBuckets success"),
    (
        {**TRAIL, "userIdentity": {"type": "Root", "userName": "alias"}, "errorCode": "x"},
        f"root {IP} ListBuckets failure",
    ),
    ({**TRAIL, "userIdentity": {"arn": f"{_ROLE}/deploy/mira"}}, f"deploy {IP} ListBuckets success"),
    ({**TRAIL, "userIdentity": {"arn": f"{_ROLE}/AWSReservedSSO_Admin_1/mira"}}, f"mira {IP} ListBuckets success"),
    (
        {**TRAIL, "userIdentity": {"invokedBy": "ec2.amazonaws.com"}, "sourceIPAddress": "AWS Internal"},
        "ec2.amazonaws.com - ListBuckets success",
    ),
    (
        {**TRAIL, "eventName": "ConsoleLogin", "responseElements": {"ConsoleLogin": "Failure"}},
        f"- {IP} ConsoleLogin failure",
    ),
    ({**TRAIL, "eventType": "AwsServiceEvent"}, f"- {IP} ListBuckets -"),
    (
        f"{'79a59df9' * 8} invoices [14/Mar/2025:09:30:00 +0000] {IP} arn:aws:iam::111122223333:user/team/mira 3E57"
        ' REST.GET.OBJECT a "GET /a HTTP/1.1" 403 AccessDenied 243 - 7 - "-" "curl/8" -',
        f"mira {IP} REST.GET.OBJECT failure",
    ),
    (
        f"http 2025-03-14T09:30:00.000000Z app/shop/50dc {IP}:2817 10.0.0.1:80 0.000 0.001 0.000 200 200 34 366"
        ' "GET http://shop.example:80/ HTTP/1.1" "curl/8" - -',
        f"- {IP} GET success",
    ),
    ({"c-ip": IP, "cs-method": "GET", "cs-username": "mira", "sc-status": "401"}, f"mira {IP} GET failure"),
    ({"srcaddr": IP, "dstaddr": "10.0.0.1", "action": "REJECT"}, f"- {IP} REJECT failure"),
    ({**_KUBERNETES, "responseStatus": {"code": 403}}, f"mira {IP} get failure"),
    (_KUBERNETES, f"mira {IP} get -"),
    (
        {**_OKTA, "actor": {"alternateId": "mira"}, "outcome": {"result": "DENY"}},
        f"mira {IP} user.session.start failure",
    ),
    ({**_OKTA, "outcome": {"result": "CHALLENGE"}}, f"- {IP} user.session.start -"),
    ({"_document_id": "1", "action": "org.add", "actor": "mira", "user": "bo", "actor_ip": IP}, f"mira {IP} org.add -"),
    ({"org": "shop", "action": "repo.create", "actor": "mira", "created_at": 1741944600000}, "mira - repo.create -"),
    (
        {
            "id": {"applicationName": "login"},
            "actor": {"email": "mira"},
            "ipAddress": IP,
            "events": [{"name": "login_failure"}],
        },
        f"mira {IP} login_failure failure",
    ),
    ({"protoPayload": {**_CLOUD, "status": {"code": 7}}}, "ci@example.iam.gserviceaccount.com - SetIamPolicy failure"),
    (
        {"protoPayload": _CLOUD, "operation": {"id": "1", "first": True}},
        "ci@example.iam.gserviceaccount.com - SetIamPolicy -",
    ),
    ({**_MICROSOFT, "Operation": "UserLoginFailed", "ClientIP": f"{IP}:443"}, f"mira {IP} UserLoginFailed failure"),
    ({**_MICROSOFT, "Operation": "Send", "ClientIP": "[2001:db8::7]:443"}, "mira 2001:db8::7 Send success"),
    ({**_SIGN_IN, "status": {"errorCode": 50126}}, f"mira {IP} Sign-in activity failure"),
    ({"properties": {**_SIGN_IN, "status": {"errorCode": 50140}}}, f"mira {IP} Sign-in activity -"),
    (_AUDIT, f"mira {IP} Add-user success"),
    ({"properties": {**_AUDIT, "result": "timeout"}}, f"mira {IP} Add-user failure"),
    ({"ResultType": "0", "UserPrincipalName": "mira", "IPAddress": IP, "OperationName": "In"}, f"mira {IP} In success"),
    (
        {"Request ID": "1", "Username": "mira", "IP address": IP, "Status": "Interrupted"},
        f"mira {IP} Sign-in activity -",
    ),
    ({"detail": {**TRAIL, "sourceIPAddress": f"::ffff:{IP}"}}, f"- {IP} ListBuckets success"),
    ({**TRAIL, "sourceIPAddress": "2001:DB8:0:0:0:0:0:07"}, "- 2001:db8::7 ListBuckets success"),
    (
        {**TRAIL, "additionalEventData": {"UserName": "mira"}, "responseElements": {"PasswordUpdated": "Failure"}},
        f"mira {IP} ListBuckets failure",
    ),
    ({"properties": {"log": _KUBERNETES}}, f"mira {IP} get -"),
    *(({"actor": "mira", "action": "git.clone", key: "a"}, "mira - git.clone -") for key in ("repo", "business")),
    ({"actor": "mira", "action": "repo.create", "actor_location": {"country_code": "DE"}}, "mira - repo.create -"),
    *(
        (
            {"id": {"applicationName": "login"}, "events": [{"name": name, "parameters": [{"value": "failed"}]}]},
            f"- - {name} {outcome}",
        )
        for name, outcome in (("login_verification", "failure"), ("rename", "-"))
    ),
    (
        {"callerIpAddress": IP, "operationName": "Delete", "resultType": "Start", "identity": {"claims": {"appid": 7}}},
        f"7 {IP} Delete -",
    ),
    ({"user": "mira", "ip": IP, "action": "login"}, "- - - -"),
]
