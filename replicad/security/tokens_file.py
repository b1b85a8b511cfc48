"""Load the tokens file for the daemon, and edit it for `replicad-cli tokens`.

The file contains token hashes rather than secrets, but anyone who can write to it can grant access to the cluster.

Operators also edit the file by hand, and a round trip through a YAML library would discard their comments. This module
therefore edits the text directly, appending or deleting an entry's lines, and then parses the result to verify the
edit. Only if verification fails, because the file has an unusual layout, is the file regenerated from scratch.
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
from replicad.config.principals import Principal, parse_tokens, time_text
from replicad.config.role import Role
from replicad.config.values import duration_text
from replicad.errors import ConfigError, KeyFileError, OperatorError
from replicad.files import KEEP_ID, ROOT_UID, access_of_others, exists, replace_atomically, take_lock, unwritable
from replicad.security.key_files import read_file

MODE = 0o640  # root writes it, the daemon's group reads it
_FORBIDDEN = stat.S_IWGRP | stat.S_IRWXO
_CREATE = "create it with `replicad-cli tokens create NAME --role ROLE --file FILE`"
_HEAD = """\
# Authorized principals, with their roles and token hashes. Edit this file with `replicad-cli tokens create` and
# `revoke`, or by hand, then reload the daemon.
principals:
"""
_NO_ENTRIES = "  []\n"
_INDENT = 2  # entry indentation in new files


def with_principals(config: Config) -> Config:
    """Return the config with principals loaded from its tokens file. Raises ConfigError listing every error."""
    if not config.tokens_file:
        return config
    return replace(config, principals=load(Path(config.tokens_file), nodes=[node.name for node in config.nodes]))


def load(path: Path, *, nodes: Sequence[str] = ()) -> tuple[Principal, ...]:
    """Load a tokens file, given the configured node names. Raises ConfigError listing every error."""
    return _parse(path, _read(path), nodes)


def _parse(path: Path, text: str, nodes: Sequence[str]) -> tuple[Principal, ...]:
    return parse_yaml(path, text, lambda value: parse_tokens(value, nodes=nodes))


def _read(path: Path) -> str:
    """Check the file's permissions and return its text."""
    try:
        status, content = read_file(
            path,
            "tokens file",
            at_most=FILE_BYTES,
            if_missing=f"{_CREATE}, or correct tokens_file",
            if_denied="chgrp {user} {path} && chmod 640 {path}",
        )
    except KeyFileError as exc:
        raise ConfigError([str(exc)]) from exc
    _check_permissions(path, status)
    return text_of(path, content)


def _check_permissions(path: Path, status: os.stat_result) -> None:
    """Raise ConfigError if the file is world-readable, or writable by anyone but root and the current user."""
    if access_of_others(path, status) & _FORBIDDEN:
        mode = f"{stat.S_IMODE(status.st_mode):04o}"
        raise ConfigError(
            [f"{path}: file is group-writable or accessible by others (mode {mode}); run `chmod 640 {path}`"]
        )
    if status.st_uid not in (ROOT_UID, os.geteuid()):
        raise ConfigError(
            [
                f"{path}: file is owned by user {status.st_uid}, who could edit it to grant access to the cluster; run "
                f"`chown root {path}`"
            ]
        )


# --- editing ------------------------------------------------------------------------------------------------------


def add(path: Path, principal: Principal) -> None:
    """Add an entry, creating the file if necessary. Raises ConfigError if the result would be invalid."""
    with _locked(path):
        text = _read(path) if exists(path) else _HEAD + _NO_ENTRIES
        _replace(path, _text_with_entry(path, text, principal))


def remove(path: Path, name: str, *, keep_newest: bool = False) -> int:
    """Remove the entries named ``name`` and return the number removed.

    With ``keep_newest``, the last matching entry is kept. Use this to complete a token rotation.
    """
    with _locked(path):
        text = _read(path)
        entries = _parse(path, text, [])
        removed = [index for index, entry in enumerate(entries) if entry.name == name]
        if keep_newest:
            removed = removed[:-1]
        if removed:
            _replace(path, _text_without_entries(path, text, entries, removed))
        return len(removed)


def _text_with_entry(path: Path, text: str, principal: Principal) -> str:
    """Return the file's text with an entry appended. ``path`` is used only in error messages."""
    entries = _parse(path, text, [])
    if entries:
        indent = _item_column(text)
    else:
        indent = _INDENT
        # No entry can follow "principals: []", so remove the brackets.
        text = re.sub(r"(?m)^principals:\s*(?:\[\s*\])?[ \t]*$", "principals:", text)
    edited = text.rstrip() + "\n" + _entry_text(principal, indent)
    return _keep_edit_or_rewrite(path, edited, (*entries, principal))


