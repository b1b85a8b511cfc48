"""Track the time of a node's last backup in a file in the data directory.

The backup command or playbook writes the file once a backup is stored. The time is reported in metrics and by
``replicad-cli doctor`` so that operators notice when backups stop running.
"""

from __future__ import annotations

from pathlib import Path

from replicad.files import read_with_stat, replace_atomically

LAST_BACKUP_NAME = "last-backup"


def record_backup(data_dir: Path, started_s: float) -> None:
    """Record the start time of a successful backup, as Unix time in seconds. Raises OSError.

    This is safe to call as root: the file is assigned to the directory's owner, and symlinks are not followed.
    """
    directory = data_dir.stat()
    content = b"%d\n" % started_s
    owner = (directory.st_uid, directory.st_gid)
    replace_atomically(data_dir / LAST_BACKUP_NAME, content, mode=0o644, owner=owner, follow_link=False)


def last_backup_s(data_dir: Path) -> int | None:
    """Return the start time of the last successful backup, as Unix time in seconds, or None if it is unknown."""
    try:
        _status, content = read_with_stat(data_dir / LAST_BACKUP_NAME, at_most=32)
        return int(content)
    except (OSError, ValueError):
        return None
