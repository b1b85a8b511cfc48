"""``python -m replicad.archive``."""

import sys

from replicad.archive.command import main

sys.exit(main())
