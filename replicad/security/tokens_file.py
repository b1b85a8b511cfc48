"""Reads the tokens file for the daemon, and changes it for `replicad-cli tokens`.

The file contains hashes of tokens and no secret, but a user who can write it can give access to the cluster.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import yaml

from replicad.config.file import FILE_BYTES, parse_yaml, text_of
from replicad.config.model import Config
from replicad.config.principals import Principal, Role, parse_tokens, time_text
from replicad.errors import ConfigError, KeyFileError, OperatorError
from replicad.files import access_of_others, exists, replace_atomically, take_lock, unwritable
from replicad.security.key_files import read_file

MODE = 0o640  # root writes it, the daemon's group reads it
_FORBIDDEN = stat.S_IWGRP | stat.S_IRWXO
_CREATE = "create it: replicad-cli tokens create NAME --role ROLE --file FILE"
_HEAD = """\
# The principals that may call: names, roles, and hashes of tokens. Change this file with `replicad-cli tokens create`
# and `revoke`, or by hand, and reload the daemon.
principals:
"""


def with_principals(config: Config) -> Config:
    """Return the config with the principals of its tokens file. Raises ConfigError with all errors of that file."""
    if not config.tokens_file:
        return config
    return replace(config, principals=load(Path(config.tokens_file), nodes=[node.name for node in config.nodes]))


def load(path: Path, *, nodes: Sequence[str] = ()) -> tuple[Principal, ...]:
    """Return the entries of the tokens file of a config with these nodes. Raises ConfigError with all errors."""
    return _parse(path, _read(path), nodes)


def _parse(path: Path, text: str, nodes: Sequence[str]) -> tuple[Principal, ...]:
    return parse_yaml(path, text, lambda value: parse_tokens(value, nodes=nodes))


def _read(path: Path) -> str:
    """Return the file's text after a check of its permissions."""
    remedies = {
        "if_missing": f"{_CREATE}, or correct tokens_file",
        "if_denied": "chgrp {user} {path} && chmod 640 {path}",
    }
    try:
        found, content = read_file(path, "tokens file", at_most=FILE_BYTES, **remedies)
    except KeyFileError as exc:
        raise ConfigError([str(exc)]) from exc
    _check_rights(path, found)
    return text_of(path, content)


def _check_rights(path: Path, found: os.stat_result) -> None:
    if access_of_others(path, found) & _FORBIDDEN:
        mode = f"{stat.S_IMODE(found.st_mode):04o}"
        raise ConfigError(
            [f"{path}: its group can write it, or others have permissions for it (mode {mode}); chmod 640 {path}"]
        )
    if found.st_uid not in (0, os.geteuid()):
        raise ConfigError(
            [f"{path}: belongs to user {found.st_uid}, who could give access to others; chown root {path}"]
        )


# --- changing it --------------------------------------------------------------------------------------------------


def add(path: Path, principal: Principal) -> None:
    """Add an entry, and create the file if it does not exist. Raises ConfigError if the result is not valid."""
    with _locked(path):
        text = _read(path) if exists(path) else f"{_HEAD}  []\n"
        _replace(path, _added(path, text, principal))


def remove(path: Path, name: str, *, keep_newest: bool = False) -> int:
    """Remove the entries with that name, except the last one with ``keep_newest``. Returns their number."""
    with _locked(path):
        text = _read(path)
        entries = _parse(path, text, [])
        gone = [index for index, entry in enumerate(entries) if entry.name == name]
        if keep_newest:
            gone = gone[:-1]
        if gone:
            _replace(path, _without(path, text, entries, gone))
        return len(gone)


def _added(path: Path, text: str, principal: Principal) -> str:
    entries = _parse(path, text, [])
    wanted = (*entries, principal)
    block = re.sub(r"(?m)^principals:\s*(?:\[\s*\])?[ \t]*$", "principals:", text) if not entries else text
    indent = " " * (_item_column(text) if entries else 2)
    edited = f"{block.rstrip()}\n{indent}- {f'{chr(10)}{indent}  '.join(_lines(principal))}\n"
    return _checked(path, edited, wanted)


