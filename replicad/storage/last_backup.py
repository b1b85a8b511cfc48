"""The time of a node's last backup: a file in the data directory, which the backup writes and the daemon reads.

The node's metrics and ``replicad-cli doctor`` report it, so that an operator notices if backups stop.
"""

from __future__ import annotations

from pathlib import Path

from replicad.files import read_with_stat, replace_atomically

LAST_BACKUP_NAME = "last-backup"


def record_backup(data_dir: Path, began_s: float) -> None:
    """Record a complete backup that began at ``began_s``, in seconds since 1970. Raises OSError.

    Root may call this: the file goes to the directory's owner, and a link that the owner has put there is not followed.
    """
    directory = data_dir.stat()
    content = b"%d\n" % began_s
    owner = (directory.st_uid, directory.st_gid)
    replace_atomically(data_dir / LAST_BACKUP_NAME, content, mode=0o644, owner=owner, follow_link=False)


def last_backup_s(data_dir: Path) -> int | None:
    """Return when the last complete backup began, in seconds since 1970; None if there is no readable record of it."""
    try:
        _status, content = read_with_stat(data_dir / LAST_BACKUP_NAME, at_most=32)
        return int(content)
    except (OSError, ValueError):
        return None
