"""A fake node for process management tests, controlled by a file named `mode` in its directory.

The modes are `ready` (the default), `never-ready`, `asks-for-time` (extends the startup timeout by an hour), `dies` and
`stubborn` (ignores SIGTERM). The node prints the relevant environment variables at startup.
"""

import os
import signal
import sys
from pathlib import Path

import sdnotify  # type: ignore[import-untyped]

config_file = Path(sys.argv[sys.argv.index("--config") + 1])
mode_file = config_file.parent / "mode"
modes = mode_file.read_text().split() if mode_file.exists() else ["ready"]
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

for name in ("AUTH_TOKEN", "PORT", "MACHINE_ID"):
    print(f"{name}={os.environ.get(name)}", flush=True)
notifier = sdnotify.SystemdNotifier(debug=True)
notifier.notify("STATUS=reading the log")
if "asks-for-time" in modes:
    notifier.notify("EXTEND_TIMEOUT_USEC=3600000000")
if "dies" in modes:
    sys.exit("the disk is on fire")
if "never-ready" not in modes:
    notifier.notify("READY=1")
while True:
    signal.sigwait({signal.SIGTERM})
    if "stubborn" not in modes:
        break
