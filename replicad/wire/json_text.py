"""The former location of :mod:`replicad.wire.output.json_text`, still imported by :mod:`replicad.query.event`."""

from replicad.wire.output.json_text import time_text

__all__ = ["time_text"]
