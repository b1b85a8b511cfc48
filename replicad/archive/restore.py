"""Turn an archive into a backup file, from which ``replicad-cli restore`` restores the nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from replicad.archive import parquet
from replicad.archive.target import Target
from replicad.archive.verify import Checked, Report
from replicad.errors import CommandRefused, ExitCode, PeerError, VerificationError
from replicad.log.base import Base, Retain, check_base
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records, encode_records
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.state import Membership
from replicad.log.tree import leaf_hashes, tree_from_edge
from replicad.storage.backup import STEP_BYTES, new_backup


def files_to_restore(report: Report, *, log: str | None, unproved: bool) -> list[Checked]:
    """Return the files of a log from its begin on, also those from before its restores.

    ``log`` is its folder; by default the only one that no other continues. Raises CommandRefused, VerificationError.
    """
    logs = report.logs
    continued = {files[0].before.name.folder for files in logs.values() if files[0].before}
    folders = (
        [each for each in logs if each == f"log={log.removeprefix('log=')}"] if log else [*logs.keys() - continued]
    )
    if len(folders) != 1:
        found = ", ".join(f"{folder} ({files[-1].end[0]} records)" for folder, files in logs.items())
        text = f"the archive has these logs of the cluster: {found or 'none'}"
        remedy = "choose one with --log" if logs else "check TARGET, and `cluster` in the config"
        raise CommandRefused(text, remedy=remedy, exit_code=ExitCode.USAGE)
    files = [last := logs[folders[0]][-1]]
    for name in sorted(report.damaged):
        if name.first >= last.end[0] and (name.folder == last.name.folder or not (log or name.folder in logs)):
            text = f"{name.path} is damaged; to restore only the records before it, give --before {name.first}"
            raise VerificationError("format", text)
    while files[-1].before:
        files.append(files[-1].before)
    begin = retain.begin if (retain := _last_retain(files[::-1])) else 0
    files = [each for each in files if each.end[0] > begin]
    while len(files) > 1 and files[-2].name.first <= begin:
        files.pop()
    if (first := files[-1].name.first) > begin:
        text = f"the records before {files[-1].name.path} are missing or damaged"
        why = f"its last retain record keeps those from offset {begin} on" if begin else "no retain record drops them"
        raise VerificationError(
            "gap", f"{text}, and {why}; `replicad-archive verify` shows what is below offset {first}"
        )
    if last.proved != last.end and not unproved:
        first = min(each.name.first for each in files if not each.proof or each is last)
        raise VerificationError(
            "unproved",
            f"the records from offset {first} on are not proved: {last.refusal}; give the --policy of that time, "
            f"--before {first} to leave them out, or --unproved",
        )
    return files[::-1]


def _with_stops(files: Sequence[Checked]) -> Iterator[tuple[Checked, int]]:
    """Yield each file with the offset at which the next one continues it."""
    return zip(files, [*(each.name.first for each in files[1:]), files[-1].end[0]], strict=True)


def _last_retain(files: Sequence[Checked]) -> Retain | None:
    retains = (retain for file, stop in _with_stops(files) for offset, retain in file.retains if offset < stop)
    return max(retains, default=None)


def write_backup(
    target: Target, files: Sequence[Checked], out: Path, *, keyring: Keyring, progress: Callable[[float], None]
) -> int:
    """Write the kept records to the new file ``out``; return their begin. Raises VerificationError, StorageError."""
    with target.open(files[0].name.path, files[0].version) as content:
        tree = tree_from_edge(files[0].name.first, parquet.Reader(content, files[0].name).footer.edge)
    last, retain, epoch, signer = files[-1], _last_retain(files), 0, ""
    cluster, size = last.name.cluster, last.end[0]
    with new_backup(out, cluster=cluster, node="archive", note=last.consistency.text) as store:
        appends, size_bytes = list[Append](), 0
        for file, stop in _with_stops(files):
            try:
                for batch in _batches(target, file, stop):
                    if retain and batch.first_offset < retain.begin:
                        tree.append(leaf_hashes(decode_records(batch.body).leaves))
                        continue
                    if retain and not store.begin:
                        if batch.first_offset != retain.begin:
                            raise PeerError("gap", f"no batch begins at the retained offset {retain.begin}")
                        base = Base(retain, tree.edge())
                        append, tree = check_base(base, batch, cluster=cluster, keyring=keyring)
                        store.install(base, append)
                    else:
                        append, tree = check_batch(batch, tree=tree, last_epoch=epoch, cluster=cluster, keyring=keyring)
                        appends.append(append)
                    epoch, signer, size_bytes = batch.epoch, batch.signer, size_bytes + len(batch.body)
                    if size_bytes >= STEP_BYTES or tree.size == size:
                        store.append(appends, commit_size=tree.size)
                        appends, size_bytes = [], 0
                        progress(tree.size / size)
            except (PeerError, VerificationError) as exc:
                check = exc.reason if isinstance(exc, PeerError) else exc.check
                raise VerificationError(check, f"{file.name.path}: {exc}") from exc
        if (tree.size, tree.root()) != last.end:
            raise VerificationError("root", "the archive has changed while it was read")
        store.set_promise(epoch, signer, Membership(last.name.log_id))
    return store.begin


def _batches(target: Target, file: Checked, stop: int) -> Iterator[Batch]:
    with target.open(file.name.path, file.version) as content:
        for head, records, _ in parquet.Reader(content, file.name).batches():
            if head.end <= stop:
                yield replace(head, body=encode_records(records))
