"""Parse the access logs of AWS load balancers and of Amazon S3.

Both start with fields that the service controls, continue with the client's request, and end with a list that AWS
extends over time. A client can imitate that list inside its user agent, so a line in which the start of the list occurs
twice yields only the leading fields.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from replicad.query.escapes import decode_backslashes
from replicad.query.formats.access import request_fields
from replicad.query.formats.parsed import IN_QUOTES, Fields, Parsed, endpoint_fields, fields_from, source_fields

ALB = "alb"
S3_ACCESS = "s3_access"

_ALB_START = re.compile(
    r"""
    (?: (?P<type> [a-z]\w*+ ) [ ] (?P<time> \d{4}-[\dT:.-]++Z ) [ ] )?  # a Classic line has only a leading timestamp
    (?P<elb> [\w/-]++ ) [ ] (?P<client> [\w.:\[\]]++ ) [ ] (?P<target> \S++ )
    [ ] (?P<request_processing_time> [\d.-]++ ) [ ] (?P<target_processing_time> [\d.-]++ )
    [ ] (?P<response_processing_time> [\d.-]++ ) [ ] (?P<status> \d{3} | - ) [ ] (?P<target_status_code> \d{1,3} | - )
    [ ] (?P<received_bytes> \d++ | - ) [ ] (?P<sent_bytes> \d++ | - ) [ ] (?=")
    """,
    re.ASCII | re.VERBOSE,
)
_ALB_REQUEST = re.compile(
    rf"""
    "(?P<request>{IN_QUOTES})" (?: [ ] "(?P<agent>{IN_QUOTES})" )?
    (?P<tail> (?= \Z | [ ][\w-]++ [ ](?:(?:TLS|SSL)v[\d.]++|-) (?: \Z | [ ]arn: | [ ]- ) )
              (?> (?: [ ] (?: "{IN_QUOTES}" | [^ "]++ ) )* ) )
    """,
    re.ASCII | re.VERBOSE,
)
_ALB_TAIL_START = re.compile(r'" [\w-]++ (?:(?:TLS|SSL)v[\d.]++|-(?= arn:| - "))', re.ASCII)
_ALB_VALUE = re.compile(rf'"({IN_QUOTES})"|([^ "]++)')
_ALB_TAIL = tuple(
    f"aws.alb.{name}"
    for name in (
        *("ssl_cipher", "ssl_protocol", "target_group_arn", "trace_id", "domain_name", "chosen_cert_arn"),
        *("matched_rule_priority", "request_creation_time", "actions_executed", "redirect_url", "error_reason"),
        *("target_port_list", "target_status_code_list", "classification", "classification_reason", "conn_trace_id"),
        *("transformed_host", "transformed_uri", "request_transform_status"),
    )
)
_URL_HOST = re.compile(r"[a-z]++://(\[[\w:.]++\]|[\w.-]++):\d", re.ASCII)

_S3_START = re.compile(
    r"""
    (?P<bucket_owner> [0-9a-f]{64} ) [ ] (?P<bucket> [\w.-]++ ) [ ] \[ (?P<time> [^\]]{20,32}+ ) \]
    [ ] (?P<client> \S++ ) [ ] (?P<requester> \S++ ) [ ] (?P<request_id> \S++ )
    [ ] (?P<operation> \S++ ) [ ] (?P<key> \S++ ) (?: [ ] | \Z )
    """,
    re.ASCII | re.VERBOSE,
)
_S3_RESULT = r" (\d{3}|-) ([\w.-]++) (\d++|-) (\d++|-) (\d++|-) (\d++|-) "
_S3_RESULT_NAMES = (
    *("http.response.status_code", "aws.s3.error_code", "http.response.body.bytes"),
    *("aws.s3.object_size", "aws.s3.total_time", "aws.s3.turn_around_time"),
)
# S3 does not escape quotes. It writes a bare "-" for the client's fields in operations such as batch deletes.
_S3_REQUEST = re.compile(rf'(?:-|"(.*?)"){_S3_RESULT}', re.ASCII)
_S3_OTHER_RESULT = re.compile(rf'"{_S3_RESULT}(?:- )?"', re.ASCII)
_S3_AFTER_RESULT = re.compile(
    r"""
    (?: - | "(?P<referrer>.*?)" ) [ ] (?: - | "(?P<agent>.*)" )
    (?P<tail> (?: (?:[ ][^ "]++){2} [ ](?:Sig\w++|-) (?>(?:[ ][^ "]++)*) | (?:[ ][^ "]++){0,2} ) )
    """,
    re.ASCII | re.VERBOSE,
)
_S3_TAIL = (
    *("aws.s3.version_id", "aws.s3.host_id", "aws.s3.signature_version", "aws.s3.cipher_suite"),
    *("aws.s3.authentication_type", "url.domain", "aws.s3.tls_version", "aws.s3.access_point_arn"),
    "aws.s3.acl_required",
)


def parse_aws(line: str) -> Parsed | None:
    """Return the request's fields, or None if the line is not from a load balancer or from S3."""
    if start := _ALB_START.match(line):
        return _load_balancer(start)
    if start := _S3_START.match(line):
        return _s3(start)
    return None


def _load_balancer(start: re.Match[str]) -> Parsed:
    values = start.groupdict()
    parsed = Parsed(ALB, standard=endpoint_fields(values.pop("client"), has_port=True))
    parsed.timestamp = values.pop("time") or ""
    parsed.standard |= _named(["http.response.status_code"], [values.pop("status")])
    parsed.standard |= _named([f"aws.alb.{name}" for name in values], list(values.values()))
    match = _ALB_REQUEST.fullmatch(start.string, start.end())
    if match is None or _ALB_TAIL_START.search(match["tail"]):
        parsed.is_complete = False
        return parsed
    # The parts that a malformed request lacks are written as "-".
    parsed.standard |= request_fields(match["request"].rstrip(" ").removesuffix(" -"), decode=decode_backslashes)
    [url] = parsed.standard.get("url.original", ("",))
    host = _URL_HOST.match(url)
    agent = match["agent"] and decode_backslashes(match["agent"])
    parsed.standard |= _named(["url.domain", "user_agent.original"], [host[1] if host else None, agent])
    tail = [decode_backslashes(quoted) or bare for quoted, bare in _ALB_VALUE.findall(match["tail"])]
    parsed.standard |= _named(_ALB_TAIL, tail)
    return parsed


def _s3(start: re.Match[str]) -> Parsed:
    values = start.groupdict()
    parsed = Parsed(S3_ACCESS, standard=source_fields(values.pop("client")), timestamp=values.pop("time"))
    parsed.standard |= _named([f"aws.s3.{name}" for name in values], list(values.values()))
    line = start.string
    request = _S3_REQUEST.match(line, start.end())
    if request is None or _S3_OTHER_RESULT.search(line, request.start(2)):
        parsed.is_complete = False
        return parsed
    request_line, *result = request.groups("")
    parsed.standard |= request_fields(request_line, decode=str) | _named(_S3_RESULT_NAMES, result)
    rest = line[request.end() :]
    # A second separator could belong to either header. Rejecting it also keeps the match linear.
    is_ambiguous = rest.find('" "') != rest.rfind('" "')
    match = None if is_ambiguous else _S3_AFTER_RESULT.fullmatch(rest)
    if match is None:
        parsed.is_complete = False
        return parsed
    parsed.standard |= _named(["http.request.referrer", "user_agent.original"], match.group("referrer", "agent"))
    parsed.standard |= _named(_S3_TAIL, match["tail"].split(" ")[1:])
    return parsed


def _named(names: Sequence[str], values: Sequence[str | None]) -> Fields:
    """Pair values with their names. An older line has fewer values, and a newer one may have more."""
    return fields_from(dict(zip(names, values, strict=False)), absent="-")
