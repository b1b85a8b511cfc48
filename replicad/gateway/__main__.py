"""Entry point for ``python -m replicad.gateway``."""

import sys

from replicad.gateway.command import main

if __name__ == "__main__":
    sys.exit(main())
