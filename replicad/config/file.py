"""Read the config file and report errors with line numbers.

``yaml.safe_load`` discards line numbers, so :class:`_Document` walks PyYAML's node tree instead. It builds plain Python
values and records the line number of each path, such as ``("nodes", 1, "address")``. The config and tokens file parsers
report errors by path, and :func:`parse_yaml` adds the line numbers.

Unlike PyYAML, this module rejects duplicate keys and aliases.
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

FILE_BYTES = 1 << 20  # a 31-node config is about 10 KiB; parsing YAML takes 100 times the file size in memory
CREDENTIAL_STORES = ("/etc/credstore", "/run/credstore", "/usr/lib/credstore")  # search order: see systemd.exec(5)

_EXAMPLE = "start with the example, packaging/examples/replicad.yaml (in a package: /usr/share/doc/replicad/examples)"
_PLACEHOLDER = "+PUT-THE-LINE-"  # stands in for public keys in the example config
_BARE_IPV6 = re.compile(r"[:\s]\s*\[[^\]\s]*:[^\]\s]*\]:\d")  # without quotes, YAML reads the brackets as a list
_STANDARD_TAGS = ("tag:yaml.org,2002:map", "tag:yaml.org,2002:seq")
_NUMBER_TAGS = ("tag:yaml.org,2002:int", "tag:yaml.org,2002:float")

OVERRIDES = ("PORT", "AUTH_TOKEN", "MACHINE_ID")  # environment variables that override the config file


def load_config(
    path: str | Path,
    env: Mapping[str, str] = os.environ,
    *,
    signs: bool = True,
    dials: bool = True,
    unused: Sequence[str] = (),
) -> Config:
    """Load and validate a config file.

    Args:
        path: The config file. Relative paths within it are resolved against its directory.
        env: The environment; see :func:`replicad.config.model.parse` for the overrides. Key files supplied as systemd
            credentials override ``key`` and ``tls.key``.
        signs: False if the caller does not need the signing key, which makes ``key`` optional.
        dials: False if the caller does not connect as this node, which makes ``tls.key`` optional.
        unused: Overrides that are irrelevant to the caller. They may have been exported for another program, so they
            are ignored if they would make the config invalid.

    Raises:
        ConfigError: Lists every error in the file, one per line, in the form ``/etc/replicad.yaml:12: nodes[1].address:
            problem; remedy``.
    """
    path = Path(path)

    def parse(value: object) -> Config:
        if value is None:
            raise ConfigError([f"{path}: file is empty; {_EXAMPLE}"])
        if _is_example(value):
            raise ConfigError(
                [
                    f"{path}: file is still the example config; create this node's key with `replicad-cli keys"
                    " generate NODE` and enter each node's public key under `nodes`"
                ]
            )
        credential = credential_file(env)
        tls_credential = credential_file(env, TLS_CREDENTIAL)
        # Substitute /dev/null for keys that the caller does not need, so that they are not reported as missing.
        if not credential and not signs:
            credential = os.devnull
        if not tls_credential and not dials:
            tls_credential = os.devnull
        # Ignore as few overrides as possible, because a file shared by several nodes may depend on them.
        *attempts, last_attempt = _environments(env, unused)
        for attempt in attempts:
            with suppress(ConfigError):
                return model.parse(value, env=attempt, credential=credential, tls_credential=tls_credential)
        return model.parse(value, env=last_attempt, credential=credential, tls_credential=tls_credential)

    config = parse_yaml(path, _read(path), parse)
    return _with_absolute_paths(config, path.absolute().parent)


def _environments(env: Mapping[str, str], optional: Sequence[str]) -> Iterator[Mapping[str, str]]:
    """Yield copies of ``env`` with every combination of the ``optional`` variables removed.

    The copies with the fewest variables removed come first.
    """
    present = [name for name in optional if name in env]
    for count in range(len(present) + 1):
        for ignored in combinations(present, count):
            yield {name: value for name, value in env.items() if name not in ignored}


def load_for_tool(path: str | Path, *, as_node: bool = True) -> Config:
    """Load the config for a command that does not need the node's private keys, port or token. Raises ConfigError.

    Pass ``as_node=False`` if the command does not depend on the node's name either.
    """
    return load_config(path, signs=False, dials=False, unused=("PORT", "AUTH_TOKEN") if as_node else OVERRIDES)


def load_as_unit(
    path: Path, unit: str, *, credential_stores: Sequence[str] = CREDENTIAL_STORES, unused: Sequence[str] = ()
) -> Config:
    """Load the config as the daemon sees it under systemd, for tools that run outside the daemon's unit.

    If systemd supplies a private key as a credential, the returned config points to the credential's source file. Pass
    an empty ``unit`` if the daemon does not run under systemd. Raises ConfigError.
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
    """Load a config that may omit ``key`` and ``tls.key`` because systemd supplies them. Raises ConfigError.

    When a key file is declared optional, :func:`load_config` discards its configured path. This function therefore
    requires both key files at first, and relaxes that requirement only if loading fails.
    """
    with suppress(ConfigError):
        return load_config(path, unused=unused)
    with suppress(ConfigError):
        return load_config(path, signs=False, unused=unused)
    with suppress(ConfigError):
        return load_config(path, dials=False, unused=unused)
    return load_config(path, signs=False, dials=False, unused=unused)


