"""The ``replicad-cli migrate`` command, which converts the unsigned erasure orders of release 0.6."""

from __future__ import annotations

from pathlib import Path

import click

from replicad.cli.errors import Failure
from replicad.cli.options import FilePath, OutputPath, Session, epilog, output_option
from replicad.cli.output import Output, confirm
from replicad.errors import ExitCode
from replicad.files import is_file
from replicad.log.order_book import sign_order
from replicad.security.order_files import read_orders, save_orders
from replicad.security.signing_key import load_erasure_signer
from replicad.text.human import count_text, escape_text

#: Where the packages and playbooks of 0.6 kept the orders, relative to the directory of the node's configuration.
_OLD_FILE = "replicad/erasures.jsonl"


def reject_unmigrated(config_file: Path, *, is_settled: bool) -> None:
    """Raise Failure if the host has unsigned orders, of which a backup shows no sign.

    ``is_settled`` means that the operator has passed --orders or --no-orders.
    """
    file = config_file.parent / _OLD_FILE
    if not is_settled and is_file(file) and file.stat().st_size:
        raise Failure(
            f"Nothing was restored: {file} contains erasure orders, so erased content could return",
            exit_code=ExitCode.USAGE,
            remedy="sign them with `replicad-cli migrate` and pass --orders; to restore without them, pass --no-orders",
        )


@click.command(
    "migrate",
    epilog=epilog(
        "JSON fields: reason, by, records.",
        """\
Examples:
  # Sign the old orders, which needs no running node
  replicad-cli migrate old.jsonl --cluster prod --signing-key k --out orders""",
    ),
)
@click.argument("path", metavar="FILE", type=FilePath())
@click.option("--cluster", required=True, metavar="NAME", help="The cluster's name, as in its configuration.")
@click.option("--signing-key", required=True, type=FilePath(), metavar="FILE", help="The private erasure key.")
@click.option("--out", required=True, type=OutputPath(), metavar="FILE", help="Append the signed orders to this file.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@output_option
@click.pass_obj
def command(session: Session, *, path: Path, cluster: str, signing_key: Path, out: Path, yes: bool) -> None:
    """Sign the erasure orders of release 0.6.

    FILE is the former erasures_file. Review the orders that the command lists, because anyone who could write to that
    file could have added one. Pass the result to `erase --orders` or `restore --orders`.
    """
    if not cluster:
        raise click.UsageError("--cluster is empty; use the value of `cluster` in the nodes' configuration")
    if out.resolve() == path.resolve():
        raise click.UsageError("--out is the input file; choose another file, so that the original stays unchanged")
    output = Output(session)
    signer = load_erasure_signer(signing_key)
    invalid_lines: list[str] = []
    orders = read_orders(path, invalid_lines.append)
    if invalid_lines:
        remedy = "correct the file, or use the copy on another node"
        raise Failure(f"Nothing was signed: {invalid_lines[0]}", exit_code=ExitCode.CONFIG, remedy=remedy)
    for order in orders:
        text = f"{order.reason} (by {order.by}): {count_text(len(order.offsets), 'record')}"
        output.show(escape_text(text), {"reason": order.reason, "by": order.by, "records": len(order.offsets)})
    output.flush()
    if not yes:
        confirm(f"Sign {count_text(len(orders), 'erasure order')} for cluster {escape_text(cluster)}?", "sign")
    save_orders(out, [sign_order(order, cluster=cluster, key_id=signer.key_id, sign=signer.sign) for order in orders])
    output.note(f"saved the orders in {out}, signed for cluster {escape_text(cluster)}")
    output.note(f"add {signer.verifier.line} to erasure_keys on every node, or a restore would undo these erasures")
    output.note(f"once the nodes run, submit the signatures with `replicad-cli erase --orders {out}`")