def _text_without_entries(path: Path, text: str, entries: Sequence[Principal], removed: Sequence[int]) -> str:
    """Return the file's text without the entries at the ``removed`` indexes, which must be in ascending order."""
    expected = tuple(entry for index, entry in enumerate(entries) if index not in removed)
    lines = text.splitlines(keepends=True)
    items = _items(text)
    for index in reversed(removed):  # work backward so that earlier line numbers remain valid
        del lines[items[index].start_mark.line : _last_line(items[index]) + 1]
    edited = "".join(lines)
    if not expected:
        edited = re.sub(r"(?m)^principals:[ \t]*$", "principals: []", edited)
    return _keep_edit_or_rewrite(path, edited, expected)


def _keep_edit_or_rewrite(path: Path, edited: str, expected: tuple[Principal, ...]) -> str:
    """Return the edited text if it parses to the expected entries; otherwise regenerate it in the standard layout."""
    with contextlib.suppress(ConfigError):
        if _parse(path, edited, []) == expected:
            return edited
    items = "".join(_entry_text(principal, _INDENT) for principal in expected)
    fresh = _HEAD + (items or _NO_ENTRIES)
    if _parse(path, fresh, []) != expected:
        raise OperatorError(f"{path}: file cannot be changed automatically; edit it by hand")
    return fresh


def _entry_text(principal: Principal, indent: int) -> str:
    """Format an entry as a YAML list item, indented by ``indent`` spaces."""
    lines = [
        f"name: {_yaml_text(principal.name)}",
        f"roles: [{', '.join(role for role in Role if role in principal.roles)}]",
    ]
    if principal.jwt:
        lines += yaml.safe_dump({"jwt": principal.jwt.fields}, sort_keys=False).splitlines()
    elif principal.hash:
        lines.append(f"hash: {principal.hash}")
    else:
        lines.append(f"certificate: {_yaml_text(principal.certificate)}")
    if principal.expires_at:
        lines.append(f"expires: {time_text(principal.expires_at)}")
    if principal.rate:
        lines.append(f"rate: {principal.rate}")
    if principal.rate_bytes:
        lines.append(f"rate_bytes: {principal.rate_bytes}")
    if principal.burst_s:
        lines.append(f"burst: {duration_text(principal.burst_s)}")
    if principal.unrestrained:
        lines.append("unrestrained: true")
    if principal.intermittent:
        lines.append("intermittent: true")
    if principal.former_names:
        lines.append(f"former_names: [{', '.join(map(_yaml_text, principal.former_names))}]")
    if principal.streams.is_limited:
        lines.append(f"streams: [{', '.join(map(_yaml_text, principal.streams.patterns))}]")
    margin = " " * indent
    first, *others = lines
    return f"{margin}- {first}\n" + "".join(f"{margin}  {line}\n" for line in others)


def _yaml_text(name: str) -> str:
    """Format a name as a YAML string, quoting it if YAML would read it as another type, as with ``007`` or ``no``."""
    return yaml.safe_dump(name).removesuffix("...\n").strip()  # PyYAML ends a bare value with the line "..."


def _items(text: str) -> list[yaml.Node]:
    """Return the YAML node of each entry, including its source position."""
    root = yaml.compose(text, Loader=yaml.SafeLoader)
    if not isinstance(root, yaml.MappingNode):
        return []
    for key, value in root.value:
        if key.value == "principals" and isinstance(value, yaml.SequenceNode):
            return list(value.value)
    return []


def _item_column(text: str) -> int:
    """Return the indentation of the entries."""
    line = text.splitlines()[_items(text)[0].start_mark.line]
    return len(line) - len(line.lstrip())


def _last_line(node: yaml.Node) -> int:
    """Return the number of the last line of a YAML node, excluding any trailing comments."""
    if isinstance(node, yaml.MappingNode):
        return max(_last_line(part) for pair in node.value for part in pair)
    if isinstance(node, yaml.SequenceNode) and not node.flow_style:
        return max(map(_last_line, node.value))
    end: int = node.end_mark.line
    is_block = isinstance(node, yaml.ScalarNode) and node.style in ("|", ">")  # it ends at the start of the next line
    return end - 1 if is_block else end


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Lock the tokens file for editing. A separate lock file is needed because every edit replaces ``path``."""
    try:
        descriptor = take_lock(path.with_name(f".{path.name}.lock"), protects=path)
    except FileNotFoundError as exc:
        raise OperatorError(
            f"{path}: parent directory does not exist; create it with `mkdir -p {path.parent}`"
        ) from exc
    except OSError as exc:
        raise OperatorError(
            f"{exc.filename or path}: file cannot be changed ({exc.strerror}); run this command as the file's owner"
        ) from exc
    try:
        yield
    finally:
        os.close(descriptor)


def _replace(path: Path, text: str) -> None:
    """Replace the file's content, preserving owner, group and mode. A new file inherits its directory's group."""
    try:
        if exists(path):
            status = path.stat()
            mode = stat.S_IMODE(status.st_mode)
            owner = (status.st_uid, status.st_gid)
        else:
            mode = MODE
            owner = (KEEP_ID, path.parent.stat().st_gid)
        replace_atomically(path, text.encode(), mode=mode, owner=owner)
    except OSError as exc:
        raise OperatorError(unwritable(path, exc, remedy="run this command as the file's owner")) from exc