def _credential(name: str, stores: Sequence[str]) -> str:
    """Return the file that systemd would load for a credential, or "" if none is visible to this user."""
    for store in stores:
        file = f"{store}/{name}"
        if os.path.exists(file):  # noqa: PTH110 - treat an unreadable store as empty
            return os.path.realpath(file)
    return ""


def _with_absolute_paths(config: Config, directory: Path) -> Config:
    """Return the config with its relative paths resolved against ``directory``."""
    tls = config.tls
    if tls is not None:
        tls = replace(
            tls,
            certificate=str(directory / tls.certificate),
            key_file=str(directory / tls.key_file),
            ca=str(directory / tls.ca),
        )
    timestamps = config.timestamps
    if timestamps is not None:
        timestamps = replace(timestamps, ca_file=str(directory / timestamps.ca_file))
    return replace(
        config,
        timestamps=timestamps,
        data_dir=str(directory / config.data_dir),
        key_file=str(directory / config.key_file),
        tls=tls,
        tokens_file=str(directory / config.tokens_file) if config.tokens_file else "",
    )


def _is_example(value: object) -> bool:
    """Return whether this is the example config, with all of its public keys still set to placeholders."""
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
        raise ConfigError([f"{path}: no such file; specify the path with --config, or {_EXAMPLE}"]) from exc
    except OSError as exc:
        raise ConfigError([f"{path}: {unreadable(path, exc, remedy='chmod a+r {path}')}"]) from exc
    if len(content) > FILE_BYTES:
        raise ConfigError(
            [f"{path}: file exceeds the maximum size of {FILE_BYTES} bytes; check the path, or {_EXAMPLE}"]
        )
    return text_of(path, content)


def text_of(path: Path, content: bytes) -> str:
    """Decode a file's content as UTF-8, stripping any byte order mark. Raises ConfigError."""
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as exc:
        line = content.count(b"\n", 0, exc.start) + 1
        raise ConfigError([f"{path}:{line}: file is not UTF-8 text; save the file as UTF-8"]) from exc


def parse_yaml(path: Path, text: str, parse: Callable[[object], T]) -> T:
    """Load a YAML document and convert it with ``parse``. ``path`` is used only in error messages.

    ``parse`` may raise InvalidError. All errors are raised together as a ConfigError, one per line in file order.
    """
    document = _load(path, text)
    faults = document.faults
    try:
        result = parse(document.value)
        if not faults:
            return result
    except InvalidError as exc:
        # Invalid YAML values reach the parser as None; avoid reporting them twice.
        reported = {fault.path for fault in faults}
        faults = faults + [fault for fault in exc.located_faults if fault.path not in reported]
    messages = []
    for fault in sorted(faults, key=lambda fault: _line_of(fault, document.lines)):
        place = "" if fault.variable else f"{path}:{_line_of(fault, document.lines)}"
        messages.append(fault.line(place))
    raise ConfigError(messages)


def _load(path: Path, text: str) -> _Document:
    """Parse a YAML document. Raises ConfigError on a syntax error."""
    try:
        return _Document(text)
    except yaml.MarkedYAMLError as exc:
        raise ConfigError([_syntax_fault(path, text, exc)]) from exc
    except yaml.reader.ReaderError as exc:
        line = text.count("\n", 0, exc.position) + 1
        raise ConfigError([f"{path}:{line}: line contains a character that YAML does not allow; remove it"]) from exc
    except RecursionError as exc:
        raise ConfigError([f"{path}: the YAML is nested too deeply; {_EXAMPLE}"]) from exc


