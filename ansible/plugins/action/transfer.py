"""Action plugin that copies a large file in verified pieces.

Ansible's own modules are silent for hours and read the file several times. In addition, `fetch` loads the file into
memory with become, and `copy` stages it in the login user's home directory.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import BinaryIO

from ansible.constants import DEFAULT_LOCAL_TMP
from ansible.errors import AnsibleActionFail

from ..module_utils.shapes import Json, Progress, Variables
from ..module_utils.waiting import SLICE_S, progress_text
from ..plugin_utils.resuming import LongAction

MIB = 1 << 20
PIECE_MIB = 128  # held in memory, once per host
OPTIONS = {
    "direction": {"type": "str", "choices": ["download", "upload"], "required": True},
    "local": {"type": "path", "required": True},
    "remote": {"type": "str", "required": True},
}


class ActionModule(LongAction):
    """Copies one piece at a time through a file next to the remote one."""

    _supports_check_mode = False

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        self._local = Path(options["local"])
        self._remote = options["remote"]
        self._piece = f"{self._remote}.piece"
        # SFTP runs as the login user, even with become. That user must not be able to replace files that root opens.
        login = self._shell("id -u", become=False)[-1]
        self._shell('touch "$2"; chown "$1" "$2"; chmod 711 "$(dirname "$2")"', login, self._piece)
        if options["direction"] == "download":
            size = int(self._shell('stat --format=%s "$1"', self._remote)[-1])
            self._local.unlink(missing_ok=True)
            self._local.touch(mode=0o600)
            with self._local.open("wb") as file:
                self._copy_pieces(task_vars, partial(self._download, file), size)
                if not self._local.exists() or not os.path.samestat(os.fstat(file.fileno()), self._local.stat()):
                    raise AnsibleActionFail(f"another run has replaced {self._local}; run one backup at a time")
            copied = self._local.stat().st_size
        else:
            size = self._local.stat().st_size
            self._shell(': >"$1"', self._remote)
            self._copy_pieces(task_vars, self._upload, size)
            copied = int(self._shell('stat --format=%s "$1"', self._remote)[-1])
        if copied != size:
            raise AnsibleActionFail(f"{copied} of {size} bytes were copied; run the playbook again")
        self._shell('rm "$1"', self._piece)
        return {"changed": True}

    def _copy_pieces(self, task_vars: Variables, copy_piece: Callable[[int, Path], None], size: int) -> None:
        total_mib = (size + MIB - 1) // MIB
        started_at = time.monotonic()
        shown_at = started_at
        for done_mib in range(0, total_mib, PIECE_MIB):
            now = time.monotonic()
            if done_mib and now >= shown_at + SLICE_S:
                shown_at = now
                remaining_ms = 1000 * (now - started_at) * (total_mib - done_mib) / done_mib
                progress = Progress(work="copy", done=done_mib, total=total_mib, unit="MiB", remaining_ms=remaining_ms)
                self.show(task_vars, f"transferring: {progress_text(progress)}")
            with tempfile.NamedTemporaryFile(dir=DEFAULT_LOCAL_TMP) as staged:
                self.reconnecting(task_vars, partial(copy_piece, done_mib, Path(staged.name)))

    def _download(self, file: BinaryIO, start_mib: int, staged: Path) -> None:
        self._shell('dd if="$1" of="$2" bs=1M skip="$3" count="$4"', self._remote, self._piece, start_mib, PIECE_MIB)
        self._connection.fetch_file(self._piece, str(staged))
        content = staged.read_bytes()
        self._verify_piece(content)
        file.write(content)

    def _upload(self, start_mib: int, staged: Path) -> None:
        with self._local.open("rb") as file:
            file.seek(start_mib * MIB)
            content = file.read(PIECE_MIB * MIB)
        staged.write_bytes(content)
        self._connection.put_file(str(staged), self._piece)
        self._verify_piece(content)
        self._shell('dd if="$1" of="$2" bs=1M seek="$3"', self._piece, self._remote, start_mib)

    def _verify_piece(self, content: bytes) -> None:
        if hashlib.sha256(content).hexdigest() not in self._shell('sha256sum <"$1"', self._piece):
            raise AnsibleActionFail(f"{self._remote} was corrupted in transit; run the playbook again")

    def _shell(self, script: str, *arguments: str | int, become: bool = True) -> list[str]:
        """Run a script on the host and return the words that it prints."""
        command = shlex.join(["sh", "-ec", f"umask 077; {script}", "sh", *map(str, arguments)])
        result = self._low_level_execute_command(command, sudoable=become)
        if result["rc"]:
            raise AnsibleActionFail(f"cannot transfer {self._remote}: {result['stdout']} {result['stderr']}")
        return str(result["stdout"]).split()
