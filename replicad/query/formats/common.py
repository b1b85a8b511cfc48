"""Derive the same four fields from the logs of many services (docs/reference/log-formats.md).

The fields have the meaning that the Elastic Common Schema gives them. To support another service, add a row to SOURCES
and a sample to tests/support/known_sources.py.

Scans assume that a user's name or an IPv4 address occurs in the payload, ignoring case, and so does the last part of a
source's first required field.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from replicad.query.addresses import is_address, parse_address
from replicad.query.formats.parsed import Fields, Values, endpoint_fields

USER = "user.name"
ADDRESS = "source.ip"
ACTION = "event.action"
OUTCOME = "event.outcome"
COMMON_FIELDS = (USER, ADDRESS, ACTION, OUTCOME)

SUCCESS = "success"
FAILURE = "failure"
UNKNOWN = ""

_HIDDEN = "HIDDEN_DUE_TO_SECURITY_REASONS"
_CONSOLE_EVENTS = ("ConsoleLogin", "CheckMfa", "SwitchRole", "ExitRole", "PasswordUpdated", "PasswordRecoveryCompleted")
_CLAIMS = "identity.claims.http://schemas.xmlsoap.org/ws/2005/05/identity/claims"


class Rule:
    """Applies if a value of ``field`` matches ``pattern``.

    The result is ``value`` if that is given, or else the pattern's group, or else the field's value.
    """

    __slots__ = ("field", "match", "pattern", "value")

    def __init__(self, field: str, pattern: str = ".+", value: str | None = None) -> None:
        self.field = field
        self.pattern = pattern
        self.match = re.compile(pattern, re.DOTALL).fullmatch
        self.value = value


class Source(NamedTuple):
    """A service's events, which have all of the ``required`` fields. For each result, the first rule that applies wins.

    A name stands for a rule that copies that field. For ``address``, the first field with an address wins.
    """

    required: tuple[str, ...]
    user: Sequence[Rule | str] = ()
    address: Sequence[str] = ()
    action: Sequence[Rule | str] = ()
    outcome: Sequence[Rule | str] = ()


def _by_status(field: str) -> tuple[Rule, ...]:
    return Rule(field, r"[123]\d\d", SUCCESS), Rule(field, r"[45]\d\d", FAILURE)


def _by_error_code(field: str) -> tuple[Rule, ...]:
    """Entra also reports a prompt, such as for a second factor, with an error code."""
    return Rule(field, "0", SUCCESS), Rule(field, "500(?:58|72|74|76|79)|50140", UNKNOWN), Rule(field, r"\d+", FAILURE)


def _below(prefix: str, source: Source) -> Source:
    """Return the source whose events are nested in those of a delivery service."""

    def moved(rules: Sequence[Rule | str]) -> list[Rule | str]:
        return [
            prefix + rule if isinstance(rule, str) else Rule(prefix + rule.field, rule.pattern, rule.value)
            for rule in rules
        ]

    required = tuple(prefix + name for name in source.required)
    address = [prefix + name for name in source.address]
    return Source(required, moved(source.user), address, moved(source.action), moved(source.outcome))


def _by_arn(field: str) -> tuple[Rule, ...]:
    """The caller chooses the name of a role's session, unless IAM Identity Center sets it to the user's."""
    account = r"arn:[\w-]+:(?:iam|sts)::\d+:"
    return (
        Rule(field, rf"{account}assumed-role/AWSReservedSSO_[^/]+/(.+)"),
        Rule(field, rf"{account}assumed-role/([^/]+)/.*"),
        Rule(field, rf"{account}(?:user/(?:.*/)?|(?=root$))([^/]+)"),
    )


_CLOUDTRAIL = Source(
    ("eventSource", "eventName"),
    user=[
        Rule("userIdentity.type", "Root", "root"),  # its userName is the account's alias
        Rule("userIdentity.userName", _HIDDEN, UNKNOWN),
        "userIdentity.userName",
        *_by_arn("userIdentity.arn"),
        "userIdentity.sessionContext.sessionIssuer.userName",
        Rule("additionalEventData.UserName", f"(?!{_HIDDEN}).+"),  # a sign-in to IAM Identity Center
        "userIdentity.onBehalfOf.userId",
        "userIdentity.invokedBy",
        "userIdentity.accountId",
    ],
    address=["sourceIPAddress"],
    action=["eventName"],
    outcome=[
        Rule("errorCode", value=FAILURE),
        Rule("errorMessage", value=FAILURE),
        *(
            Rule(field, result, result.lower())
            for field in (
                *(f"responseElements.{name}" for name in _CONSOLE_EVENTS),
                *(f"serviceEventDetails.{name}" for name in ("CredentialVerification", "UserAuthentication")),
            )
            for result in ("Success", "Failure")
        ),
        Rule("eventType", "AwsConsoleSignIn|AwsServiceEvent|AwsCloudTrailInsight", UNKNOWN),
        Rule("eventName", "ConsoleLogin", UNKNOWN),
        Rule("eventName", value=SUCCESS),  # an API call that has failed has an error code
    ],
)
_KUBERNETES = Source(
    ("auditID", "verb"),
    user=["user.username"],
    address=["sourceIPs"],
    action=["verb"],
    outcome=_by_status("responseStatus.code"),
)
_ENTRA_SIGN_IN = Source(
    ("createdDateTime", "status.errorCode"),
    user=["userPrincipalName", "servicePrincipalName"],
    address=["ipAddress"],
    action=[Rule("createdDateTime", value="Sign-in activity")],
    outcome=_by_error_code("status.errorCode"),
)
_ENTRA_AUDIT = Source(
    ("activityDisplayName", "activityDateTime"),
    user=["initiatedBy.user.userPrincipalName", "initiatedBy.app.displayName"],
    address=["initiatedBy.user.ipAddress"],
    action=["activityDisplayName"],
    outcome=[Rule("result", "success", SUCCESS), Rule("result", "failure|timeout", FAILURE)],
)


def _in_azure_monitor(source: Source) -> Source:
    nested = _below("properties.", source)
    return nested._replace(address=[*nested.address, "callerIpAddress"])


SOURCES = (
    _CLOUDTRAIL,
    _below("detail.", _CLOUDTRAIL),  # EventBridge
    Source(  # S3 access logs
        ("aws.s3.operation",),
        user=[*_by_arn("aws.s3.requester"), "aws.s3.requester"],
        action=["aws.s3.operation"],
        outcome=[Rule("aws.s3.error_code", value=FAILURE), *_by_status("http.response.status_code")],
    ),
    Source(("aws.alb.elb",), action=["http.request.method"], outcome=_by_status("http.response.status_code")),
    Source(  # CloudFront and IIS
        ("c-ip", "cs-method"),
        user=["cs-username"],
        address=["c-ip"],
        action=["cs-method"],
        outcome=_by_status("sc-status"),
    ),
    Source(  # VPC flow logs
        ("srcaddr", "dstaddr"),
        address=["srcaddr"],
        action=["action"],
        outcome=[Rule("action", "ACCEPT", SUCCESS), Rule("action", "REJECT", FAILURE)],
    ),
    _KUBERNETES,
    _below("properties.log.", _KUBERNETES),  # AKS
    Source(  # Okta
        ("published", "eventType"),
        user=[Rule("actor.alternateId", "(?!unknown$).+"), Rule("actor.displayName", "(?!unknown$).+")],
        address=["client.ipAddress"],
        action=["eventType"],
        outcome=[Rule("outcome.result", "SUCCESS|ALLOW", SUCCESS), Rule("outcome.result", "FAILURE|DENY", FAILURE)],
    ),
    *(  # GitHub, whose exports, streams and Git events have different fields
        Source(required, user=["actor"], address=["actor_ip"], action=["action"])
        for required in (
            ("_document_id", "action"),
            *(("actor", "action", other) for other in ("org", "repo", "business", "actor_location.country_code")),
        )
    ),
    Source(  # Google Workspace
        ("id.applicationName", "events.name"),
        user=["actor.email", "actor.key"],
        address=["ipAddress"],
        action=["events.name"],
        outcome=[
            Rule("events.name", "login_failure", FAILURE),
            Rule("events.name", "login_success", SUCCESS),
            Rule("events.name", "(?!login_(?:challenge|verification)$).*", UNKNOWN),
            Rule("events.parameters.value", r"Challenge Failed\.?|failed|incorrect_answer_entered", FAILURE),
            Rule("events.parameters.value", r"Challenge Passed\.?|passed", SUCCESS),
        ],
    ),
    Source(  # Google Cloud
        ("protoPayload.methodName",),
        user=[f"protoPayload.authenticationInfo.{name}" for name in ("principalEmail", "principalSubject")],
        address=["protoPayload.requestMetadata.callerIp"],
        action=["protoPayload.methodName"],
        outcome=[
            Rule("protoPayload.status.code", r"[1-9]\d*", FAILURE),
            Rule("protoPayload.methodName", r"google\.login\..*loginFailure", FAILURE),
            Rule("protoPayload.methodName", r"google\.login\..*(?<!loginSuccess)", UNKNOWN),
            Rule("operation.last", "true", SUCCESS),
            Rule("operation.id", value=UNKNOWN),  # it has only begun
            Rule("protoPayload.methodName", value=SUCCESS),  # the status is empty
        ],
    ),
    Source(  # Microsoft 365
        ("CreationTime", "Operation"),
        user=[Rule("UserId", "(?!(?:Unknown|Not Available)$).+")],
        address=["ClientIP", "ClientIPAddress", "ActorIpAddress"],
        action=["Operation"],
        outcome=[
            Rule("Operation", "UserLoginFailed", FAILURE),  # its ResultStatus describes the HTTP request
            Rule("LogonError", "(?!None$).+", FAILURE),
            Rule("ResultStatus", "(?i)succeeded|success|true", SUCCESS),
            Rule("ResultStatus", "(?i)failed|failure|false", FAILURE),
        ],
    ),
    _ENTRA_SIGN_IN,
    _ENTRA_AUDIT,
    _in_azure_monitor(_ENTRA_SIGN_IN),
    _in_azure_monitor(_ENTRA_AUDIT),
    Source(  # Azure's activity log, and other records in Azure Monitor's common schema
        ("callerIpAddress", "operationName"),
        user=[f"{_CLAIMS}/upn", f"{_CLAIMS}/name", "identity.claims.appid", "properties.userPrincipalName"],
        address=["callerIpAddress"],
        action=["operationName"],
        outcome=[Rule("resultType", "Success|Succeeded", SUCCESS), Rule("resultType", "Failure|Failed", FAILURE)],
    ),
    Source(  # Entra sign-ins in Log Analytics
        ("ResultType", "UserPrincipalName"),
        user=["UserPrincipalName"],
        address=["IPAddress"],
        action=["OperationName"],
        outcome=_by_error_code("ResultType"),
    ),
    Source(  # Entra sign-ins, downloaded as CSV
        ("Request ID", "Username", "IP address"),
        user=["Username"],
        address=["IP address"],
        action=[Rule("Request ID", value="Sign-in activity")],
        outcome=[Rule("Status", "Success", SUCCESS), Rule("Status", "Failure", FAILURE)],
    ),
)

#: One of these keys occurs in every JSON event that has derived fields.
SOURCE_KEYS = tuple(dict.fromkeys(source.required[0].rpartition(".")[2] for source in SOURCES))
_FIRST_REQUIRED = frozenset(source.required[0] for source in SOURCES)


def common_fields(fields: Fields) -> Fields:
    """Return what can be derived from an event's fields, which is nothing if its source is unknown."""
    if fields.keys().isdisjoint(_FIRST_REQUIRED):
        return {}
    for source in SOURCES:
        if source.required[0] in fields and all(map(fields.__contains__, source.required)):
            derived = {
                USER: _result(source.user, fields),
                ADDRESS: _address(source.address, fields),
                ACTION: _result(source.action, fields),
                OUTCOME: _result(source.outcome, fields),
            }
            return {name: values for name, values in derived.items() if values}
    return {}


def _result(rules: Sequence[Rule | str], fields: Fields) -> Values:
    for rule in rules:
        if isinstance(rule, str):
            if rule in fields and (values := tuple(filter(None, fields[rule]))):
                return values
        elif rule.field in fields:
            for text in fields[rule.field]:
                if match := rule.match(text):
                    value = match[match.lastindex or 0] if rule.value is None else rule.value
                    return (value,) if value else ()
    return ()


def _address(names: Sequence[str], fields: Fields) -> Values:
    for name in names:
        if name in fields:
            text = fields[name][-1]  # in a list of proxies, the client can forge all but the last
            for address in (text,) if is_address(text) else endpoint_fields(text).get(ADDRESS, ()):
                return (_canonical(address) if ":" in address else address,)
    return ()


def _canonical(address: str) -> str:
    """Spell an IPv6 address in one way, so that counts have one row for it."""
    canonical = str(parse_address(address))
    return address if "%" in address or ("." in canonical and canonical not in address) else canonical
