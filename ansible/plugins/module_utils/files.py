"""Write files on a managed host."""

from __future__ import annotations

import grp
import os
import pwd
import re
import stat
from collections.abc import Sequence
from pathlib import Path

from .host import Host, ModuleError


class Files:
    """Writes files, except in check mode, and records each change in ``diff``."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.diff: list[dict[str, str]] = []

    def write(
        self,
        name: str,
        text: str,
        *,
        owner: str = "root",
        group: str = "root",
        mode: int = 0o644,
        check: Sequence[str] = (),
        is_secret: bool = False,
    ) -> None:
        """Replace a file atomically. The ``check`` command is run on the new file first and must succeed."""
        path = self._host.path(name)
        before = self._host.text(name)
        wanted = (*self._ids(owner, group), mode)
        if (before, access_of(path)) == (text, wanted):
            return
        shown = ("", "") if is_secret else (before, text)
        if not self._record_change(name, *shown):
            return
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        new = path.with_name(f".{path.name}.{os.getpid()}")
        try:
            with open(new, "w", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
                file.write(text)
                file.flush()
                set_access(new, *wanted)
                os.fsync(file.fileno())
            if check and (done := self._host.run(*check, str(new))).returncode:
                reason = (done.stderr.strip() or done.stdout.strip()).replace(str(new), name)
                raise ModuleError(f"{name} was not changed: the new content is invalid: {reason}")
            new.replace(path)
        finally:
            new.unlink(missing_ok=True)
        directory = os.open(path.parent, os.O_RDONLY)  # a revoked token must not reappear after a power failure
        os.fsync(directory)
        os.close(directory)

    def _record_change(self, name: str, before: str, after: str) -> bool:
        """Record a change in the diff and return whether to apply it."""
        before, after = (re.sub(r"(sha256:\w{8})\w+", r"\1...", text) for text in (before, after))
        self.diff.append({"before_header": name, "after_header": name, "before": before, "after": after})
        return not self._host.check_mode

    def _ids(self, user: str, group: str) -> tuple[int, int]:
        try:
            return pwd.getpwnam(user).pw_uid, grp.getgrnam(group).gr_gid
        except KeyError:
            if self._host.check_mode:  # the package that creates them has not been installed
                return -1, -1
            raise ModuleError(f"the user {user} or the group {group} does not exist on this host") from None


def access_of(path: Path) -> tuple[int, int, int] | None:
    found = path.stat() if path.exists() else None
    return found and (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode))


def set_access(path: Path, uid: int, gid: int, mode: int) -> None:
    os.chown(path, uid, gid)
    path.chmod(mode)
