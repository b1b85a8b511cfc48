"""``replicad-cli checkpoint``."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, make_client, run
from replicad.cli.errors import Failure, verification_failure
from replicad.cli.options import FilePath, Session, common_options, epilog, timeout_option
from replicad.cli.output import Output, count_text
from replicad.cli.proofs import cosigners_option, policy_option, read_checkpoint, read_policy
from replicad.client import Checkpoint
from replicad.errors import ExitCode, OffsetExpired, VerificationError
from replicad.files import replace_atomically, take_lock, write_new
from replicad.log.checkpoint import parse_checkpoint
from replicad.log.policy import Policy

_MODE = 0o644  # a checkpoint has no secret


@click.command(
    "checkpoint",
    epilog=epilog(
        """\
JSON fields: origin, size, root, checkpoint; with --state also old_size (null
  if nothing was compared).
Exit code 10: the log does not continue the saved checkpoint, or the policy
  refuses the new one.""",
        """\
Examples:
  # Print the newest checkpoint
  replicad-cli checkpoint

  # Detect a rewrite of the log: run this regularly, outside the cluster
  replicad-cli checkpoint --policy prod.policy --state prod.checkpoint""",
    ),
)
@policy_option("Verify the signatures with this policy.")
@click.option(
    "--state",
    type=FilePath(),
    metavar="FILE",
    help="Check that the log continues the checkpoint in this file, and save the new one there. Requires --policy.",
)
@cosigners_option("How many nodes must cosign.  [default: as many as --policy requires, else a majority]")
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for the cosignatures.")
@common_options
@click.pass_obj
def command(
    session: Session, *, policy_file: Path | None, state: Path | None, cosigners: int | None, timeout_s: float
) -> None:
    """Print the log's signed size and root, or compare them with saved ones.

    Whoever keeps a checkpoint detects any later rewrite of its records, even by somebody who has all keys.

    If the log contradicts the saved checkpoint, the file stays, and the new checkpoint is saved as FILE.refused. The
    command then fails until you move that file away.
    """
    if state is not None and policy_file is None:
        raise click.UsageError("--state requires --policy; `replicad-cli policy` prints one.")
    policy, trusted = read_policy(policy_file) if policy_file else (None, None)

    async def ask(since: Checkpoint | None) -> Checkpoint:
        async with make_client(session, timeout_s=timeout_s) as client:
            return await client.checkpoint(policy=policy, since=since.note if since else None, cosigners=cosigners)

    if state is None or trusted is None:
        found = run(ask(None))
        Output(session).document(found.note, _fields(found))
        return
    lock = take_lock(state.with_name(f"{state.name}.lock"))  # a slower run must not save an older checkpoint
    try:
        old_size, found = _advance(state, trusted, lambda saved: run(ask(saved)))
    finally:
        os.close(lock)
    text = f"saved the first checkpoint, of {count_text(found.size, 'record')}; nothing was compared"
    if old_size:
        text = f"consistent: the log has {count_text(found.size, 'record')}, and still begins with the saved {old_size}"
    Output(session).show_completed(text, _fields(found) | {"old_size": old_size or None})


def _advance(state: Path, policy: Policy, ask: Callable[[Checkpoint | None], Checkpoint]) -> tuple[int, Checkpoint]:
    """Replace the saved checkpoint by one that continues it. Return the saved size, and the new checkpoint."""
    refused = state.with_name(f"{state.name}.refused")
    remedy = (
        f"keep {state}, {refused} and the policy as evidence; `replicad-cli verify NEW_BACKUP --policy POLICY "
        f"--checkpoint {state}` shows whether the log still has the saved records; to begin again, move both files away"
    )
    if os.path.lexists(refused):
        text = f"Verification failed: an earlier run has found that the log contradicts {state}"
        raise Failure(text, exit_code=ExitCode.VERIFY_FAILED, remedy=remedy, facts={"check": "consistency"})
    saved = read_checkpoint(state) if os.path.lexists(state) else None
    try:
        found = ask(saved)
    except OffsetExpired as error:
        raise Failure(
            f"the log cannot be compared with {state}, which is older than retention.keep: {error.message}",
            exit_code=error.exit_code,
            remedy=f"compare the archive with it: replicad-archive verify TARGET --policy POLICY --checkpoint {state}; "
            "then move the file away",
        ) from error
    except VerificationError as error:
        is_new_log = saved and error.check == "origin" and not error.checkpoint.startswith(f"{saved.origin}\n")
        if error.check != "consistency" and not is_new_log:  # else the policy is wrong, or outdated
            raise
        try:
            policy.verify_cosignatures(parse_checkpoint(error.checkpoint))
        except VerificationError:
            raise error from None  # one node can make this up, so it is no evidence
        with contextlib.suppress(OSError):  # the rewrite is more important than a full disk
            write_new(refused, error.checkpoint.encode(), mode=_MODE)
        raise verification_failure(error, remedy=remedy) from error
    replace_atomically(state, found.note.encode(), mode=_MODE)
    return saved.size if saved else 0, found


def _fields(found: Checkpoint) -> dict[str, object]:
    return {"origin": found.origin, "size": found.size, "root": found.root.hex(), "checkpoint": found.note}
