"""Describe the stable interfaces (docs/reference/compatibility.md) as lines that must stay true.

Each line states one thing that a user's program can depend on. A compatible change only adds lines, so
tests/unit/docs/test_interfaces.py requires every released line to still be present. For that to work, everything that
restricts a caller is part of an existing line: a new required parameter changes the line of its operation, and a new
limit changes the line of its parameter. Relaxing a restriction also changes a line, which you then delete by hand.

To add the current lines to the released ones, run ``python -m scripts.interfaces``. The fields of JSON output require
running the commands, so tests/integration/compatibility/test_json_output.py records and checks them.
"""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import click
import yaml
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
)

import replicad.gateway
from replicad.cli.archive import command as archive
from replicad.cli.main import cli
from replicad.client.types import Filters
from replicad.config.model import Config
from replicad.config.principals import TokensFile
from replicad.config.sections import walk_keys
from replicad.config.values import Choice
from replicad.errors import ExitCode
from replicad.gateway import command as gateway
from replicad.server.daemon import command as daemon
from replicad.v1 import log_pb2
from scripts import reference
from scripts.docs_site.references import public_names

Json = dict[str, Any]
Lines = Iterator[str]

RELEASED = Path(__file__).resolve().parents[1] / "tests/vectors/interfaces.txt"
OPENAPI = Path(replicad.gateway.__file__).with_name("openapi.yaml")
_ANNOTATIONS = ("description", "example", "deprecated")
_COMBINATIONS = ("allOf", "anyOf", "oneOf")
_PROTOCOLS = ("__enter__", "__aenter__", "__iter__", "__aiter__")
_KEYED_BY_DATA = ("authorities", "cosigners", "fields", "headers")  # JSON objects whose keys are not ours
_CONSTRUCTED_BY_USERS = ("Client", "AsyncClient", "AuditHandler", "NewMessage")


def released() -> set[str]:
    """Return the lines of all releases so far."""
    return set(RELEASED.read_text().splitlines())


def current() -> set[str]:
    """Return the lines of this source tree."""
    return {
        *protobuf_lines(FileDescriptorProto.FromString(log_pb2.DESCRIPTOR.serialized_pb)),
        *openapi_lines(yaml.safe_load(OPENAPI.read_text())),
        *command_lines(cli, daemon.command, gateway.command, archive.program),
        *(f"cli exit code {code.value}: {code.name}" for code in ExitCode),
        *_environment_lines(),
        *_config_lines(),
        *(f"python **filters: accepts {name}" for name in Filters.__annotations__),
        *(line for name, value in public_names().items() for line in python_lines(name, value)),
    }


def _requires(names: Iterable[str]) -> str:
    return f"requires [{', '.join(sorted(names))}]"


# --- gRPC -------------------------------------------------------------------------------------------------------------


def protobuf_lines(file: FileDescriptorProto) -> Lines:
    """Describe a .proto file. Names count as well as numbers, because generated code and JSON depend on them."""
    package = f"grpc {file.package}"
    for option, value in file.options.ListFields():
        yield f"{package}: {option.name} = {value}"
    for service in file.service:
        for method in service.method:
            request = f"stream {method.input_type}" if method.client_streaming else method.input_type
            response = f"stream {method.output_type}" if method.server_streaming else method.output_type
            yield f"{package}.{service.name}/{method.name}: {request} -> {response}"
    yield from _type_lines(package, file.message_type, file.enum_type)


def _type_lines(scope: str, messages: Iterable[DescriptorProto], enums: Iterable[EnumDescriptorProto]) -> Lines:
    for enum in enums:
        for value in enum.value:
            yield f"{scope}.{enum.name}.{value.name} = {value.number}"
    for message in messages:
        name = f"{scope}.{message.name}"
        for field in message.field:
            yield f"{name}.{field.name} = {field.number}: {_field_type(message, field)}"
        for numbers in message.reserved_range:
            for number in range(numbers.start, numbers.end):
                yield f"{name}: reserves {number}"
        yield from _type_lines(name, message.nested_type, message.enum_type)


def _field_type(message: DescriptorProto, field: FieldDescriptorProto) -> str:
    kind = field.type_name or FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    if field.HasField("json_name"):
        kind += f" as {field.json_name}"
    if field.label == FieldDescriptorProto.LABEL_REPEATED:
        return f"repeated {kind}"
    if field.proto3_optional:
        return f"optional {kind}"
    if field.HasField("oneof_index"):
        return f"{kind} in oneof {message.oneof_decl[field.oneof_index].name}"
    return kind


