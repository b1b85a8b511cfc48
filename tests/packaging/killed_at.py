"""Simulate a power failure on the Ansible controller by killing a playbook and its child processes.

    python killed_at.py TASK TIME COMMAND...

The playbook is killed at occurrence number TIME (counting from 1) of the task named TASK. The exit code is 0 if the
playbook was killed, or 1 if it finished first.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys


def main(task: str, time: int, command: list[str]) -> int:
    """Kill the command at the ``time``-th occurrence of ``task``. Returns 0 if it was reached."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True, text=True) as playbook:
        assert playbook.stdout is not None
        for line in playbook.stdout:
            print(line, end="", flush=True)
            time -= line.startswith("TASK [") and line.partition("]")[0].removeprefix("TASK [").endswith(task)
            if time == 0:
                os.killpg(playbook.pid, signal.SIGKILL)
                return 0
    print(f"it ended before it came to the task {task!r}", file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], int(sys.argv[2]), sys.argv[3:]))
