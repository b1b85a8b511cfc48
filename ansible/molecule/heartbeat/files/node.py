"""Run the installed node with short timestamp intervals. /srv/slow slows its clock, and /srv/hasty shortens silences.

Test hosts share the machine's clock, so it cannot be set.
"""

import sys
import time
from pathlib import Path

from replicad.__main__ import main
from replicad.config.tuning import Tuning

if Path("/srv/slow").exists():
    real_ns = time.time_ns
    time.time_ns = lambda: real_ns() - 120 * 10**9
    time.time = lambda: time.time_ns() / 1e9
tuning = Tuning(timestamp_every_s=5, timestamp_retry_s=1, timestamp_overdue_s=10)
if Path("/srv/hasty").exists():
    tuning.sender_silent_s = 10
    tuning.archiver_down_s = 10
sys.exit(main(tuning))