def _syntax_fault(path: Path, text: str, exc: yaml.MarkedYAMLError) -> str:
    """Format a syntax error with its location and the most likely remedy.

    PyYAML does not provide error codes, so this matches on its messages. Its line and column numbers are zero-based.
    """
    context = exc.context or ""
    # An unclosed quote or missing colon is detected only at the end of input, so point to the start of the token.
    token_start = exc.context_mark if context.startswith("while scanning") else None
    mark = token_start or exc.problem_mark or exc.context_mark
    place = f"{path}:{mark.line + 1}:{mark.column + 1}" if mark else str(path)
    if exc.context_mark and not token_start:
        context += f" that starts on line {exc.context_mark.line + 1}"
    lines = text.split("\n")
    problem = exc.problem or "cannot be read"
    remedy = "check the indentation, colons and quotes"
    if "\\t" in problem:
        is_indentation = not mark or not lines[mark.line][: mark.column].strip()
        remedy = "indent with spaces, not tabs" if is_indentation else "replace the tab with a space"
    elif "cannot start any token" in problem:
        remedy = "put the value in single quotes"
    elif "another document" in problem:
        return f"{place}: not valid YAML: expected a single document, but another one starts here; merge them"
    elif mark and mark.line < len(lines) and _BARE_IPV6.search(lines[mark.line]):
        remedy = 'quote IPv6 addresses, as in "[::1]:50052"'
    elif "\xa0" in text:  # as pasted from a web page
        line = text.count("\n", 0, text.index("\xa0")) + 1
        remedy = f"replace the non-breaking space on line {line} with a space, or else {remedy}"
    description = f"{problem} {context}".strip()
    return f"{place}: not valid YAML: {description}; {remedy}"


def _line_of(fault: Fault, lines: Mapping[sections.Path, int]) -> int:
    """Return the key's line number, falling back to the enclosing section if the key is missing."""
    if fault.variable:
        return sys.maxsize  # sort environment errors last
    path = fault.path
    while path not in lines:
        path = path[:-1]
    return lines[path]


def _surprising_number(number: str) -> str:
    """Describe a YAML 1.1 number that merely looks decimal, such as 0100 or 1:30. Return "" for any other."""
    if ":" in number:
        return "a base 60 number, because of its colon"
    return "an octal number, because of its leading zero" if re.fullmatch("[-+]?0[0-7_]+", number) else ""


class _Loader(yaml.SafeLoader):
    """A SafeLoader that does not expand YAML aliases, because they can form cycles or expand to gigabytes.

    Each alias is loaded as a value of unknown type, so that :class:`_Document` reports an error with its line number.
    """

    def compose_node(self, parent: yaml.Node | None, index: Any) -> yaml.Node | None:
        if not self.check_event(yaml.AliasEvent):
            return super().compose_node(parent, index)
        event = self.get_event()  # type: ignore[no-untyped-call]  # incomplete stubs
        return yaml.ScalarNode(f"alias *{event.anchor}", "", event.start_mark, event.end_mark)


class _Document:
    """A parsed YAML document, with the line number of each key and errors for unsupported YAML features."""

    def __init__(self, text: str) -> None:
        self.lines: dict[sections.Path, int] = {(): 1}  # the empty path is the whole document
        self.faults: list[Fault] = []
        self._loader = _Loader(text)  # also rejects invalid characters
        root = self._loader.get_single_node()
        self.value = None if root is None else self._value(root, ())

    def _value(self, node: yaml.Node, path: sections.Path) -> object:
        """Convert the node at ``path`` to a plain value, recording line numbers and errors recursively."""
        if isinstance(node, yaml.ScalarNode):
            return self._scalar(node, path)
        if node.tag not in _STANDARD_TAGS:
            self.faults.append(
                Fault(path, f"unsupported YAML tag {node.tag!a}", "remove the tag and use a plain value")
            )
        if isinstance(node, yaml.MappingNode):
            return self._mapping(node, path)
        self.lines |= {(*path, index): item.start_mark.line + 1 for index, item in enumerate(node.value)}
        return [self._value(item, (*path, index)) for index, item in enumerate(node.value)]

    def _mapping(self, node: yaml.MappingNode, path: sections.Path) -> dict[str, object]:
        """Convert a YAML mapping to a dict. Duplicate keys are errors, whereas PyYAML silently keeps the last value."""
        values: dict[str, object] = {}
        for key_node, value_node in node.value:
            name = path_part(key_node.value) if isinstance(key_node, yaml.ScalarNode) else "?"
            key_path = (*path, name)
            line = key_node.start_mark.line + 1
            if name in values:
                wrong = f"key is already set on line {self.lines[key_path]}"
                self.faults.append(Fault(key_path, wrong, "remove one of the two"))
            self.lines[key_path] = line
            values[name] = self._value(value_node, key_path)
        return values

    def _scalar(self, node: yaml.ScalarNode, path: sections.Path) -> object:
        """Convert a scalar. If it is invalid, record an error and return None."""
        if node.tag in _NUMBER_TAGS and (kind := _surprising_number(node.value)):
            wrong = f"YAML reads this value as {kind}"
            self.faults.append(Fault(path, wrong, "write a decimal number, or quote the value if it is a string"))
            return None
        try:
            return self._loader.construct_object(node)
        except (yaml.YAMLError, ValueError, TypeError, AttributeError, LookupError, ArithmeticError):
            # PyYAML lets exceptions from int(), datetime() and other constructors propagate.
            kind = node.tag.removeprefix("tag:yaml.org,2002:")
            wrong = f"value is not a valid YAML {kind!a}"
            self.faults.append(Fault(path, wrong, "use a plain value, and quote it if it is a string"))
            return None
