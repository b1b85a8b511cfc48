"""Derive the same four fields from the logs of many services (docs/reference/common-fields.md).

The fields have the meaning that the Elastic Common Schema gives them. To support another service, add a row to SOURCES
and a sample to tests/support/known_sources.py.

Scans assume that a user's name or an address occurs in the payload, ignoring case, and so does the last part of a
source's first required field.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from replicad.query.addresses import is_address
from replicad.query.formats.parsed import Fields, Values, endpoint_fields

USER = "user.name"
ADDRESS = "source.ip"
ACTION = "event.action"
OUTCOME = "event.outcome"
COMMON_FIELDS = (USER, ADDRESS, ACTION, OUTCOME)

SUCCESS = "success"
FAILURE = "failure"
UNKNOWN = ""


class Rule:
    """Applies if a value of ``field`` matches ``pattern``.

    The result is ``value`` if that is given, or else the pattern's group, or else the field's value.
    """

    __slots__ = ("field", "match", "value")

    def __init__(self, field: str, pattern: str = ".+", value: str | None = None) -> None:
        self.field = field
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


def _entra(prefix: str) -> tuple[Source, ...]:
    """Return the sign-ins and the audit log, as in Microsoft Graph or below ``properties.`` in Azure Monitor."""
    sign_in = Source(
        (f"{prefix}createdDateTime", f"{prefix}status.errorCode"),
        user=[f"{prefix}userPrincipalName", f"{prefix}servicePrincipalName"],
        address=[f"{prefix}ipAddress", "callerIpAddress"],
        action=[Rule(f"{prefix}createdDateTime", value="Sign-in activity")],
        outcome=_by_error_code(f"{prefix}status.errorCode"),
    )
    audit = Source(
        (f"{prefix}activityDisplayName", f"{prefix}activityDateTime"),
        user=[f"{prefix}initiatedBy.user.userPrincipalName", f"{prefix}initiatedBy.app.displayName"],
        address=[f"{prefix}initiatedBy.user.ipAddress", "callerIpAddress"],
        action=[f"{prefix}activityDisplayName"],
        outcome=[Rule(f"{prefix}result", "success", SUCCESS), Rule(f"{prefix}result", "failure|timeout", FAILURE)],
    )
    return sign_in, audit


def _by_arn(field: str) -> tuple[Rule, ...]:
    """The caller chooses the name of a role's session, unless IAM Identity Center sets it to the user's."""
    account = r"arn:[\w-]+:(?:iam|sts)::\d+:"
    return (
        Rule(field, rf"{account}assumed-role/AWSReservedSSO_[^/]+/(.+)"),
        Rule(field, rf"{account}assumed-role/([^/]+)/.*"),
        Rule(field, rf"{account}(?:user/(?:.*/)?|(?=root$))([^/]+)"),
    )


_GITHUB = Source(("_document_id", "action"), user=["actor"], address=["actor_ip"], action=["action"])

SOURCES = (
    Source(  # CloudTrail
        ("eventSource", "eventName"),
        user=[
            Rule("userIdentity.type", "Root", "root"),  # its userName is the account's alias
            Rule("userIdentity.userName", "HIDDEN_DUE_TO_SECURITY_REASONS", UNKNOWN),
            "userIdentity.userName",
            *_by_arn("userIdentity.arn"),
            "userIdentity.sessionContext.sessionIssuer.userName",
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
                    *(f"responseElements.{name}" for name in ("ConsoleLogin", "CheckMfa", "SwitchRole", "ExitRole")),
                    *(f"serviceEventDetails.{name}" for name in ("CredentialVerification", "UserAuthentication")),
                )
                for result in ("Success", "Failure")
            ),
            Rule("eventType", "AwsConsoleSignIn|AwsServiceEvent|AwsCloudTrailInsight", UNKNOWN),
            Rule("eventName", "ConsoleLogin", UNKNOWN),
            Rule("eventName", value=SUCCESS),  # an API call that has failed has an error code
        ],
    ),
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
    Source(  # Kubernetes
        ("auditID", "verb"),
        user=["user.username"],
        address=["sourceIPs"],
        action=["verb"],
        outcome=_by_status("responseStatus.code"),
    ),
    Source(  # Okta
        ("published", "eventType"),
        user=[Rule("actor.alternateId", "(?!unknown$).+"), Rule("actor.displayName", "(?!unknown$).+")],
        address=["client.ipAddress"],
        action=["eventType"],
        outcome=[Rule("outcome.result", "SUCCESS|ALLOW", SUCCESS), Rule("outcome.result", "FAILURE|DENY", FAILURE)],
    ),
    _GITHUB,
    _GITHUB._replace(required=("org", "action", "actor", "created_at")),
    Source(  # Google Workspace
        ("id.applicationName", "events.name"),
        user=["actor.email", "actor.key"],
        address=["ipAddress"],
        action=["events.name"],
        outcome=[Rule("events.name", "login_failure", FAILURE), Rule("events.name", "login_success", SUCCESS)],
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
            Rule("LogonError", "(?!None$).+", UNKNOWN),
            Rule("ResultStatus", "(?i)succeeded|success|true", SUCCESS),
            Rule("ResultStatus", "(?i)failed|failure|false", FAILURE),
        ],
    ),
    *_entra(""),
    *_entra("properties."),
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
            if is_address(text):
                return (text,)
            if with_port := endpoint_fields(text).get(ADDRESS):
                return with_port
    return ()