def _without(path: Path, text: str, entries: Sequence[Principal], gone: Sequence[int]) -> str:
    wanted = tuple(entry for index, entry in enumerate(entries) if index not in gone)
    lines, items = text.splitlines(keepends=True), _items(text)
    for index in reversed(gone):
        del lines[items[index].start_mark.line : _last_line(items[index]) + 1]
    edited = "".join(lines)
    if not wanted:
        edited = re.sub(r"(?m)^principals:[ \t]*$", "principals: []", edited)
    return _checked(path, edited, wanted)


def _checked(path: Path, edited: str, wanted: tuple[Principal, ...]) -> str:
    """Return the edited text if it has the wanted entries. Otherwise, as for an unusual layout, return a new text."""
    with contextlib.suppress(ConfigError):
        if _parse(path, edited, []) == wanted:
            return edited
    items = "".join(f"  - {f'{chr(10)}    '.join(_lines(each))}\n" for each in wanted)
    fresh = f"{_HEAD}{items or '  []' + chr(10)}"
    if _parse(path, fresh, []) != wanted:
        raise OperatorError(f"{path}: cannot be changed automatically; edit the file")
    return fresh


def _lines(principal: Principal) -> list[str]:
    """Return the lines of an entry."""
    lines = [
        f"name: {principal.name}",
        f"roles: [{', '.join(role for role in Role if role in principal.roles)}]",
    ]
    lines.append(f"hash: {principal.hash}" if principal.hash else f"certificate: {principal.certificate}")
    if principal.expires_at:
        lines.append(f"expires: {time_text(principal.expires_at)}")
    if principal.rate:
        lines.append(f"rate: {principal.rate}")
    if principal.rate_bytes:
        lines.append(f"rate_bytes: {principal.rate_bytes}")
    return lines


def _items(text: str) -> list[yaml.Node]:
    root = yaml.compose(text, Loader=yaml.SafeLoader)
    for key, value in root.value if isinstance(root, yaml.MappingNode) else ():
        if key.value == "principals" and isinstance(value, yaml.SequenceNode):
            return list(value.value)
    return []


def _item_column(text: str) -> int:
    """Return the indentation of the entries."""
    line = text.splitlines()[_items(text)[0].start_mark.line]
    return len(line) - len(line.lstrip())


def _last_line(node: yaml.Node) -> int:
    """Return the last line of the node's own content, without the comments after it."""
    if isinstance(node, yaml.MappingNode):
        return max(_last_line(part) for pair in node.value for part in pair)
    if isinstance(node, yaml.SequenceNode) and not node.flow_style:
        return max(map(_last_line, node.value))
    end: int = node.end_mark.line
    return end


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Lock a file beside ``path``, because a change replaces ``path`` itself."""
    lock = path.with_name(f".{path.name}.lock")
    try:
        descriptor = take_lock(lock)
    except FileNotFoundError as exc:
        raise OperatorError(f"{path}: its directory does not exist; create it: mkdir -p {path.parent}") from exc
    except OSError as exc:
        raise OperatorError(
            f"{path}: cannot be changed ({exc.strerror}: {lock}); run this as the file's owner"
        ) from exc
    try:
        yield
    finally:
        os.close(descriptor)


def _replace(path: Path, text: str) -> None:
    """Replace the file's text, and keep its owner, group and mode. A new file gets the group of its directory."""
    try:
        if exists(path):
            found = path.stat()
            mode, owner = stat.S_IMODE(found.st_mode), (found.st_uid, found.st_gid)
        else:
            mode, owner = MODE, (-1, path.parent.stat().st_gid)
        replace_atomically(path, text.encode(), mode=mode, owner=owner)
    except OSError as exc:
        raise OperatorError(unwritable(path, exc, remedy="run this as the file's owner")) from exc
