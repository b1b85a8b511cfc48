"""Compare the running config with the config file, and decide which changes a reload can apply.

Reloadable keys are declared ``live`` in :mod:`replicad.config.model`; all others require a restart.

:func:`plan` merges the two configs, taking live keys from the file and all other keys from the running config. The
merged config can be invalid even if both inputs are valid, so it is validated too.

A key that needs a restart does not block the others. As in PostgreSQL, an operator who changes ``listen`` for the next
maintenance window and the log level for now gets the new level at once.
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
    """A key whose value differs between the file and the running config. Values are formatted in config syntax."""

    path: Path
    runs_with: str
    in_file: str
    live: bool  # whether this reload applies it

    @property
    def key(self) -> str:
        """The key's path, for example nodes[1].address."""
        return path_text(self.path)


@dataclass(frozen=True, slots=True)
class ReloadPlan:
    """The result of planning a reload. ``config`` is the running config with the changes in ``taken`` applied."""

    config: Config
    taken: tuple[Change, ...]
    need_restart: tuple[Change, ...]


def plan(running: Config, in_file: Config) -> ReloadPlan:
    """Determine which changes in the config file a reload can apply.

    If the reloadable changes alone would produce an invalid config, this raises ConfigError and nothing is reloaded.
    """
    changes = list[Change]()
    config: Config = _merge_section(Config, running, in_file, (), changes)
    if {node.name for node in running.nodes} != {node.name for node in in_file.nodes}:
        # A removed node moves from nodes to former_nodes in a single edit. Changing nodes requires a restart, so defer
        # the former_nodes change as well; otherwise the node would appear in both lists.
        config = replace(config, former_nodes=running.former_nodes)
        changes = [replace(change, live=False) if change.path[0] == "former_nodes" else change for change in changes]
    # Principals come from their own file rather than from config keys, so the merge skipped them.
    config = replace(config, principals=in_file.principals)
    changes += _principal_changes(running, in_file)
    if faults := rules.check(asdict(config)):
        raise ConfigError(
            [f"{fault.line()}; alternatively, restart the node to apply the whole file" for fault in faults]
        )
    taken = tuple(change for change in changes if change.live)
    need_restart = tuple(change for change in changes if not change.live)
    return ReloadPlan(config, taken, need_restart)


def _principal_changes(running: Config, in_file: Config) -> Iterator[Change]:
    """Yield a Change that lists the principals added to or removed from the tokens file, if there are any.

    Principals are listed by name so that operators can confirm that a revocation took effect. Removed principals appear
    in the Change's ``runs_with`` field, added principals in its ``in_file`` field, and modified principals in both.
    """
    removed = set(running.principals) - set(in_file.principals)
    added = set(in_file.principals) - set(running.principals)
    if removed or added:
        yield Change(("principals",), _names(removed), _names(added), live=True)


def _names(principals: set[Principal]) -> str:
    """Format the principals' names for a log message."""
    names = sorted({principal.name for principal in principals})
    more = f" and {len(names) - SHOWN_NAMES} more" if len(names) > SHOWN_NAMES else ""
    return f"[{', '.join(names[:SHOWN_NAMES])}{more}]"


def _merge_section(section: type, running: Any, in_file: Any, prefix: Path, changes: list[Change]) -> Any:
    """Return a section of the running config with its live keys updated from the file.

    Args:
        section: The section's dataclass.
        running: The section in the running config.
        in_file: The same section in the file.
        prefix: The section's path.
        changes: Collects all differences, including those that require a restart.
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
            # A scalar, an added or removed section, or a list whose length changed counts as a single change.
            values[key.field] = new if kind.live else old
            changes.append(Change(path, kind.show(old), kind.show(new), kind.live))
    return replace(running, **values)


def _merge_list(
    kind: Sections, running: Sequence[Any], in_file: Sequence[Any], path: Path, changes: list[Change]
) -> Sequence[Any]:
    """Apply :func:`_merge_section` to the corresponding entries of two lists of equal length."""
    reordered = _in_order_of(running, in_file, kind.identity)
    counterparts = in_file if reordered is None else reordered
    entry_changes = list[Change]()
    merged = []
    for index, entry in enumerate(running):
        merged.append(_merge_section(kind.of, entry, counterparts[index], (*path, index), entry_changes))
    if reordered is None:
        # An entry was replaced. Apply nothing, or a running node could be assigned its replacement's public key.
        changes.extend(replace(change, live=False) for change in entry_changes)
        return running
    changes.extend(entry_changes)
    return tuple(merged)


def _in_order_of(running: Sequence[Any], in_file: Sequence[Any], identity: str) -> Sequence[Any] | None:
    """Reorder the file's entries to match the running config, or return None if the sets of entries differ.

    ``identity`` is the name of the field by which entries are matched. If it is "", they are matched by position.
    """
    if not identity:
        return in_file
    order = [getattr(entry, identity) for entry in running]
    by_identity = {getattr(entry, identity): entry for entry in in_file}
    if by_identity.keys() != set(order):
        return None
    return [by_identity[name] for name in order]
