"""Run a node without its search indexer, which would report the gap in a synthesized log as corruption."""

import asyncio
import runpy
from unittest.mock import patch

from replicad.server.services.search.indexer import Indexer

if __name__ == "__main__":
    with patch.object(Indexer, "run", lambda _: asyncio.Event().wait()):
        runpy.run_module("replicad", run_name="__main__")