# --- HTTP -------------------------------------------------------------------------------------------------------------


def openapi_lines(document: Json) -> Lines:
    """Describe an OpenAPI 3.0 document."""
    yield f"http servers: {[server['url'] for server in document.get('servers', [])]}"
    for path, path_item in document["paths"].items():
        for method, operation in path_item.items():
            yield from _operation_lines(document, f"http {method.upper()} {path}", operation)


def _resolve(document: Json, value: Json) -> Json:
    if "$ref" not in value:
        return value
    _, _, section, name = value["$ref"].split("/")
    return _resolve(document, document["components"][section][name])


def _operation_lines(document: Json, name: str, operation: Json) -> Lines:
    parameters = [_resolve(document, parameter) for parameter in operation.get("parameters", [])]
    body = _resolve(document, operation.get("requestBody", {}))
    required = [part.get("name", "a body") for part in (*parameters, body) if part.get("required")]
    yield f"{name}: {operation['operationId']} {_requires(required)}"
    for alternative in operation.get("security", document["security"]) or [{}]:
        schemes = [_keywords(document["components"]["securitySchemes"][scheme]) for scheme in alternative]
        yield f"{name}: accepts credentials [{', '.join(schemes)}]"
    for parameter in parameters:
        encoding = {key: parameter[key] for key in ("style", "explode") if key in parameter}
        place = f"{name} {parameter['in']} {parameter['name']}"
        yield from _schema_lines(document, place, parameter["schema"] | encoding, is_request=True)
    yield from _content_lines(document, f"{name} body", body, is_request=True)
    for status, response in operation["responses"].items():
        yield f"{name}: responds {status} {response.get('$ref', '')}".rstrip()
        place = f"http {response['$ref']}" if "$ref" in response else f"{name} {status}"
        yield from _content_lines(document, place, _resolve(document, response), is_request=False)


def _content_lines(document: Json, place: str, message: Json, *, is_request: bool) -> Lines:
    for media_type, content in message.get("content", {}).items():
        yield from _schema_lines(document, f"{place} {media_type}", content.get("schema", {}), is_request=is_request)
    for name, header in message.get("headers", {}).items():
        schema = _resolve(document, header)["schema"]
        yield from _schema_lines(document, f"{place} header {name}", schema, is_request=is_request)


def _schema_lines(document: Json, place: str, schema: Json, *, is_request: bool) -> Lines:
    if "$ref" in schema:
        yield f"{place}: {schema['$ref']}"
        yield from _schema_lines(document, f"http {schema['$ref']}", _resolve(document, schema), is_request=is_request)
        return
    keywords = dict(schema)  # whatever is not removed below must stay exactly as it is
    children = {f".{name}": child for name, child in keywords.pop("properties", {}).items()}
    for key, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(key), dict):
            children[suffix] = schema[key]
            keywords[key] = "typed"
    for key in schema.keys() & _COMBINATIONS:
        children |= {f" {key}[{index}]": child for index, child in enumerate(schema[key])}
        keywords[key] = len(schema[key])
    if "enum" in schema:
        keywords["enum"] = True
        for value in schema["enum"]:
            yield f"{place}: can be {value}"
    if not is_request:
        # A response may promise more fields over time, whereas a request may not demand more.
        for name in keywords.pop("required", []):
            yield f"{place}.{name}: is always present"
    yield f"{place}: {_keywords(keywords)}"
    for suffix, child in children.items():
        yield from _schema_lines(document, place + suffix, child, is_request=is_request)


def _keywords(definition: Json) -> str:
    return json.dumps({key: value for key, value in definition.items() if key not in _ANNOTATIONS}, sort_keys=True)


# --- commands, configuration and Python -------------------------------------------------------------------------------


def command_lines(*programs: click.Command) -> Lines:
    """Describe the commands, arguments and visible options of the programs."""
    for root in map(reference.program_context, programs):
        for context in (root, *reference.subcommands(root)):
            name = f"cli {context.command_path}"
            parameters = context.command.params
            yield f"{name}: {_requires(parameter.opts[0] for parameter in parameters if parameter.required)}"
            arguments = [parameter for parameter in parameters if isinstance(parameter, click.Argument)]
            for position, argument in enumerate(arguments, 1):
                yield f"{name}: argument {position} is {argument.name}, nargs={argument.nargs}"
            for option in parameters:
                if isinstance(option, click.Option) and not option.hidden:
                    yield from _option_lines(name, option)


