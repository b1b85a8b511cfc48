"""Tests for the access logs of AWS load balancers and S3, including lines that clients have partly written."""

from __future__ import annotations

import time

import pytest

from replicad.query.parser import parse_query
from tests.support.queries import event_with

TIME = "2025-03-14T09:30:00.000123Z"
ELB_START = "192.0.2.7:4022 10.0.0.5:8080 0.001 0.020 -1 403 401 120 340 "
ALB_START = f"https {TIME} app/shop/0a1b {ELB_START}"
ALB_REQUEST = '"GET https://shop.example:443/a/../%61dmin?b=c HTTP/1.1" "till/2 (x)"'
ALB_TAIL = (
    ' TLS_AES_128_GCM_SHA256 TLSv1.3 arn:aws:elasticloadbalancing:eu-west-1:1:targetgroup/web/2c "Root=1-a-b"'
    f' "shop.example" "session-reused" 7 {TIME} "waf,forward" "-" "-" "10.0.0.5:8080 10.0.0.6:8080" "401 502"'
    ' "Ambiguous" "UndefinedContentLengthSemantics" TID_9f "-" "/b" "TransformSuccess"'
)
ALB = ALB_START + ALB_REQUEST + ALB_TAIL
S3_START = (
    f"{'5e' * 32} invoices [14/Mar/2025:09:30:00 +0000] 192.0.2.7 arn:aws:iam::1:user/mira R7 REST.GET.OBJECT a%20b "
)
S3_REQUEST = '"GET /a%20b?c=d HTTP/1.1" 403 AccessDenied 243 - 12 - "https://shop.example/" "till/2 (x)"'
S3_TAIL = " v1 aG9zdA== SigV4 TLS_AES_128_GCM_SHA256 AuthHeader invoices.s3.example TLSv1.3 - Yes"
S3 = S3_START + S3_REQUEST + S3_TAIL


def check(line: str, query: str) -> None:
    event = event_with(line.encode())
    assert parse_query(f"{query} @event_time:2025-03-14").matches(event), event.fields


@pytest.mark.parametrize(
    ("line", "query"),
    [
        (ALB, "@format:alb source.ip:192.0.2.7 source.port:4022 http.response.status_code:403 http.version:1.1"),
        (ALB, 'url.domain:shop.example url.path:/admin url.query:"b=c" user_agent.original:"till/2 (x)"'),
        (ALB, "aws.alb.type:https aws.alb.target_status_code:401 aws.alb.sent_bytes:340 NOT aws.alb.error_reason:*"),
        (ALB, 'aws.alb.matched_rule_priority:7 aws.alb.target_status_code_list:"401 502" aws.alb.conn_trace_id:TID_9f'),
        (ALB + ' "new one" - - -', "aws.alb.request_transform_status:TransformSuccess"),
        (ALB.partition(' "shop.example"')[0], "aws.alb.trace_id:Root* NOT aws.alb.domain_name:*"),
        (ALB.replace("192.0.2.7", "2001:db8::7"), 'source.ip:"2001:db8::7" source.port:4022'),
        (ALB.replace("(x)", r"\x22x\" y"), r'user_agent.original:"till/2 \"x\" y" aws.alb.ssl_protocol:TLSv1.3'),
        (ALB_START + '"- http://shop.example:80- -" "-" - - - "-" "-" "-" -', "NOT (http.request:* OR user_agent:*)"),
        (f"{TIME} shop {ELB_START}{ALB_REQUEST} - -", "@format:alb aws.alb.elb:shop url.path:/admin"),
        (f'{TIME} shop {ELB_START}"- - - " "-" - -', "source.ip:192.0.2.7 NOT url:*"),
        (
            S3,
            "@format:s3_access source.ip:192.0.2.7 aws.s3.requester:*/mira aws.s3.bucket:invoices aws.s3.key:a%20b",
        ),
        (S3, 'aws.s3.operation:REST.GET.OBJECT aws.s3.error_code:AccessDenied url.path:"/a b" aws.s3.total_time:12'),
        (S3, "http.response.status_code:403 http.response.body.bytes:243 NOT aws.s3.object_size:*"),
        (S3, 'http.request.referrer:https* user_agent.original:"till/2 (x)" url.domain:invoices.s3.example'),
        (S3 + " eu-west-1 -", "aws.s3.version_id:v1 aws.s3.tls_version:TLSv1.3 aws.s3.acl_required:Yes"),
        (S3_START + S3_REQUEST + " -", "user_agent.original:till* NOT aws.s3.host_id:*"),
        (S3_START + "- 204 - - 9 - - - -" + S3_TAIL, "aws.s3.object_size:9 aws.s3.version_id:v1 NOT url.path:*"),
        (S3_START + '"-" - - - 9 - - "-" "-" - host - - - - - - - -', "aws.s3.host_id:host NOT http:*"),
        (S3.replace("(x)", r'"x\t" - y'), r'user_agent.original:"till/2 \"x\\t\" - y" aws.s3.version_id:v1'),
        (S3.replace("c=d", 'c="d"'), r'url.query:"c=\"d\"" http.response.status_code:403'),
        (S3.replace("(x)", '[01/Jan/2020:00:00:00 +0000] "GET /x" 200 1'), "@format:s3_access NOT url.path:/x"),
    ],
)
def test_extracted_fields(line: str, query: str) -> None:
    check(line, f"{query} @unparsed:false")


@pytest.mark.parametrize(
    ("line", "unknown"),
    [
        (ALB.replace("(x)", '" - - - "forged'), "aws.alb.trace_id"),
        (ALB.replace("(x)", '" a b c "forged'), "aws.alb.trace_id"),
        (ALB_START + ALB_REQUEST[:-3], "user_agent"),
        (f"{ALB} {ALB}", "url"),
        (S3.replace("c=d", 'c" 200 - 1 1 1 1 "-" "x'), "http.response"),
        (S3.replace("(x)", '" 200 - 1 1 1 1 "x'), "http.response"),
        (S3.replace("(x)", '" "x'), "user_agent"),
        (S3.replace(" v1 ", " v1 x "), "aws.s3.host_id"),
        (S3_START + S3_REQUEST[:-3], "user_agent"),
        (S3_START + S3_REQUEST[:9], "url"),
        (f"{S3} {S3}", "url"),
    ],
)
def test_ambiguous_line_keeps_what_the_service_wrote_first(line: str, unknown: str) -> None:
    check(line, f"@unparsed:true source.ip:192.0.2.7 NOT {unknown}:*")


@pytest.mark.parametrize("start", [ALB_START + '"', ALB, S3_START + '"', S3_START + S3_REQUEST[:-1], S3])
def test_parsing_takes_linear_time(start: str) -> None:
    for unit in ("a", " -", '"', '" "', '" -', '" - ', ' "a"', "\\", '" 200 - 1 1 1 1 ', '" a b Sig4 c'):
        event = event_with((start + unit * (100_000 // len(unit)) + '\n"x').encode())
        started = time.process_time()
        assert event.fields
        assert time.process_time() - started < 1, unit
