"""``python -m replicad.cli.archive``."""

import sys

from replicad.cli.archive.command import main

sys.exit(main())
