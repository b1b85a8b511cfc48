"""Read the config file, and report each of its errors with its line number.

``yaml.safe_load`` forgets the lines. So :class:`_Document` walks PyYAML's tree of nodes itself. It builds the plain
values, and notes the line of each *path*, such as ``("nodes", 1, "address")``. The parsers of the config and of the
tokens file know only paths; :func:`parse_yaml` adds the lines to their errors.

This is stricter than YAML: a duplicate key and an alias are errors.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import combinations
from pathlib import Path
from typing import Any, TypeVar

import yaml

from replicad.config import model, sections
from replicad.config.model import Config
from replicad.config.sections import Fault, InvalidError, path_part
from replicad.errors import ConfigError
from replicad.files import TLS_CREDENTIAL, credential_file, unreadable

T = TypeVar("T")

FILE_BYTES = 1 << 20  # a config of 31 nodes has about 10 KiB; the YAML parser needs 100 times the file's size in memory
CREDENTIAL_STORES = ("/etc/credstore", "/run/credstore", "/usr/lib/credstore")  # in the order of systemd.exec(5)

_EXAMPLE = "start with the example, packaging/examples/replicad.yaml (in a package: /usr/share/doc/replicad/examples)"
_PLACEHOLDER = "+PUT-THE-LINE-"  # in the example, instead of a public key
_BARE_IPV6 = re.compile(r"[:\s]\s*\[[^\]\s]*:[^\]\s]*\]:\d")  # without quotes, YAML reads the brackets as a list
_STANDARD_TAGS = ("tag:yaml.org,2002:map", "tag:yaml.org,2002:seq")

OVERRIDES = ("PORT", "AUTH_TOKEN", "MACHINE_ID")  # the environment variables that change a config


def load_config(
    path: str | Path,
    env: Mapping[str, str] = os.environ,
    *,
    signs: bool = True,
    dials: bool = True,
    unused: Sequence[str] = (),
) -> Config:
    """Return the config in a file.

    Args:
        path: The file. Relative paths in it start at its directory.
        env: The environment, with the overrides that :func:`replicad.config.model.parse` describes. If it names key
            files that systemd provides (credentials), these replace ``key`` and ``tls.key``.
        signs: False if the caller needs no signing key. The file may then lack ``key``.
        dials: False if the caller does not connect as this node. The file may then lack ``tls.key``.
        unused: The overrides that do not matter to the caller. A shell may export them for another program, so they
            are ignored if they make the config invalid.

    Raises:
        ConfigError: With all errors in the file, one line each, like ``/etc/replicad.yaml:12: nodes[1].address: what is
            wrong; the remedy``.
    """
    path = Path(path)

    def parse(value: object) -> Config:
        if value is None:
            raise ConfigError([f"{path}: is empty; {_EXAMPLE}"])
        if _is_example(value):
            raise ConfigError(
                [
                    f"{path}: is still the example; edit it: create this node's key with `replicad-cli keys"
                    " generate NODE`, and put the public line of each node under nodes"
                ]
            )
        credential = credential_file(env)
        tls_credential = credential_file(env, TLS_CREDENTIAL)
        # /dev/null stands in for a key that the caller does not need, so that the parser does not miss it.
        if not credential and not signs:
            credential = os.devnull
        if not tls_credential and not dials:
            tls_credential = os.devnull
        # Ignore as few as possible, because a file that several nodes share may be invalid without them.
        *attempts, last_attempt = _environments(env, unused)
        for attempt in attempts:
            with suppress(ConfigError):
                return model.parse(value, env=attempt, credential=credential, tls_credential=tls_credential)
        return model.parse(value, env=last_attempt, credential=credential, tls_credential=tls_credential)

    config = parse_yaml(path, _read(path), parse)
    return _with_absolute_paths(config, path.absolute().parent)


def _environments(env: Mapping[str, str], optional: Sequence[str]) -> Iterator[Mapping[str, str]]:
    """Yield the environment without each subset of the optional variables, smallest subset first."""
    present = [name for name in optional if name in env]
    for count in range(len(present) + 1):
        for ignored in combinations(present, count):
            yield {name: value for name, value in env.items() if name not in ignored}


def load_for_tool(path: str | Path, *, as_node: bool = True) -> Config:
    """Return the config for a command that needs none of the node's private keys, port or token. Raises ConfigError.

    ``as_node`` is False if it does not even matter which node the config is for.
    """
    return load_config(path, signs=False, dials=False, unused=("PORT", "AUTH_TOKEN") if as_node else OVERRIDES)


def load_as_unit(
    path: Path, unit: str, *, credential_stores: Sequence[str] = CREDENTIAL_STORES, unused: Sequence[str] = ()
) -> Config:
    """Return the config as the daemon would see it in a systemd unit, for a tool that runs outside that unit.

    The key files are those that systemd would load as the unit's credentials. ``unit`` is "" if there is none. Raises
    ConfigError.
    """
    if not unit:
        return load_config(path, unused=unused)
    config = _load_with_optional_keys(path, unused)
    if config.tls is not None and (tls_key_file := _credential(f"{unit}.tls.key", credential_stores)):
        config = replace(config, tls=replace(config.tls, key_file=tls_key_file))
    if key_file := _credential(f"{unit}.key", credential_stores):
        config = replace(config, key_file=key_file)
    return config


def _load_with_optional_keys(path: Path, unused: Sequence[str]) -> Config:
    """Return the config of a file that may lack ``key``, ``tls.key`` or both. Raises ConfigError.

    :func:`load_config` replaces a key that is not required, even if the file has it. So require as many as possible.

    These are the paths of the node's private keys, which a unit may get from systemd instead.
    """
    with suppress(ConfigError):
        return load_config(path, unused=unused)
    with suppress(ConfigError):
        return load_config(path, signs=False, unused=unused)
    with suppress(ConfigError):
        return load_config(path, dials=False, unused=unused)
    return load_config(path, signs=False, dials=False, unused=unused)


def _credential(name: str, stores: Sequence[str]) -> str:
    """Return the file that systemd loads for a credential; "" if this user sees none."""
    for store in stores:
        file = f"{store}/{name}"
        if os.path.exists(file):  # noqa: PTH110 - a store that this user may not read counts as empty
            return os.path.realpath(file)
    return ""


def _with_absolute_paths(config: Config, directory: Path) -> Config:
    """Return the config with its relative paths resolved from ``directory``. Absolute ones do not change."""
    tls = config.tls
    if tls is not None:
        tls = replace(
            tls,
            certificate=str(directory / tls.certificate),
            key_file=str(directory / tls.key_file),
            ca=str(directory / tls.ca),
        )
    return replace(
        config,
        data_dir=str(directory / config.data_dir),
        key_file=str(directory / config.key_file),
        tls=tls,
        tokens_file=str(directory / config.tokens_file) if config.tokens_file else "",
    )


def _is_example(value: object) -> bool:
    """Return whether all public keys are still placeholders. Other errors are not worth reporting then."""
    if not isinstance(value, Mapping) or not isinstance(value.get("nodes"), list):
        return False
    public_keys = [node.get("public_key") for node in value["nodes"] if isinstance(node, Mapping)]
    return bool(public_keys) and all(isinstance(key, str) and _PLACEHOLDER in key for key in public_keys)


def _read(path: Path) -> str:
    """Return the text of the config file. Raises ConfigError."""
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES + 1)
    except FileNotFoundError as exc:
        raise ConfigError([f"{path}: no such file; give the path with --config, or {_EXAMPLE}"]) from exc
    except OSError as exc:
        raise ConfigError([f"{path}: {unreadable(path, exc, remedy='chmod a+r {path}')}"]) from exc
    if len(content) > FILE_BYTES:
        raise ConfigError([f"{path}: has more than {FILE_BYTES} bytes; is it the right file? {_EXAMPLE}"])
    return text_of(path, content)


def text_of(path: Path, content: bytes) -> str:
    """Return the text in the content of a file, without a byte order mark. Raises ConfigError if it is not UTF-8."""
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as exc:
        line = content.count(b"\n", 0, exc.start) + 1
        raise ConfigError([f"{path}:{line}: is not UTF-8 text; save the file as UTF-8"]) from exc


def parse_yaml(path: Path, text: str, parse: Callable[[object], T]) -> T:
    """Return the result of ``parse`` for the value in a YAML text; ``path`` is for error messages.

    Raises ConfigError with all errors in the order of the file, one line each. ``parse`` may raise InvalidError.
    """
    document = _load(path, text)
    faults = document.faults
    try:
        result = parse(document.value)
        if not faults:
            return result
    except InvalidError as exc:
        # A value that is not valid YAML looks empty to the parser. One error for it is enough.
        reported = {fault.path for fault in faults}
        faults = faults + [fault for fault in exc.located_faults if fault.path not in reported]
    messages = []
    for fault in sorted(faults, key=lambda fault: _line_of(fault, document.lines)):
        place = "" if fault.variable else f"{path}:{_line_of(fault, document.lines)}"
        messages.append(fault.line(place))
    raise ConfigError(messages)


def _load(path: Path, text: str) -> _Document:
    """Return the document in a YAML text. Raises ConfigError if its syntax is wrong."""
    try:
        return _Document(text)
    except yaml.MarkedYAMLError as exc:
        raise ConfigError([_syntax_fault(path, text, exc)]) from exc
    except yaml.reader.ReaderError as exc:
        line = text.count("\n", 0, exc.position) + 1
        raise ConfigError([f"{path}:{line}: contains a character that YAML does not allow; remove it"]) from exc
    except RecursionError as exc:
        raise ConfigError([f"{path}: is nested too deeply; {_EXAMPLE}"]) from exc


def _syntax_fault(path: Path, text: str, exc: yaml.MarkedYAMLError) -> str:
    """Return the message for a syntax error, with the place and the most likely remedy.

    PyYAML has no codes for its errors, so this has to match its texts. It counts lines and columns from 0.
    """
    context = exc.context or ""
    # The scanner notices an open quote or a missing colon at the end of the text. The error is where the token starts.
    token_start = exc.context_mark if context.startswith("while scanning") else None
    mark = token_start or exc.problem_mark or exc.context_mark
    place = f"{path}:{mark.line + 1}:{mark.column + 1}" if mark else str(path)
    if exc.context_mark and not token_start:
        context += f" that starts in line {exc.context_mark.line + 1}"
    lines = text.split("\n")
    problem = exc.problem or "cannot be read"
    remedy = "check the indentation, colons and quotes there"
    if "\\t" in problem:
        remedy = "indent with spaces, not tabs"
    elif mark and mark.line < len(lines) and _BARE_IPV6.search(lines[mark.line]):
        remedy = 'put an IPv6 address in quotes, as in "[::1]:50052"'
    description = f"{problem} {context}".strip()
    return f"{place}: not valid YAML: {description}; {remedy}"


def _line_of(fault: Fault, lines: Mapping[sections.Path, int]) -> int:
    """Return the line of the key; if the file does not have it, that of its section."""
    if fault.variable:
        return sys.maxsize  # errors in the environment are last
    path = fault.path
    while path not in lines:
        path = path[:-1]
    return lines[path]


class _Loader(yaml.SafeLoader):
    """A SafeLoader that does not expand aliases, because a few of them can expand to gigabytes, or to a loop.

    An alias becomes a value of an unknown type, which :class:`_Document` then reports with its line.
    """

    def compose_node(self, parent: yaml.Node | None, index: Any) -> yaml.Node | None:
        if not self.check_event(yaml.AliasEvent):
            return super().compose_node(parent, index)
        event = self.get_event()  # type: ignore[no-untyped-call]  # a gap in the stubs
        return yaml.ScalarNode(f"alias *{event.anchor}", "", event.start_mark, event.end_mark)


class _Document:
    """The values in a YAML text, the lines of their keys, and the YAML features in it that are not allowed."""

    def __init__(self, text: str) -> None:
        self.lines: dict[sections.Path, int] = {(): 1}  # the empty path is the whole document
        self.faults: list[Fault] = []
        self._loader = _Loader(text)  # also checks the characters of the text
        root = self._loader.get_single_node()
        self.value = None if root is None else self._value(root, ())

    def _value(self, node: yaml.Node, path: sections.Path) -> object:
        """Return the plain value of the node at ``path``. Note the lines and faults of all that it contains."""
        if isinstance(node, yaml.ScalarNode):
            return self._scalar(node, path)
        if node.tag not in _STANDARD_TAGS:
            self.faults.append(
                Fault(path, f"has the YAML tag {node.tag!a}", "remove the tag, and write the plain value")
            )
        if isinstance(node, yaml.MappingNode):
            return self._mapping(node, path)
        self.lines |= {(*path, index): item.start_mark.line + 1 for index, item in enumerate(node.value)}
        return [self._value(item, (*path, index)) for index, item in enumerate(node.value)]

    def _mapping(self, node: yaml.MappingNode, path: sections.Path) -> dict[str, object]:
        """Return a mapping as a dict, and report duplicate keys, of which PyYAML would silently keep the last."""
        values: dict[str, object] = {}
        for key_node, value_node in node.value:
            name = path_part(key_node.value) if isinstance(key_node, yaml.ScalarNode) else "?"
            key_path = (*path, name)
            line = key_node.start_mark.line + 1
            if name in values:
                wrong = f"is already in line {self.lines[key_path]}"
                self.faults.append(Fault(key_path, wrong, "remove one of the two"))
            self.lines[key_path] = line
            values[name] = self._value(value_node, key_path)
        return values

    def _scalar(self, node: yaml.ScalarNode, path: sections.Path) -> object:
        """Return a single value, such as a text or a number. If it is invalid, report it and return None."""
        try:
            return self._loader.construct_object(node)
        except (yaml.YAMLError, ValueError, TypeError, AttributeError, LookupError, ArithmeticError):
            # PyYAML does not catch the exceptions of int(), datetime() and others
            kind = node.tag.removeprefix("tag:yaml.org,2002:")
            wrong = f"is not a valid YAML {kind!a}"
            self.faults.append(Fault(path, wrong, "write a plain value, with quotes around text"))
            return None
