"""The differences between the running config and the one in the file: which apply at a reload, and which at a restart.

Keys that apply at a reload are declared as ``live`` in :mod:`replicad.config.model`.

:func:`plan` walks both configs side by side. It builds a third one, which has the file's value of each live key and the
running value of every other key. Nobody has written that mixture, so it is checked again (docs/understand/adr/0014).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from replicad.config import rules
from replicad.config.model import Config
from replicad.config.principals import Principal
from replicad.config.sections import Path, Section, Sections, keys_of, path_text
from replicad.errors import ConfigError

SHOWN_NAMES = 10  # more would make the log line hard to read


@dataclass(frozen=True, slots=True)
class Change:
    """A key whose value in the file differs from the running one. Both values are texts, as one would write them."""

    path: Path
    runs_with: str
    in_file: str
    live: bool  # whether this reload applies it

    @property
    def key(self) -> str:
        """The key's path, like nodes[1].address."""
        return path_text(self.path)


@dataclass(frozen=True, slots=True)
class ReloadPlan:
    """The result of a reload. ``config`` is valid, and is the running one with only the ``taken`` changes."""

    config: Config
    taken: tuple[Change, ...]
    need_restart: tuple[Change, ...]


def plan(running: Config, in_file: Config) -> ReloadPlan:
    """Return which changes in ``in_file`` apply at a reload.

    Raises ConfigError if they are not valid without the changes that need a restart. No change applies then.
    """
    changes = list[Change]()
    config: Config = _merge_section(Config, running, in_file, (), changes)
    if {node.name for node in running.nodes} != {node.name for node in in_file.nodes}:
        # A node that leaves moves from nodes to former_nodes in one step. The change of nodes needs a restart, so that
        # of former_nodes must wait for it. Otherwise the node would be in both lists.
        config = replace(config, former_nodes=running.former_nodes)
        changes = [replace(change, live=False) if change.path[0] == "former_nodes" else change for change in changes]
    # The principals come from the tokens file. They are no key of the config, so the walk has not seen them.
    config = replace(config, principals=in_file.principals)
    changes += _principal_changes(running, in_file)
    if faults := rules.check(asdict(config)):
        raise ConfigError([f"{fault.line()}; or restart the node to apply the whole file" for fault in faults])
    taken = tuple(change for change in changes if change.live)
    need_restart = tuple(change for change in changes if not change.live)
    return ReloadPlan(config, taken, need_restart)


def _principal_changes(running: Config, in_file: Config) -> Iterator[Change]:
    """Report changes in the tokens file by name, so that the log confirms a revoked token.

    A principal is a caller with a name and roles. Here ``runs_with`` lists only the removed entries, and ``in_file``
    only the added ones. A changed entry is in both.
    """
    removed = set(running.principals) - set(in_file.principals)
    added = set(in_file.principals) - set(running.principals)
    if removed or added:
        yield Change(("principals",), _names(removed), _names(added), live=True)


def _names(principals: set[Principal]) -> str:
    """Return the names of the principals as a list for the log."""
    names = sorted({principal.name for principal in principals})
    more = f" and {len(names) - SHOWN_NAMES} more" if len(names) > SHOWN_NAMES else ""
    return f"[{', '.join(names[:SHOWN_NAMES])}{more}]"


def _merge_section(section: type, running: Any, in_file: Any, prefix: Path, changes: list[Change]) -> Any:
    """Return a section of the running config with the values of its live keys from the file.

    Args:
        section: The dataclass of the section.
        running: The section in the running config.
        in_file: The same section in the file.
        prefix: The path of the section.
        changes: Gets all differences, also those that need a restart.
    """
    values = {}
    for key in keys_of(section):
        path = (*prefix, key.name)
        kind = key.kind
        old = getattr(running, key.field)
        new = getattr(in_file, key.field)
        if isinstance(kind, Section) and old is not None and new is not None:
            values[key.field] = _merge_section(kind.of, old, new, path, changes)
        elif isinstance(kind, Sections) and len(old) == len(new):
            values[key.field] = _merge_list(kind, old, new, path, changes)
        elif old != new:
            # A plain value, a section that was added or removed, or a list of another length changes as a whole.
            values[key.field] = new if kind.live else old
            changes.append(Change(path, kind.show(old), kind.show(new), kind.live))
    return replace(running, **values)


def _merge_list(
    kind: Sections, running: Sequence[Any], in_file: Sequence[Any], path: Path, changes: list[Change]
) -> Sequence[Any]:
    """Do what :func:`_merge_section` does for each entry of two lists of the same length."""
    reordered = _in_order_of(running, in_file, kind.identity)
    counterparts = in_file if reordered is None else reordered
    entry_changes = list[Change]()
    merged = []
    for index, entry in enumerate(running):
        merged.append(_merge_section(kind.of, entry, counterparts[index], (*path, index), entry_changes))
    if reordered is None:
        # An entry was replaced by another. Nothing applies: a running node must not get the public key of a new one.
        changes.extend(replace(change, live=False) for change in entry_changes)
        return running
    changes.extend(entry_changes)
    return tuple(merged)


def _in_order_of(running: Sequence[Any], in_file: Sequence[Any], identity: str) -> Sequence[Any] | None:
    """Return the file's entries in the order of the running ones, or None if they are not the same entries.

    ``identity`` is the field that identifies an entry. If it is "", the position does.
    """
    if not identity:
        return in_file
    order = [getattr(entry, identity) for entry in running]
    by_identity = {getattr(entry, identity): entry for entry in in_file}
    if by_identity.keys() != set(order):
        return None
    return [by_identity[name] for name in order]
