"""Runs a ``replicad-cli keys rotate`` step from :mod:`replicad.admin.rotation` and prints the result."""

from __future__ import annotations

import textwrap
from pathlib import Path

import yaml

from replicad.admin.rotation import STEPS, KeyView, delete_retired_keys, fetch_view, next_step
from replicad.cli.connect import address_for, fill_from_config, make_client, run, status_by
from replicad.cli.options import Session
from replicad.cli.output import Output
from replicad.config.file import load_config
from replicad.security.key_rotation import KeyFiles


def run_step(name: str, session: Session, config_file: Path, key_file: Path | None, timeout_s: float) -> None:
    """Run the named rotation step."""
    # The signing key is required in the config only if --key is not specified.
    config = load_config(config_file, signs=key_file is None, unused=["PORT"])
    key_path = key_file or Path(config.key_file)
    files = KeyFiles(config.node, key_path.resolve())  # for a symlink, the new key replaces the target
    options = f"--config {config_file}"  # included in suggested follow-up commands
    if key_file:
        options += f" --key {key_file}"
    addresses = {node.name: address_for(session, node) for node in config.nodes}
    session.addresses = list(addresses.values())
    fill_from_config(session, config)

    async def step() -> KeyView:
        async with make_client(session, timeout_s=timeout_s) as client:
            view = await fetch_view(config, files, status_by(client), addresses, options=options, timeout_s=timeout_s)
            return await STEPS[name](view)

    view = run(step())
    _show(view, Output(session))
    if name == "retire":  # delete only after printing, so that the step can be retried if printing fails
        delete_retired_keys(view)


def _show(view: KeyView, output: Output) -> None:
    """Print the node's signing keys, its config entry, and instructions for the next rotation step."""
    entry = view.entry
    step = next_step(view)
    text = [f"key file:    {view.files.path}, key {view.current.key_id}"]
    if view.following:
        text.append(f"next key:    {view.files.next_path}, key {view.following.key_id}")
    text += [f"old key:     {path}" for path in view.old.values()]
    text.append(f"signs with:  {view.signs_with or 'unknown'}")
    text += [f"unreachable: {name}: {reason}" for name, reason in view.unreachable.items()]
    text.append(f"\nKeys for the {view.node.name} entry under `nodes` in every node's config:\n")
    text.append(textwrap.indent(yaml.safe_dump(entry, sort_keys=False), "    "))
    text.append(f"Next: {step}")
    fields = {
        "node": view.node.name,
        "state": view.state,
        "key_file": str(view.files.path),
        "key_id": view.current.key_id,
        "next_key_id": view.following.key_id if view.following else None,
        "old_key_ids": list(view.old),
        "signs_with": view.signs_with,
        **entry,
        "unaware": view.unaware,
        "unreachable": list(view.unreachable),
        "next": step,
    }
    output.show("\n".join(text), fields)
    output.flush()