def _option_lines(command: str, option: click.Option) -> Lines:
    values = option.type.choices if isinstance(option.type, click.Choice) else ["VALUE"]
    for spelling in (*option.opts, *option.secondary_opts):
        if option.is_flag:
            yield f"{command} {spelling}"
        else:
            yield from (f"{command} {spelling} {value}" for value in values)
        if option.multiple:
            yield f"{command} {spelling}: can be repeated"
    if isinstance(option.default, str) and option.default:
        yield f"{command} {option.opts[-1]}: defaults to {option.default}"


def json_lines(path: str, value: object) -> Lines:
    """Describe the fields of a command's JSON output, at any depth, as jq paths that start with ``path``."""
    if isinstance(value, list):
        for element in value:
            yield from json_lines(f"{path}[]", element)
    elif isinstance(value, dict):
        for name, child in value.items():
            yield f"{path}.{name}"
            is_data = name in _KEYED_BY_DATA and isinstance(child, dict)
            if not is_data and name != "hints":  # any release may change which hints it gives
                yield from json_lines(f"{path}.{name}", child)


def _environment_lines() -> Lines:
    """Find the environment variables in the source code, because they have no common declaration."""
    names = {*reference.CONFIG_ENVIRONMENT}
    for file in Path(replicad.__file__).parent.rglob("*.py"):
        names.update(re.findall(r'"(REPLICAD_[A-Z_]+|FERNET_KEY)"', file.read_text(encoding="utf-8")))
    return (f"cli environment {name}" for name in names)


def _config_lines() -> Lines:
    for file, model in (("replicad.yaml", Config), ("tokens.yaml", TokensFile)):
        required: dict[str, list[str]] = {}  # by section
        for path, key in walk_keys(model):
            yield f"config {file} {reference.key_name(path)}"
            if isinstance(key.kind, Choice):
                yield from (f"config {file} {reference.key_name(path)}: can be {word}" for word in key.kind.words)
            section = required.setdefault(reference.key_name(path[:-1]), [])
            if key.required:
                section.append(str(path[-1]))
        for section_name, keys in required.items():
            yield f"config {file} {section_name or '(top level)'}: {_requires(keys)}"


def python_lines(name: str, value: object) -> Lines:
    """Describe a public name, including its parameters or, for a class, its public members and base exceptions."""
    yield f"python {name}"
    if isinstance(value, str | int):  # a constant, such as an error's name or gRPC status
        yield f"python {name} = {json.dumps(value)}"
    if inspect.isroutine(value) or name.rpartition(".")[2] in _CONSTRUCTED_BY_USERS:
        yield from _signature_lines(name, value)
    if not inspect.isclass(value):
        return
    if issubclass(value, Exception):
        for base in set(value.__mro__[1:]) - set(Exception.__mro__):
            yield f"python {name}: is caught as {base.__name__}"
    # The members of other base classes vary with the Python version.
    own_classes = [base for base in value.__mro__ if base.__module__.startswith("replicad.")]
    members = {member for base in own_classes for member in (*vars(base), *inspect.get_annotations(base))}
    for member in members:
        if member in _PROTOCOLS or not member.startswith("_"):
            yield from python_lines(f"{name}.{member}", getattr(value, member, None))


def _signature_lines(name: str, function: Any) -> Lines:
    parameters = dict(inspect.signature(function).parameters)
    parameters.pop("self", None)
    required = []
    for position, parameter in enumerate(parameters.values(), 1):
        if parameter.kind is parameter.VAR_KEYWORD:
            yield f"python {name}(): accepts **{parameter.name}"
            continue
        if parameter.kind is not parameter.POSITIONAL_ONLY:
            # Numbers are left out, because the defaults of limits and timeouts may change.
            default = f"={json.dumps(parameter.default)}" if isinstance(parameter.default, str | bool) else ""
            yield f"python {name}(): accepts {parameter.name}{default}"
        if parameter.kind is not parameter.KEYWORD_ONLY:
            yield f"python {name}(): argument {position} is {parameter.name}"
        if parameter.default is parameter.empty:
            required.append(parameter.name)
    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    yield f"python {name}(): {'async, ' if is_async else ''}{_requires(required)}"


if __name__ == "__main__":
    RELEASED.write_text("".join(f"{line}\n" for line in sorted(released() | current())))
