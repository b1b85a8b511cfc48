"""Hold apt's download lock, as unattended-upgrades does, until `apt-get install` has run into it."""

import fcntl
import time
from pathlib import Path

LOCK = Path("/var/cache/apt/archives/lock")
TRIES = 2  # a second attempt shows that the caller retries


def installing() -> set[str]:
    """Return the PIDs of running `apt-get install` processes."""
    found = set()
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if path.read_bytes().split(b"\0")[:2] == [b"apt-get", b"install"]:
                found.add(path.parent.name)
        except OSError:  # the process has already exited
            continue
    return found


with LOCK.open("a") as lock:
    fcntl.lockf(lock, fcntl.LOCK_EX)
    met: set[str] = set()
    while len(met) < TRIES:
        met |= installing()
        time.sleep(0.01)
