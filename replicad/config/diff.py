"""The differences between the running config and the one in the file: which apply at a reload, and which at a restart.

Keys that apply at a reload are declared as ``live`` in :mod:`replicad.config.model`.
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
    """A key whose value in the file differs from the running one. Both values are as written in the file."""

    path: Path
    runs_with: str
    wanted: str
    live: bool

    @property
    def key(self) -> str:
        """The key's path, like nodes[1].address."""
        return path_text(self.path)


@dataclass(frozen=True, slots=True)
class Plan:
    """The result of a reload. ``config`` is valid, and is the running one with only the ``taken`` changes."""

    config: Config
    taken: tuple[Change, ...]
    need_restart: tuple[Change, ...]


def plan(running: Config, wanted: Config) -> Plan:
    """Return which changes in ``wanted`` apply at a reload.

    Raises ConfigError if they are not valid without the changes that need a restart. No change applies then.
    """
    changes = list[Change]()
    config: Config = _merged(Config, running, wanted, (), changes)
    if {node.name for node in running.nodes} != {node.name for node in wanted.nodes}:
        # A node that leaves moves from nodes to former_nodes in one step.
        config = replace(config, former_nodes=running.former_nodes)
        changes = [replace(each, live=each.live and each.path[0] != "former_nodes") for each in changes]
    config = replace(config, principals=wanted.principals)
    changes += _principals(running, wanted)
    if faults := rules.check(asdict(config)):
        raise ConfigError([f"{fault.line()}; or restart the node to apply the whole file" for fault in faults])
    taken, need_restart = (tuple(each for each in changes if each.live is live) for live in (True, False))
    return Plan(config, taken, need_restart)


def _principals(running: Config, wanted: Config) -> Iterator[Change]:
    """Report changes in the tokens file by name, so that the log confirms a revoked token."""
    was, now = set(running.principals), set(wanted.principals)
    if was != now:
        gone, new = (_names(each) for each in (was - now, now - was))
        yield Change(("principals",), gone, new, live=True)


def _names(principals: set[Principal]) -> str:
    names = sorted({each.name for each in principals})
    more = f" and {len(names) - SHOWN_NAMES} more" if len(names) > SHOWN_NAMES else ""
    return f"[{', '.join(names[:SHOWN_NAMES])}{more}]"


def _merged(section: type, running: Any, wanted: Any, prefix: Path, changes: list[Change]) -> Any:
    """Return ``running`` with the values of the live keys from ``wanted``. Add all differences to ``changes``."""
    values = {}
    for key in keys_of(section):
        path, was, now, kind = (*prefix, key.name), getattr(running, key.field), getattr(wanted, key.field), key.kind
        if isinstance(kind, Section) and was is not None and now is not None:
            values[key.field] = _merged(kind.of, was, now, path, changes)
        elif isinstance(kind, Sections) and len(was) == len(now):
            found = list[Change]()
            same, now = _in_order_of(was, now, kind.identity)
            pairs = enumerate(zip(was, now, strict=True))
            merged = tuple(_merged(kind.of, one, other, (*path, index), found) for index, (one, other) in pairs)
            values[key.field] = merged if same else was
            changes += [replace(change, live=change.live and same) for change in found]
        elif was != now:
            values[key.field] = now if kind.live else was
            changes.append(Change(path, kind.show(was), kind.show(now), kind.live))
    return replace(running, **values)


def _in_order_of(was: Sequence[Any], now: Sequence[Any], identity: str) -> tuple[bool, Sequence[Any]]:
    """Return whether both lists have the same entries, and ``now`` in the order of ``was`` if they have.

    Without ``identity``, the position identifies an entry.
    """
    if not identity:
        return True, now
    order, by_identity = [getattr(each, identity) for each in was], {getattr(each, identity): each for each in now}
    if by_identity.keys() != set(order):
        return False, now
    return True, [by_identity[each] for each in order]
