"""Enforce the stable interfaces of docs/reference/compatibility.md, and check that the check notices a break."""

from __future__ import annotations

import json
import re

import pytest
import yaml
from google.protobuf import text_format
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from replicad.v1 import log_pb2
from scripts import interfaces
from tests.support.programs import ROOT

OPENAPI = """
security: [{bearer: []}]
paths:
  /v1/records:
    post:
      operationId: post
      parameters: [{$ref: "#/components/parameters/level"}, {name: limit, in: query, schema: {type: integer}}]
      requestBody: {content: {application/json: {schema: {type: object, properties: {id: {type: string}}}}}}
      responses:
        "200": {content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Record"}}}}}
components:
  securitySchemes: {bearer: {type: http, scheme: bearer}}
  parameters:
    level: {name: level, in: query, schema: {enum: [local, committed], default: committed}}
  schemas:
    Record: {required: [offset], properties: {offset: {type: number}, text: {description: The payload.}}}
"""


def test_released_interfaces_are_unchanged() -> None:
    broken = sorted(interfaces.released() - interfaces.current())
    remedy = 'see "Change a stable interface" in docs/internals/changes.md'
    assert not broken, "\n".join([f"users depend on the following; {remedy}", *broken])


def test_newest_release_has_been_recorded() -> None:
    [newest, *_] = re.findall(r"(?m)^## \[(\d+\.\d+)\.\d+\] - \d", (ROOT / "CHANGELOG.md").read_text())
    assert (ROOT / f"tests/vectors/release-{newest}/cluster.tar.gz").exists(), "see docs/internals/releasing.md"


@pytest.mark.parametrize(
    ("old", "new", "is_compatible"),
    [
        ("/v1/records", "/v1/events", False),
        ("paths:", "servers: [{url: /api}]\npaths:", False),
        ("scheme: bearer", "scheme: basic", False),
        ("name: limit", "name: size", False),
        ("name: limit", "required: true, name: limit", False),
        ("parameters: [", "parameters: [{name: new, in: query, required: true, schema: {}}, ", False),
        ("type: integer", "type: integer, maximum: 10", False),
        ("type: integer", "type: integer, enum: [1]", False),
        ("[local, committed]", "[committed]", False),
        ("default: committed", "default: local", False),
        ("type: object", "type: object, required: [id]", False),
        ('"200"', '"201"', False),
        ("required: [offset], ", "", False),
        ("type: number", "type: string", False),
        ("type: number", "type: number, nullable: true", False),
        ("text:", "payload:", False),
        ("parameters: [", "parameters: [{name: new, in: query, schema: {}}, ", True),
        ("[local, committed]", "[local, committed, linearizable]", True),
        ("[offset], properties: {", "[offset, new], properties: {new: {}, ", True),
        ("The payload.", "The text., deprecated: true", True),
    ],
)
def test_openapi_change(old: str, new: str, is_compatible: bool) -> None:
    assert old in OPENAPI
    before = set(interfaces.openapi_lines(yaml.safe_load(OPENAPI)))
    after = set(interfaces.openapi_lines(yaml.safe_load(OPENAPI.replace(old, new))))
    assert (before <= after) == is_compatible


@pytest.mark.parametrize(
    ("old", "new", "is_compatible"),
    [
        ('"total"', '"sum"', False),
        ('"count"', '"records"', False),
        ('[{"count": 1}]', '{"count": 1}', False),
        ('"count"', '"new": 0, "count"', True),
        ('"actor"', '"user"', True),
    ],
)
def test_json_output_change(old: str, new: str, is_compatible: bool) -> None:
    output = '{"total": 1, "rows": [{"count": 1}], "headers": {"actor": "anna"}}'
    before = set(interfaces.json_lines("", json.loads(output)))
    after = set(interfaces.json_lines("", json.loads(output.replace(old, new))))
    assert (before <= after) == is_compatible


@pytest.mark.parametrize(
    ("old", "new", "is_compatible"),
    [
        ('package: "replicad.v1"', 'package: "replicad.v2"', False),
        ('name: "Post"', 'name: "Append"', False),
        ("server_streaming: true", "", False),
        ('name: "payload"', 'name: "body"', False),
        ("number: 2 ", "number: 99 ", False),
        ("TYPE_UINT64", "TYPE_INT32", False),
        ("LABEL_REPEATED", "LABEL_OPTIONAL", False),
        ("proto3_optional: true", "", False),
        ("LEVEL_LOCAL", "LEVEL_NEAR", False),
        ("reserved_range { start: 14 end: 15 }", "", False),
        ("field {", 'field { name: "new" number: 99 type: TYPE_BOOL } field {', True),
        ("method {", 'method { name: "New" } method {', True),
        ("field {", "field { options { deprecated: true }", True),
    ],
)
def test_protobuf_change(old: str, new: str, is_compatible: bool) -> None:
    file = FileDescriptorProto.FromString(log_pb2.DESCRIPTOR.serialized_pb)
    text = text_format.MessageToString(file, as_one_line=True)
    assert old in text
    changed = text_format.Parse(text.replace(old, new, 1), FileDescriptorProto())
    assert (set(interfaces.protobuf_lines(file)) <= set(interfaces.protobuf_lines(changed))) == is_compatible
